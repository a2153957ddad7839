# The fast checks of `make check`. They use the tools in .venv, so run `make setup` first.
repos:
  - repo: local
    hooks:
      - id: format
        name: ruff format
        entry: .venv/bin/ruff format --check
        language: system
        types_or: [python, pyi]
      - id: lint
        name: ruff check
        entry: .venv/bin/ruff check
        language: system
        types_or: [python, pyi]
      - id: imports
        name: import layers
        entry: .venv/bin/lint-imports --no-logo
        language: system
        pass_filenames: false
      - id: architecture
        name: architecture tests
        entry: .venv/bin/pytest -q tests/test_architecture.py tests/test_project.py tests/test_reference.py
        language: system
        pass_filenames: false
