"""Routes from plain functions: their types say how a request is read and an answer written.

::

    @get("/v1/blocks/{block}")
    async def block(node: Node, block: BlockReference) -> BlockDetail:
        "One block, without its transactions."

A parameter that the path names comes from there, any other from the query; one without a default
must be given. The OpenAPI document is made from the same functions (``node.http.openapi``).
Refusals are problem documents (``node.http.problems``).
"""

from __future__ import annotations

import inspect
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Sequence
from enum import EnumType
from functools import cache, partial
from hashlib import sha256
from importlib import metadata
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    Literal,
    NamedTuple,
    Self,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec
from aiohttp import web
from msgspec import Struct

from ledger.errors import LedgerError
from ledger.json_codec import (
    codec_for,
    field_types,
    parse_decimal,
    parse_hex,
    record_to_json,
    union_members,
)
from ledger.values import AMOUNT_MAX, DIGEST_BYTES, Address, Digest, Wire, parse_address
from node.http.problems import DATA_HEADERS, InvalidCursor, InvalidParameter

VERSION: Final = metadata.version("mbi-node")
JSON_TYPE: Final = "application/json"
MSGPACK_TYPE: Final = "application/msgpack"
PAGE_ITEMS: Final = 20
PAGE_ITEMS_MAX: Final = 100
"""A page is made within one turn of the event loop; a greater limit means this."""
FINGERPRINT_BYTES: Final = 8
"""Enough to notice a cursor in the wrong place; it is no protection and need not be."""

PAGE_PARAMETERS: Final = {
    "limit": f"Items of the page; {PAGE_ITEMS} if not given, {PAGE_ITEMS_MAX} at most.",
    "cursor": "next_cursor of the previous page of the same list.",
    "order": "asc or desc; without it, what has a time comes newest first, the rest ascending.",
}
"""What every list takes."""

T = TypeVar("T")
RouteFunction = Callable[..., Awaitable[Any]]
H = TypeVar("H", bound=RouteFunction)
NODE: Final = web.AppKey[Any]("node")
"""The running node, in the application that serves it."""


class ResponseModel(Struct, kw_only=True):
    """Base of what only the interface knows; a docstring under each field describes it."""

    @classmethod
    def of(cls, *sources: object, **fields: Any) -> Self:
        """Fill the other fields from the first source that has a value of the same name."""
        for name in cls.__struct_fields__:
            for source in sources:
                if name not in fields and hasattr(source, name):
                    value = getattr(source, name)
                    if not callable(value):  # every tuple has a method that is called index
                        fields[name] = value
        return cls(**fields)


class PageRequest(NamedTuple):
    """Which part of a list is asked for, by three parameters of the query."""

    limit: int = PAGE_ITEMS
    after: bytes | None = None
    """Position of the last item of the page before; None for the first page."""
    order: str | None = None
    """asc, desc, or None for the usual one: events newest first, records ascending."""

    @property
    def newest_first(self) -> bool:
        """Tell how to go through what has a time."""
        return self.order != "asc"


class Page(NamedTuple, Generic[T]):
    """Part of a list."""

    items: Sequence[T]
    last: bytes | None
    """Position of the last item; None if no page follows."""


class Named(NamedTuple, Generic[T]):
    """A record of the state, shown with what only its key says."""

    key: bytes
    record: T


class Reply(web.Response, Generic[T]):
    """Plain JSON values as an answer; for a route that sets status or headers, those of a ``T``."""

    def __init__(self, value: Any, status: int = 200, **headers: str) -> None:
        body, headers = msgspec.json.encode(value), DATA_HEADERS | headers
        super().__init__(body=body, status=status, content_type=JSON_TYPE, headers=headers)


class Parser(NamedTuple):
    """Reads a parameter; beside the type in ``Annotated`` if that is no plain value."""

    parse: Callable[[str], Any]
    """Returns the value, or raises a LedgerError or ValueError that says what was expected."""
    description: str = ""


class Body(NamedTuple):
    """What a route reads from the body of a request."""

    read: Callable[[web.Request], Awaitable[Any]]
    """Returns what the function gets as ``body``; raises Problem."""
    type: Any
    """Its JSON form, for the documentation."""
    example: Any
    takes_bytes: bool = False
    """It may also come as msgpack."""


