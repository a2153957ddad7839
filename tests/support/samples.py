"""Compares the sample output in a document with what a command has really printed."""

import re
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]


def assert_sample_is_printed(page: str, printed: str, varying: str) -> None:
    """Assert that the lines of a page's first ``text`` block were printed, in the same order.

    Args:
        page: The document's path in the repository.
        printed: The output, which may have further lines.
        varying: A pattern for the parts of the sample that differ between runs. They stand for any
            text within a line, and so does ``...``.
    """
    sample = (ROOT / page).read_text().split("```text\n")[1].partition("```")[0]
    remaining = (" ".join(line.split()) for line in printed.splitlines())
    for line in sample.splitlines():
        if line != "...":
            parts = re.split(rf"\.\.\.|{varying}", " ".join(line.split()))
            pattern = ".+".join(map(re.escape, parts))
            assert any(re.fullmatch(pattern, text) for text in remaining), f"{line}\n{printed}"
