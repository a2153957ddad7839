"""Reads the id in a search query, which people paste from e-mails, terminals and the explorer."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

_ELLIPSIS: Final = "…"
_QUOTATION_MARKS: Final = "\"'`\u2018\u2019“”„«»"
_OPENING_MARKS: Final = _QUOTATION_MARKS + "<([ "
_CLOSING_MARKS: Final = _QUOTATION_MARKS + ">)].,;!? "
"""A final colon is kept, because ``REGISTER:`` asks for the titles of a register."""
_INVISIBLE: Final = re.compile("[\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufeff]")
"""The characters that mail programs insert to break a long word, or to set its direction."""
_LINE_BREAK: Final = re.compile("[ >]")
"""The characters that a line break leaves in an id, also in a quoted e-mail."""
_LABEL: Final = re.compile("^(account|block|courtorder|fingerprint|settlement|transaction)?[:#]*")
"""The words that the explorer and the command line put before an id, without their spaces."""
_LINKS: Final = (
    re.compile(r"/(?:asset|title)/([a-z][a-z0-9-]+(?:/|%2[Ff])[A-Z][^?#]*)"),
    re.compile(r"/([0-9a-f]{64}|mbi1\w{38})\b", re.IGNORECASE),
    re.compile(r"/block/([0-9]+)\b"),
    re.compile(r"/(?:organisations|validators)#([a-z0-9-]+)"),
)
"""Each captures the id in a link to a page. The link may be to another node, under any sub-path."""
_WHOLE_ID: Final = re.compile(r"\b([0-9a-f]{64}|mbi1\w{38})\b", re.IGNORECASE)
"""A hash or an address among other words, as in "Ref: ID"."""


@dataclass(frozen=True)
class SearchQuery:
    """A query, in the forms that names and ids are compared with."""

    text: str
    """The query without the punctuation around it. For a link or a sentence, it is the id in it."""
    spellings: tuple[str, ...]
    """The asset ids that the whole query can mean, most literal first. The reference of a title
    can have spaces, and can end in punctuation."""
    id_start: str
    """``text`` up to any ellipsis, in lower case and without a label or white space."""
    id_end: str | None
    """The text after the ellipsis of a shortened id. It is None if there is no ellipsis."""

    @property
    def hash_start(self) -> str:
        """``id_start`` without the prefix with which other tools print a hash."""
        return self.id_start.removeprefix("0x")


def parse_query(typed: str) -> SearchQuery:
    """Interpret the text of a search. Any text is valid."""
    literal = " ".join(_INVISIBLE.sub("", typed).split())
    trimmed = literal.replace("...", _ELLIPSIS).lstrip(_OPENING_MARKS).rstrip(_CLOSING_MARKS)
    linked_id = _linked_id(trimmed)
    if linked_id is None and (match := _WHOLE_ID.search(unquote(trimmed))):
        linked_id = match[1]
    # An empty text would match every name.
    text = linked_id or trimmed or typed
    compact = _LINE_BREAK.sub("", text)
    bare_id = _LABEL.sub("", compact.lower()).rstrip(":")
    id_start, ellipsis, id_end = bare_id.partition(_ELLIPSIS)
    return SearchQuery(
        text=text,
        spellings=(_linked_id(literal) or literal, text, compact),
        id_start=id_start,
        id_end=id_end if ellipsis else None,
    )


def _linked_id(text: str) -> str | None:
    link = _LINE_BREAK.sub("", text)
    for pattern in _LINKS:
        if match := pattern.search(link):
            return unquote(match[1])
    return None
