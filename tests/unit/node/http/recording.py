"""Records every response of the nodes in this process, whichever client has asked for it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, cast
from unittest.mock import patch

from aiohttp import web

from tests.support.openapi import Exchange

_BODY: Final = web.ResponseKey[bytearray]("recorded_body")


@contextmanager
def recorded_exchanges() -> Iterator[list[Exchange]]:
    """Yield a list to which each response is added. The body of a stream grows as it is sent."""
    exchanges: list[Exchange] = []
    bodies: dict[bytes, bytes] = {}  # Equal bodies are kept once, because a test measures memory.
    real_prepare = web.StreamResponse.prepare
    real_write = web.StreamResponse.write

    async def prepare(response: web.StreamResponse, request: web.BaseRequest) -> Any:
        if not response.prepared:
            body: bytes | bytearray
            if isinstance(response, web.Response):
                complete = cast("bytes", response.body or b"")
                body = bodies.setdefault(complete, complete)
            else:
                body = response[_BODY] = bytearray()
            headers = {name.lower(): value for name, value in response.headers.items()}
            target = request.raw_path
            exchanges.append(Exchange(request.method, target, response.status, headers, body))
        return await real_prepare(response, request)

    async def write(response: web.StreamResponse, data: bytes) -> None:
        if _BODY in response:
            response[_BODY] += data
        await real_write(response, data)

    with patch.multiple(web.StreamResponse, prepare=prepare, write=write):
        yield exchanges
