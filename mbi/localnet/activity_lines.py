"""Describes in one line what happened to a transaction, or to many."""

import json
import re
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from ledger.failures import USED_KEY_CODES
from ledger.instruments.accounts import address_of
from ledger.values import PublicKey, format_address, grouped_units_text
from mbi.localnet.logs import TransactionEvent
from mbi.localnet.network import LocalNetwork
from mbi.results import Json
from node.errors import KeyFileError
from node.home.keyfiles import peek_public_key
from storage.files import list_directory

OPERATIONS_SHOWN_MAX: Final = 3
LABEL_CHARACTERS_MAX: Final = 40
"""Limit on an idempotency key or a memo in a line. A UUID fits."""
_ADDRESS: Final = re.compile(r"\bmbi1[a-z0-9]{38}\b")
_CAUSE: Final = re.compile(r"""(?:(?<= )'(?:\\.|[^'\\])*'|(?<= )"[^"]*"|(?!; ).)*""", re.DOTALL)
"""Matches the first clause of an error's detail, with any input that it quotes. Every detail gives
its cause first, and advice or further explanations after a semicolon."""

Counts = Counter[tuple[str, str]]
"""Numbers of transactions by status and error code. The code of a success is empty."""


class Line(NamedTuple):
    """The columns of a line. Any of them may contain text that a user has chosen."""

    time: datetime
    place: str
    """The block, or the node that the line comes from."""
    status: str
    text: str
    ids: tuple[str, ...] = ()
    """The ids, and last of all the labels that the sender chose."""

    def format(self, escape: Callable[[str], str]) -> str:
        """Join the columns, after ``escape`` has made them safe to print."""
        clock = f"{self.time.astimezone():%H:%M:%S}"
        place, status, *rest = map(escape, (self.place, self.status, self.text, *self.ids))
        return "  ".join([clock, place.ljust(8), status.ljust(9), *rest])


class AccountNames:
    """Names accounts after the key files in a network's folder, including those added later."""

    def __init__(self, network: LocalNetwork) -> None:
        self._directory = network.accounts_directory
        self._names: dict[str, str] = {}
        self._read_version: int | None = None
        """The folder's modification time when it was last read."""

    def substitute(self, text: str) -> str:
        """Replace each address in a text by its name, if it has one."""
        with suppress(OSError):  # The folder may have been deleted.
            self._read_if_changed()
        return _ADDRESS.sub(lambda address: self._names.get(address[0], address[0]), text)

    def _read_if_changed(self) -> None:
        version = self._directory.stat().st_mtime_ns
        if version == self._read_version:
            return
        self._read_version = version
        self._names = {}
        # A key can have several files, such as issuer.pem and issuer-admin.pem. The shortest wins.
        paths = list_directory(self._directory, "*.pem")
        for path in sorted(paths, key=lambda path: len(path.name), reverse=True):
            with suppress(KeyFileError, OSError, ValueError):  # It may be no key at all.
                if public_key := peek_public_key(path):
                    address = address_of(PublicKey(public_key))
                    self._names[format_address(address)] = path.stem


def transaction_line(transaction: Json, names: AccountNames) -> Line:
    """Describe a transaction in a block, given its JSON document."""
    if transaction["status"] == "finalized":
        text = names.substitute(_describe_operations(transaction))
    else:
        sender = transaction["sender"]
        actor = sender if sender in transaction["proven_accounts"] else f"in the name of {sender}"
        if len(transaction["operations"]) > 1 and transaction["operation_index"] is not None:
            actor += f", operation {transaction['operation_index'] + 1}"
        text = _describe_error(actor, transaction["code"], transaction["detail"], names)
    labels = {"key": transaction["idempotency_key"], "memo": transaction["memo"]}
    quoted_labels = [f"{name} {_quote(label)}" for name, label in labels.items() if label]
    return Line(
        time=datetime.fromtimestamp(transaction["time_ms"] / 1000, UTC),
        place=f"block {transaction['height']}",
        status=transaction["status"],
        text=text,
        ids=(transaction["id"], *quoted_labels),
    )


def _quote(label: str) -> str:
    if len(label) > LABEL_CHARACTERS_MAX:  # Similar labels usually differ at one of their ends.
        half = LABEL_CHARACTERS_MAX // 2
        label = f"{label[:half]}...{label[-half:]}"
    return json.dumps(label, ensure_ascii=False)


def _describe_error(subject: str | None, code: str, detail: str, names: AccountNames) -> str:
    cause = _CAUSE.findall(detail)[0]
    if code not in USED_KEY_CODES:  # These quote the idempotency key, which may have an address.
        cause = names.substitute(cause)
    return f"{names.substitute(subject)}: {code}: {cause}" if subject else f"{code}: {cause}"


def _describe_operations(transaction: Json) -> str:
    operations = transaction["operations"]
    if not operations:
        return f"{transaction['sender']} gave up an idempotency key"
    events = transaction["events"]
    registered = (event["account"] for event in events if event["type"] == "account_registered")
    parts = []
    for operation in operations[:OPERATIONS_SHOWN_MAX]:
        actor = operation["source"] or transaction["sender"]
        if operation["type"] == "transfer":
            asset = operation["asset"]
            amount = grouped_units_text(int(operation["amount"]), transaction["decimals"][asset])
            parts.append(f"{actor} paid {amount} {asset} to {operation['to']}")
        elif operation["type"] in ("register_account", "adopt_account"):
            parts.append(f"{actor}: {operation['type']} {next(registered)}")
        else:
            parts.append(f"{actor}: {operation['type']}")
    if len(operations) > OPERATIONS_SHOWN_MAX:
        parts.append(f"and {len(operations) - OPERATIONS_SHOWN_MAX} more")
    return "; ".join(parts)


def event_line(event: TransactionEvent, names: AccountNames) -> Line:
    """Describe an entry of a node's log."""
    subject = f"in the name of {event.sender}" if event.sender else event.route
    text = _describe_error(subject, event.code, event.detail, names)
    if event.omitted_status:
        text = f"{event.count:,} more with {event.code}"
    request_id = event.request_id and f"request_id {event.request_id}"
    # No node keeps such a duplicate, so only the original's id, which the cause has, is of use.
    is_unadmitted_duplicate = event.status == "duplicate" and not event.is_in_block
    transaction_id = None if is_unadmitted_duplicate else event.id
    return Line(
        time=event.timestamp,
        place=event.node if event.height is None else f"block {event.height}",
        status=event.status,
        text=text,
        ids=tuple(filter(None, (request_id, transaction_id))),
    )


def counts_line(counts: Counts, height: int) -> Line:
    """Describe many transactions, up to the block at ``height``, by their numbers."""
    parts = [
        f"{count:,} {status} ({code})" if code else f"{count:,} {status}"
        for (status, code), count in counts.most_common()
    ]
    return Line(datetime.now(UTC), place=f"block {height}", status="counted", text=", ".join(parts))
