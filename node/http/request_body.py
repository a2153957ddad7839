"""Reads request bodies, with limits on their size and on the time that they take to arrive."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from aiohttp import web
from aiohttp.http import HttpProcessingError
from msgspec import Struct

from ledger.errors import LedgerError
from ledger.json_codec import from_json, load_json
from node.http.limits.connection import CONNECTION
from node.http.problems import (
    BadRequest,
    BodyTimeout,
    BodyTooLarge,
    InvalidBody,
    UnsupportedMediaType,
)
from node.http.routing import JSON_TYPE, MSGPACK_TYPE, BodyReader

BODY_BYTES_MAX: Final = 1024 * 1024
BODY_TIMEOUT_S: Final = 15.0
"""Time allowed for a body to arrive. It is enough for the largest body at 70 KB/s."""
JSON_SEPARATORS_MAX: Final = 4096
"""Limit on the commas and opening brackets in a JSON body, which bounds the number of its values.
The largest batch of transactions has about 2,000 of these characters. Without the limit, a body
could contain half a million tiny values, and parsing them would block the event loop."""
CHARACTER_BYTES_MAX: Final = 4
"""The most memory that Python uses for one character of a text."""


def media_type_of(request: web.Request) -> str:
    """Return the Content-Type in lower case and without its parameters (RFC 9110, 8.3.1)."""
    # aiohttp's `request.content_type` uses Python's email parser, which leaves reference cycles.
    media_type, _, _ = request.headers.get("Content-Type", "").partition(";")
    return media_type.strip().lower()


async def read_body(request: web.Request) -> bytes:
    """Return the whole request body, which may be chunked.

    A declared length is checked before anything is read, and a chunked body while it arrives.

    This can be called only once per request, because it consumes the stream. It avoids aiohttp's
    ``request.read``, which would keep a copy of the body for as long as the connection stays idle
    afterwards.

    Raises:
        BodyTooLarge: The body is longer than ``BODY_BYTES_MAX``.
        BodyTimeout: The body did not arrive within ``BODY_TIMEOUT_S``.
        BadRequest: The chunked encoding is malformed.
    """
    length = request.content_length
    if length is not None and length > BODY_BYTES_MAX:
        raise BodyTooLarge(f"the body has {length} bytes, but the limit is {BODY_BYTES_MAX}")
    # A small body usually arrives with the headers. In that case, skip the timeout, because
    # setting it up would cost more than the read.
    if length is not None and request.content.is_eof():
        return request.content.read_nowait()
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for part in request.content.iter_any():
                body += part
                if len(body) > BODY_BYTES_MAX:
                    raise BodyTooLarge(f"the body exceeds the limit of {BODY_BYTES_MAX} bytes")
    except TimeoutError as error:
        raise BodyTimeout(f"the body did not arrive within {BODY_TIMEOUT_S:g} s") from error
    except (HttpProcessingError, web.RequestPayloadError) as error:
        raise BadRequest("the chunked encoding of the body is malformed") from error
    return bytes(body)


async def read_json(request: web.Request) -> Any:
    """Return the request body as JSON values. The caller must validate their shape.

    Raises:
        Problem: The media type is wrong, the JSON is invalid or has too many values, or
            :func:`read_body` failed.
    """
    if media_type_of(request) != JSON_TYPE:
        raise UnsupportedMediaType(
            f"set Content-Type to {JSON_TYPE}; transactions can also be sent as {MSGPACK_TYPE}"
        )
    body = await read_body(request)
    separators = body.count(b",") + body.count(b"[") + body.count(b"{")
    if separators > JSON_SEPARATORS_MAX:
        raise InvalidBody(
            f"the JSON has {separators} commas and opening brackets, but the limit is "
            f"{JSON_SEPARATORS_MAX}; a batch can contain at most 1,000 transactions"
        )
    try:
        return load_json(body, BODY_BYTES_MAX)
    except LedgerError as error:
        raise InvalidBody(str(error)) from error


def json_body(structure: type[Struct], validate: Callable[[Any], None] | None = None) -> BodyReader:
    """Return a reader for a body that is the JSON form of a structure.

    ``validate`` gets the JSON once it is known to fit the structure, and may raise LedgerError.
    """

    async def read(request: web.Request) -> Struct:
        document = await read_json(request)
        request[CONNECTION].reserve(CHARACTER_BYTES_MAX * request.content.total_bytes)
        try:
            body = from_json(structure, document)
            if validate is not None:
                validate(document)
        except LedgerError as error:
            raise InvalidBody(str(error)) from error
        return body

    return read
