"""Finds out which requests have taken effect, by their idempotency keys (protocol section 2.8)."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Annotated, Final

import msgspec

from ledger.errors import quote_input
from ledger.values import TIME_MS_MAX, to_datetime, validate_idempotency_key
from mbi.errors import Unreachable, UsageError
from mbi.results import UsedKey
from mbi.sdk import queries
from mbi.sdk.requests import Request, as_usage_error, validate_address
from mbi.sdk.steps import Steps
from mbi.sdk.transport.http_requests import HttpRequest
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.transport.request_size import REQUEST_BYTES_MAX, TOO_LARGE_STATUSES, half_of
from mbi.sdk.transport.responses import LOOKUP_PATH
from mbi.sdk.urls import plain_text

LOOKUP_KEYS_MAX: Final = 1000
"""The most keys that a node looks up in one request."""

_Hash = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]


class _Entry(msgspec.Struct):
    idempotency_key: str
    transaction_id: _Hash
    time_ms: Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]
    request_hash: _Hash


class _Answer(msgspec.Struct):
    sender: str
    used: list[_Entry]
    unused: list[str]


def look_up(
    pool: NodePool, sender: str, requests: Iterable[Request]
) -> Steps[list[UsedKey | None]]:
    """Implement :meth:`mbi.Client.look_up`."""
    sender = plain_text(sender)
    validate_address(sender)
    keyed = [(_require_key(request), request) for request in requests]
    entries = yield from _find_entries(pool, sender, list(dict(keyed)))
    results: list[UsedKey | None] = []
    for key, request in keyed:
        entry = entries.get(key)
        if entry is None:
            results.append(None)
            continue
        operations = (yield from queries.convert(pool, request)) if request.operations else []
        used = UsedKey(
            use=queries.key_use(entry.request_hash, operations, request.memo),
            transaction_id=entry.transaction_id,
            time=to_datetime(entry.time_ms),
        )
        results.append(used)
    return results


def _require_key(request: Request) -> str:
    if not isinstance(request, Request):
        raise UsageError(f"expected an mbi.Request, got {type(request).__name__}")
    key = request.idempotency_key
    if not isinstance(key, str):
        raise UsageError(f"a request is looked up by its idempotency key, got {quote_input(key)}")
    with as_usage_error():
        validate_idempotency_key(key)
    return key


def _find_entries(pool: NodePool, sender: str, keys: Sequence[str]) -> Steps[dict[str, _Entry]]:
    """Return the entries of the used keys. A request that a proxy refuses is halved."""
    entries = {}
    start = 0
    half = REQUEST_BYTES_MAX
    while start < len(keys):
        bytes_max = min(half, pool.request_size.bytes_max)
        part, size = _fitting_keys(keys[start : start + LOOKUP_KEYS_MAX], bytes_max)
        http_request = _http_request(sender, part)
        try:
            document = yield from pool.send(http_request)
        except Unreachable:
            if len(part) == 1 or http_request.proxy_status not in TOO_LARGE_STATUSES:
                raise
            # Wrong credentials get 403 too. They must fail here, and not shrink later requests.
            yield from pool.send(_http_request(sender, part[:1]))
            pool.request_size.on_refused(size)
            half = half_of(size)
            continue
        pool.request_size.on_passed(size)
        answer = _require_own_answer(document, sender, part)
        entries.update({entry.idempotency_key: entry for entry in answer.used})
        start += len(part)
        half = REQUEST_BYTES_MAX
    return entries


def _fitting_keys(keys: Sequence[str], bytes_max: int) -> tuple[Sequence[str], int]:
    """Return as many of the first keys as fit, but at least one, and their size in JSON."""
    sizes = list(accumulate(len(f'"{key}",') for key in keys))
    count = max(1, bisect_right(sizes, bytes_max))
    return keys[:count], sizes[count - 1]


def _http_request(sender: str, keys: Sequence[str]) -> HttpRequest:
    return HttpRequest(path=LOOKUP_PATH, body=msgspec.json.encode({"sender": sender, "keys": keys}))


def _require_own_answer(document: object, sender: str, keys: Sequence[str]) -> _Answer:
    """Refuse a proxy's own document, and a cached answer about other keys."""
    foreign = Unreachable("the response is not about the keys that were sent; check any proxy")
    try:
        answer = msgspec.convert(document, _Answer)
    except msgspec.ValidationError as error:
        raise foreign from error
    answered = [entry.idempotency_key for entry in answer.used] + answer.unused
    if answer.sender != sender or sorted(answered) != sorted(keys):
        raise foreign
    return answer
