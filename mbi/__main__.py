"""Entry point for ``python -m mbi``."""

from mbi.cli import main

if __name__ == "__main__":
    main()
