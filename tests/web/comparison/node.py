"""A node, and a proxy before it, that answer as a script says."""

import json
import time
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl

import mbi
from ledger.idempotency import request_hash
from tests.web.comparison.script import ANSWERS, Script

CHAIN_ID = "11" * 32
OTHER_ID = "ab" * 32
STATUS_FAULT_S = 3
ITEM_DEFAULTS = {"code": None, "detail": None, "retry_after_s": None}


@dataclass(frozen=True, kw_only=True)
class Reply:
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    body: str = ""
    delay_s: float = 0
    connection: str | None = None
    """``reset`` or ``silent`` if there is no response."""


class ScriptedNode:
    """Serves one call.

    Args:
        script: The answers.
        shows_doubt: Whether a lost response precedes each temporary rejection of a new transaction.
            The JavaScript client must assume one, because a browser repeats a request by itself.
            This is the exception of ADR 0042, and lets the Python client see the same.
    """

    def __init__(self, script: Script, *, shows_doubt: bool) -> None:
        self.log: list[str] = []
        self._script = script
        self._shows_doubt = shows_doubt
        self._post_count = 0
        self._posted_s = 0.0
        self._posted: list[mbi.Transaction] = []
        self._records: dict[str, str] = {}
        """The answer to a lookup of each transaction that the node may have accepted."""

    def respond(self, target: str, wires: list[bytes], now_s: float) -> Reply:
        """Answer a request that arrives this long after the call began. A batch has ``wires``."""
        path, _, query = target.partition("?")
        parameters = dict(parse_qsl(query))
        posts = self._script.posts
        id_ = path.rpartition("/")[2]
        if path == "/v1/transactions/batch":
            (wire,) = wires
            transaction = mbi.Transaction(wire, chain_id=CHAIN_ID)
            id_ = transaction.id
            subject, name = "batch", self._answer_post(transaction)
        elif self._script.is_outage and self._post_count >= len(posts) - 1:
            subject, name = "read", posts[-1]
        elif path == "/v1/status":
            is_faulty = now_s < self._posted_s + STATUS_FAULT_S
            faults = self._script.statuses if is_faulty else {}
            subject, name = "status", faults.get(self._post_count, "ready")
        elif path.startswith("/v1/transactions/"):
            subject, name = "record", self._records.get(id_, "forgotten")
        else:
            assert path.startswith("/v1/idempotency-keys/"), path
            self.log.append(f"{now_s:7.2f} key: {self._script.key_use}")
            return self._key_record()
        self.log.append(f"{now_s:7.2f} {subject}: {name}")
        if subject != "batch":
            return _reply(ANSWERS[name], id_)
        wait_s = float(parameters["timeout"]) if name == "pending" else 0
        self._posted_s = now_s + wait_s
        return _reply(ANSWERS[name], id_, is_batch=True, wait_s=wait_s)

    def _answer_post(self, transaction: mbi.Transaction) -> str:
        posts = self._script.posts
        name = posts[min(self._post_count, len(posts) - 1)]
        is_new = all(transaction.id != earlier.id for earlier in self._posted[-1:])
        self._posted.append(transaction)
        if not _is_temporary_rejection(ANSWERS[name]):
            self._records[transaction.id] = name if name == "pruned" else self._script.record
        elif is_new and self._shows_doubt:
            return "reset"
        self._post_count += 1
        return name

    def _key_record(self) -> Reply:
        use = self._script.key_use
        if use == "unused":
            return _reply({"problem": {"status": 404, "code": "not_found", "detail": "unused"}}, "")
        transaction = self._posted[-1]
        own_hash = request_hash(transaction.decoded.transaction.operations, transaction.memo)
        record = {
            "sender": transaction.sender,
            "idempotency_key": transaction.idempotency_key,
            "transaction_id": transaction.id if use == "own" else OTHER_ID,
            "request_hash": OTHER_ID if use == "conflict" else own_hash.hex(),
            "height": None,
        }
        return _json(record)


def _is_temporary_rejection(answer: dict[str, Any]) -> bool:
    is_temporary_problem = answer.get("problem", {}).get("status") in (408, 429, 503)
    return is_temporary_problem or "retry_after_s" in answer.get("item", {})


def _reply(answer: dict[str, Any], id_: str, *, is_batch: bool = False, wait_s: float = 0) -> Reply:
    headers = {"Retry-After": str(answer.get("retry_after_s", 0))}
    match answer:
        case {"item": fields}:
            item = {"id": id_} | ITEM_DEFAULTS | fields
            return _json({"items": [item]} if is_batch else item, wait_s)
        case {"status": changes}:
            status = {"chain_id": CHAIN_ID, "height": 7, "ready": True, "dev": False}
            status |= {"now_ms": time.time_ns() // 1_000_000, "validity_window_ms": 600_000}
            return _json({k: v for k, v in (status | changes).items() if v is not None})
        case {"json": document}:
            return _json(document)
        case {"page": code}:
            return Reply(status=code, headers=headers | {"Content-Type": "text/html"}, body="sorry")
        case {"problem": fields}:
            headers["Content-Type"] = "application/problem+json"
            problem = fields | {"type": f"/problems/{fields['code']}"}
            return Reply(status=fields["status"], headers=headers, body=json.dumps(problem))
    return Reply(connection=answer["connection"])


def _json(document: object, delay_s: float = 0) -> Reply:
    headers = {"Content-Type": "application/json"}
    return Reply(headers=headers, body=json.dumps(document), delay_s=delay_s)
