"""Tells a node's JSON documents from those of a proxy.

A proxy can answer with any status and any JSON after it has passed a request on, and can strip the
headers of a node's response. Only the document itself therefore shows who has answered. A proxy
that caches can also repeat a node's answer to another request, so an answer must name its subject.
"""

import re
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

from ledger.errors import Expired, InvalidSignature
from ledger.idempotency import IdempotencyConflict
from mbi.results import Json

SERVER_ERROR_CODES: Final = (
    "halted",
    "height_not_reached",
    "internal_error",
    "mempool_full",
    "not_ready",
    "snapshot_unavailable",
)
"""The codes that a node sends with a 5xx status. A gateway may report its own outage in the same
standard form as a node (RFC 9457)."""

LOOKUP_PATH: Final = "/v1/idempotency-keys"
KEYS_PATH: Final = f"{LOOKUP_PATH}/"

_TRANSACTION_ID: Final = re.compile(r"[0-9a-f]{64}")
_TRANSACTION_PATH: Final = re.compile(r"/v1/transactions/[0-9a-f]{64}")
_SUBMISSION_PATHS: Final = ("/v1/transactions", "/v1/transactions/batch")
_TRANSACTION_STATUSES: Final = (
    "pending",
    "finalized",
    "duplicate",
    "failed",
    "rejected",
    "expired",
    "unknown",
)


def is_nodes_error(method: str, path: str, status: int, document: Any) -> bool:
    """Return whether a document is the error with which a node has answered this very request.

    A proxy that looks for its outage page on another node passes on that node's error. It either
    keeps the status of the outage, or reports that the node has no route for the page.
    """
    is_submission = method == "POST" and path in _SUBMISSION_PATHS
    is_server_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR
    match document:
        case {"code": "unknown_path" | "method_not_allowed"} if is_submission:
            return False
        case {"code": code} if is_server_error and code not in SERVER_ERROR_CODES:
            return False
        case {"code": str(code), "type": type_}:
            return bool(type_ == f"/problems/{code}" and document.get("status", status) == status)
    return False


def is_nodes_result(method: str, path: str, query: Mapping[str, object], document: Any) -> bool:
    """Return whether the document of a successful response has the form that a node gives it.

    This checks only the node's status and the routes that report the outcome of a transaction or
    the use of a key. Any document passes for another route.
    """
    match method, path:
        case "POST", "/v1/transactions":
            return _is_outcome(document)
        case "POST", "/v1/transactions/batch":
            items = document["items"] if _has_fields(document, "items") else None
            return isinstance(items, list) and bool(items) and all(map(_is_batch_item, items))
        case "POST", "/dev/faucet":
            return _has_fields(document, "outcome") and _is_outcome(document["outcome"])
        case "GET", "/v1/status":
            return _has_fields(document, "chain_id", "height", "ready")
        case "GET", _ if _TRANSACTION_PATH.fullmatch(path):
            return _is_outcome(document) and path.endswith(document["id"])
        case "GET", _ if path.startswith(KEYS_PATH) and "key" in query:
            subject = {"sender": path.removeprefix(KEYS_PATH), "idempotency_key": query["key"]}
            return isinstance(document, dict) and subject.items() <= document.items()
    return document is not None


def own_answers(ids: Sequence[str], items: Sequence[Json]) -> list[Json | None]:
    """Return the item of a batch's response for each submitted id, or None if it has no answer."""
    if len(items) != len(ids):
        return [None] * len(ids)
    pairs = list(zip(ids, items, strict=True))
    if all(item.get("id") == id_ or _may_lack_id(item) for id_, item in pairs):
        return list(items)
    # The response may belong to another batch, so its rejections say nothing either.
    return [item if item.get("id") == id_ else None for id_, item in pairs]


def _may_lack_id(item: Json) -> bool:
    """Return whether an item is a rejection in which a node cannot name the submitted id."""
    if item["status"] != "rejected":
        return False
    if item.get("id") is None:  # The node has not decoded the transaction.
        return item["code"] not in (Expired.code, IdempotencyConflict.code)
    return bool(item["code"] == InvalidSignature.code)  # Another chain gives it another id.


def _is_outcome(document: Any) -> bool:
    match document:
        case {"id": str(transaction_id), "status": status} if status in _TRANSACTION_STATUSES:
            return _TRANSACTION_ID.fullmatch(transaction_id) is not None
    return False


def _is_batch_item(item: Any) -> bool:
    """Unlike other outcomes, an item has no id if the node rejected it without decoding it."""
    return _has_fields(item, "status", "code", "detail", "retry_after_s")


def _has_fields(document: Any, *names: str) -> bool:
    return isinstance(document, dict) and all(name in document for name in names)
