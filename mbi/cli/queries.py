"""Commands that ask a node: blocks, validators, and every kind of record of the state.

The fields shown follow from the record; a new kind needs one line in ``mbi.cli.catalog``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Final

import click

from ledger.values import time_text, units_text
from mbi.cli.base import KEY_OPTIONS, MbiCommand, MbiGroup, Session, asset_id
from mbi.cli.catalog import RECORD_COMMANDS
from mbi.cli.keys import new_account
from mbi.client import Json

HASH_LENGTH: Final = 64
SHOWN_LENGTH: Final = 16
"""Hex digits of a hash in a table: enough to tell hashes apart. Addresses are never cut."""

BLOCK_COLUMNS: Final = ("height", "time_ms", "proposer", "transaction_count", "body_bytes", "hash")
TRANSACTION_COLUMNS: Final = ("id", "height", "index", "status", "code", "sender", "memo")

PARTS: Final[dict[str, tuple[str, Callable[[Json], bool]]]] = {
    "asset": ("assets", lambda item: ":" not in item["id"]),
    "title": ("assets", lambda item: ":" in item["id"]),
    "settlement": ("settlements", lambda item: not item["is_order"]),
    "order": ("settlements", lambda item: item["is_order"]),
}
"""Kinds that share a collection, and how to tell them apart."""

_limit = click.option("--limit", type=click.IntRange(min=1), default=20, help="How many to show.")


@click.group(cls=MbiGroup)
def block() -> None:
    """Show blocks."""


@block.command("show")
@click.argument("reference", default="latest")
@click.option("--transactions", is_flag=True, help="List its transactions.")
def block_show(session: Session, reference: str, transactions: bool) -> None:
    r"""Show one block by height, hash or "latest".

    \b
    Examples:
      mbi block show
      mbi block show 12 --transactions
    """
    client = session.client()
    if transactions:
        _list(session, client.items(f"/v1/blocks/{reference}/transactions"), TRANSACTION_COLUMNS)
    else:
        found = client.get(f"/v1/blocks/{reference}")
        session.output.document(found)
        shown = {name: _shown(name, found) for name in (*BLOCK_COLUMNS, "signers", "state_root")}
        session.output.fields(shown, "Block")


@block.command("list")
@_limit
def block_list(session: Session, limit: int) -> None:
    """List the latest blocks, newest first."""
    _list(session, session.client().items("/v1/blocks", limit=limit, order="desc"), BLOCK_COLUMNS)


@click.command(cls=MbiCommand)
def validators(session: Session) -> None:
    """List the validators of this epoch, and whether they can be reached."""
    consensus = session.client().consensus()
    session.output.answer(consensus, f"epoch {consensus['epoch']}")
    _table(session, consensus["validators"], ("name", "chamber", "organisation", "connected"))


def records(name: str) -> click.Group:
    """Return ``mbi NAME list`` and ``mbi NAME show``.

    The node gives single records by their id only; by another field ``show`` searches the list.
    """
    purpose, searched, example = RECORD_COMMANDS[name]
    collection, belongs = PARTS.get(name, (f"{name}s", None))
    further = [new_account, account_history] if name == "account" else []
    group, path = MbiGroup(name, help=purpose, commands=further), f"/v1/{collection}"

    @group.command("list", help="List the first of them.")
    @_limit
    def _(session: Session, limit: int) -> None:
        _list(session, islice(filter(belongs, session.client().items(path)), limit))

    @group.command(
        "show",
        params=[*KEY_OPTIONS] if name == "account" else [],
        help=f"Show one by its {searched}.\n\n\b\nExample:\n  mbi {name} show {example}",
    )
    @click.argument("identifier", metavar=searched.upper())
    def _(session: Session, identifier: str) -> None:
        if searched != "id":
            items = session.client().items(path)
            _list(session, (item for item in items if item[searched] == identifier))
            return
        found = session.client().get(f"{path}/{_meant(session, path, identifier)}")
        record = found.get(collection.removesuffix("s"), found)
        session.output.document(found)
        session.output.fields({key: _shown(key, record) for key in record}, name.capitalize())
        if "balances" in found:
            _table(session, found["balances"], ("asset", "amount"))

    return group


def _meant(session: Session, path: str, text: str) -> str:
    """Return the id that people mean: a list shortens hashes, and accounts have names of keys."""
    if path == "/v1/accounts":
        return session.address(text)
    if path == "/v1/assets":
        return asset_id(text)
    if text.endswith("…"):
        ids = (str(item["id"]) for item in session.client().items(path))
        return next((id for id in ids if id.startswith(text[:-1])), text)
    return text


def _list(session: Session, items: Iterable[Json], columns: Sequence[str] = ()) -> None:
    """Show these columns, or whatever is one value in every record."""
    found = list(items)
    session.output.document({"items": found})
    whole = [
        name for item in found for name, value in item.items() if isinstance(value, dict | list)
    ]
    _table(session, found, columns or [name for name in (found or [{}])[0] if name not in whole])


def _table(session: Session, items: list[Json], columns: Sequence[str]) -> None:
    """Show some columns, hashes shortened; everything is in ``--json``."""
    if not items:
        session.output.note("none")
        return
    shown = [name for name in columns if any(item.get(name) is not None for item in items)]
    rows = ([_short(_shown(name, item)) for name in shown] for item in items)
    session.output.table([name.removesuffix("_ms") for name in shown], rows)


def _shown(name: str, item: Json) -> Any:
    """Return a value as people read it: amounts in units of the asset, moments as UTC."""
    value = item.get(name)
    if value is not None and name in ("amount", "supply") and "decimals" in item:
        return units_text(int(value), item["decimals"])
    return time_text(int(value)) if value is not None and name.endswith("_ms") else value


def _short(value: Any) -> Any:
    is_hash = isinstance(value, str) and len(value) == HASH_LENGTH
    return f"{value[:SHOWN_LENGTH]}…" if is_hash else value


@click.command("history", cls=MbiCommand, params=[*KEY_OPTIONS])
@click.argument("address")
@_limit
def account_history(session: Session, address: str, limit: int) -> None:
    """List the latest transactions that touched an account."""
    path = f"/v1/accounts/{session.address(address)}/transactions"
    _list(session, session.client().items(path, limit=limit), TRANSACTION_COLUMNS)
