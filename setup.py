"""Builds a wheel whose only top-level package is ``mbi`` (ADR 0050).

The node's packages have common names, such as ``storage``, which applications use too. The wheel
therefore has them inside ``mbi``. An editable installation uses the folders as they are.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from setuptools import Distribution, find_namespace_packages, setup
from setuptools.command.build_py import build_py

PRIVATE_PACKAGES = ("ledger", "consensus", "storage", "p2p", "node")
PRIVATE_MODULE = rf"(?:{'|'.join(PRIVATE_PACKAGES)})(?:\.\w+)*"
PRIVATE_IMPORT = re.compile(rf"^( *)from ({PRIVATE_MODULE}) import ", re.MULTILINE)
JAVASCRIPT_CLIENT = "clients/js"
"""The explorer loads these files. The node expects this path beside its own package."""


class BuildInsideMbi(build_py):
    """Moves the private packages into ``mbi``, and changes their imports to match."""

    def run(self) -> None:
        """Build the packages. A missing folder raises an error."""
        if self.editable_mode:
            super().run()
            return
        build = Path(self.build_lib)
        if build.exists():
            shutil.rmtree(build)
        super().run()
        for name in PRIVATE_PACKAGES:
            (build / name).rename(build / "mbi" / name)
        shutil.copytree(JAVASCRIPT_CLIENT, build / "mbi" / JAVASCRIPT_CLIENT)
        for module in build.rglob("*.py"):
            source = PRIVATE_IMPORT.sub(r"\1from mbi.\2 import ", module.read_text("utf-8"))
            module.write_text(source, "utf-8", newline="\n")


class MbiDistribution(Distribution):
    """A distribution whose metadata names only ``mbi``."""

    def iter_distribution_names(self) -> Iterator[str]:
        """Yield the names for ``top_level.txt``."""
        yield "mbi"


# The packages are listed here and not in pyproject.toml, so that a build without this file fails.
setup(
    packages=find_namespace_packages(include=[f"{name}*" for name in ("mbi", *PRIVATE_PACKAGES)]),
    cmdclass={"build_py": BuildInsideMbi},
    distclass=MbiDistribution,
)