# --- Reading --------------------------------------------------------------------------------------

TEXT_CHARACTERS_MAX: Final = 256
"""Longest text of a path or query; the longest state key has fewer hex digits."""


def _one_of(choices: tuple[str, ...], text: str) -> str:
    if text not in choices:
        raise ValueError(f"expected {' or '.join(choices)}")
    return text


def _plain(text: str) -> str:
    if not 0 < len(text) <= TEXT_CHARACTERS_MAX:
        raise ValueError(f"expected 1 to {TEXT_CHARACTERS_MAX} characters")
    return text


def reader_of(annotation: Any) -> Parser:
    """Return what reads the text of a parameter of this type."""
    if get_origin(annotation) is Annotated:
        kind, extra = get_args(annotation)
        return extra if isinstance(extra, Parser) else reader_of(kind)
    if get_origin(annotation) is Literal:
        return Parser(partial(_one_of, get_args(annotation)))
    if isinstance(annotation, EnumType):
        names = tuple(name.lower() for name in annotation.__members__)
        return Parser(lambda text: annotation[_one_of(names, text).upper()])
    if annotation is Address:
        return Parser(parse_address)
    if annotation is Digest:
        return Parser(lambda text: parse_hex(text, "a hash", DIGEST_BYTES))
    if annotation is str:
        return Parser(_plain)
    return Parser(lambda text: parse_decimal(text, "a number", 0, AMOUNT_MAX))  # heights, times


def _seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,6}(\.[0-9]{1,3})?", text, re.ASCII):
        raise ValueError("expected seconds, as a number with up to 3 decimal places")
    return float(text)


Seconds = Annotated[float, Parser(_seconds, "Seconds.")]


def position(*numbers: int) -> bytes:
    """Return a place in a list that is named by numbers."""
    return b"".join(number.to_bytes(8, "big") for number in numbers)


def read_position(page: PageRequest, count: int) -> tuple[int, ...] | None:
    """Return the numbers of :func:`position`, or None for the first page; raises Problem."""
    if page.after is None:
        return None
    if len(page.after) != 8 * count:
        raise InvalidCursor("expected next_cursor of this list")
    return tuple(int.from_bytes(page.after[at : at + 8], "big") for at in range(0, 8 * count, 8))


def _page(request: web.Request, texts: dict[str, str]) -> PageRequest:
    """Take the three parameters of a list out of the texts."""
    limit = parse_decimal(texts.pop("limit", str(PAGE_ITEMS)), "limit", 1, AMOUNT_MAX)
    order = _one_of(("desc", "asc"), texts.pop("order")) if "order" in texts else None
    after = _read_cursor(request, texts.pop("cursor")) if "cursor" in texts else None
    return PageRequest(min(limit, PAGE_ITEMS_MAX), after, order)


def _fingerprint(request: web.Request) -> bytes:
    """Digest path and parameters, except where in the list a page begins and how long it is."""
    fixed = sorted(item for item in request.query.items() if item[0] not in ("cursor", "limit"))
    return sha256(repr((request.path, fixed)).encode()).digest()[:FINGERPRINT_BYTES]


def _read_cursor(request: web.Request, text: str) -> bytes:
    try:
        data = urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except ValueError:
        data = b""
    if data[:FINGERPRINT_BYTES] != _fingerprint(request):
        raise InvalidCursor("expected next_cursor of this list with these parameters")
    return data[FINGERPRINT_BYTES:]


# --- Writing --------------------------------------------------------------------------------------


