"""Log records are formatted as JSON or as console text."""

from __future__ import annotations

import json
import logging
import sys

from node.logs import EventFormatter


def record(**fields: object) -> logging.LogRecord:
    """Return what a call with these fields makes."""
    made = logging.getLogger("node").makeRecord(
        "node", logging.WARNING, "file", 1, "not_ready", (), None, extra=fields
    )
    made.created = 1.5
    return made


def test_a_line_for_programs_is_one_document_with_every_field() -> None:
    line = EventFormatter("gov-1", is_json=True).format(record(reason="a\nb", missing=["com-1"]))
    assert "\n" not in line
    assert json.loads(line) == {
        "timestamp": "1970-01-01T00:00:01.500000Z",
        "level": "warning",
        "event": "not_ready",
        "node": "gov-1",
        "logger": "node",
        "reason": "a\nb",
        "missing": ["com-1"],
    }


def test_a_line_for_people_has_the_fields_as_words() -> None:
    line = EventFormatter("gov-1", is_json=False).format(record(height=7))
    assert line.endswith("[warning] not_ready node=gov-1 logger=node height=7")


def test_an_exception_is_in_the_same_document() -> None:
    made = record()
    try:
        raise ValueError("out of range")
    except ValueError:
        made.exc_info = sys.exc_info()
    line = EventFormatter("gov-1", is_json=True).format(made)
    assert "ValueError: out of range" in json.loads(line)["exception"]