@cache
def writer_of(annotation: Any) -> Callable[[Any], Any]:
    """Return what turns an answer of this type into plain JSON values."""
    origin, parts, members = get_origin(annotation), get_args(annotation), union_members(annotation)
    if len(members) == 1:
        given = writer_of(members[0])
        return lambda value: None if value is None else given(value)
    if origin is Literal or {*(members or [annotation])} <= {int, float, str, bool, Any}:
        return lambda value: value
    if annotation is bytes:
        return bytes.hex
    if origin is Named:
        return lambda named: record_to_json(*named)
    if origin in (Page, list, tuple):
        item = writer_of(parts[0])
        return lambda values: [item(value) for value in values]
    if origin is dict:
        item = writer_of(parts[1])
        return lambda values: {key: item(value) for key, value in values.items()}
    bases = getattr(annotation, "__mro__", ())
    if Struct in bases and Wire not in bases:
        fields = [(name, writer_of(kind)) for name, kind in field_types(annotation).items()]
        return lambda value: {
            name: None if (field := getattr(value, name)) is None else write(field)
            for name, write in fields
        }
    return codec_for(annotation).write


# --- Routes ---------------------------------------------------------------------------------------


class Route:
    """One function that answers requests, with what its signature says."""

    def __init__(
        self, path: str, function: RouteFunction, body: Body | None, media_type: str
    ) -> None:
        self.method = "GET" if body is None else "POST"
        self.path, self.function, self.body = path, function, body
        self.media_type = media_type
        """Of an answer that the function makes itself."""
        hints = get_type_hints(function, include_extras=True)
        self.answer = hints["return"]
        self.is_list, self.takes_request = "page" in hints, "request" in hints
        self.parameters: dict[str, tuple[Any, inspect.Parameter]] = {}
        """Of path and query, each with the type that it has if it is given."""
        for name, item in inspect.signature(function).parameters.items():
            if name not in ("node", "page", "body", "request"):
                (kind,) = union_members(hints[name]) or [hints[name]]
                self.parameters[name.rstrip("_")] = kind, item  # from is a word of Python
        self._readers = {name: reader_of(kind).parse for name, (kind, _) in self.parameters.items()}

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Read the request, call the function, write what it returns."""
        arguments = self._arguments(request)
        if self.body is not None:
            arguments["body"] = await self.body.read(request)
        if self.takes_request:
            arguments["request"] = request
        node = request.app[NODE]
        # An earlier answer may have read a block from the disk of which the loop has yet to hear.
        if node.chain.head().height > node.progress.height:
            await node.progress.wait_above(node.progress.height)
        found = await self.function(node, **arguments)
        if isinstance(found, web.StreamResponse):
            return found
        write = writer_of(self.answer)
        if not isinstance(found, Page):
            return Reply(write(found))
        cursor, height = None, node.progress.height
        if found.last is not None:
            cursor = urlsafe_b64encode(_fingerprint(request) + found.last).decode().rstrip("=")
        return Reply({"items": write(found.items), "next_cursor": cursor, "latest_height": height})

    def _arguments(self, request: web.Request) -> dict[str, Any]:
        """Return what path and query say; raises Problem."""
        texts = {**request.query, **request.match_info}
        if len(texts) < len(request.query) + len(request.match_info):
            raise InvalidParameter("expected each parameter once, found one twice")
        name = "page"
        try:
            arguments: dict[str, Any] = {"page": _page(request, texts)} if self.is_list else {}
            for name, text in texts.items():
                if name not in self._readers:
                    known = [*self._readers, *(PAGE_PARAMETERS if self.is_list else ())]
                    raise ValueError(f"no such parameter; there are: {', '.join(known) or 'none'}")
                arguments[self.parameters[name][1].name] = self._readers[name](text)
            for name, (_, item) in self.parameters.items():
                if item.default is item.empty and name not in texts:
                    raise ValueError("expected, but not there")
        except (LedgerError, ValueError) as error:
            shown = name[:TEXT_CHARACTERS_MAX]
            raise InvalidParameter(f"{shown}: {error}") from error
        return arguments


ROUTES: Final[list[Route]] = []
"""Everything that is served, in the order in which it is documented."""


def get(path: str, media_type: str = JSON_TYPE) -> Callable[[H], H]:
    """Serve a function at a path."""
    return lambda function: _register(path, function, None, media_type)


def post(path: str, body: Body) -> Callable[[H], H]:
    """Serve a function that takes a body."""
    return lambda function: _register(path, function, body, JSON_TYPE)


def _register(path: str, function: H, body: Body | None, media_type: str) -> H:
    ROUTES.append(Route(path, function, body, media_type))
    return function
