"""The commands that report on holdings: statements, past balances and lists of holders.

A *holding* is one account's balance of one asset. Part of it can be *locked*, either for a pending
exchange (a settlement) or by a court order. The rest is *available*.

The node returns a long list in pages, and each command reads all of them. The node computes every
page for the same block heights as the first, even if the chain grows in the meantime. Heights,
dates and times are passed to the node unchanged, so they mean the same as in the HTTP API.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click

from ledger.values import grouped_units_text, time_text
from mbi.cli.common.attribution import agencies_text
from mbi.cli.common.base import (
    KEY_OPTIONS,
    PATH,
    MbiCommand,
    Session,
    path_segment,
    require_asset_id,
)
from mbi.cli.common.output import quote, quote_name
from mbi.cli.common.staleness import (
    ALLOW_STALE_OPTION,
    require_current,
    stale_reason,
    warn_if_stale,
)
from mbi.errors import IntegrityViolation, Unreachable, UsageError
from node.home.files import create_file
from node.http import statement_csv
from storage.files import path_exists

PAGE_ITEMS: Final = 100
"""The largest page that a node serves."""
PROGRESS_ITEMS: Final = 10_000
"""A command prints a progress message each time it has read this many more items."""
CSV_LAST_ROW_START: Final = b",,,end,"
"""A complete CSV statement ends with a row of the kind ``end``."""
HEIGHT: Final = click.IntRange(min=0)

_height_option = click.option(
    "--height", type=HEIGHT, help="Show the amounts after this block.  [default: the latest block]"
)
_at_option = click.option(
    "--at",
    metavar="DATE|TIME",
    help="Show the amounts at the end of a day in UTC (2027-01-31), or at a time with its offset "
    "(2027-01-31T17:00+08:00).",
)


@click.command("statement", cls=MbiCommand, params=[ALLOW_STALE_OPTION, *KEY_OPTIONS])
@click.argument("address")
@click.option("--asset", help="List only this asset, with its opening and closing balance.")
@click.option("--from", "start", metavar="DATE|TIME", help="The first day in UTC, or a time.")
@click.option(
    "--to", "end", metavar="DATE|TIME", help="The last day in UTC (included) or a time (excluded)."
)
@click.option("--from-height", type=HEIGHT, help="The first block, instead of --from.")
@click.option("--to-height", type=HEIGHT, help="The last block, instead of --to.")
@click.option("--csv", "csv_path", type=PATH, metavar="FILE", help="Save it as a new CSV file.")
def account_statement(
    session: Session,
    address: str,
    start: str | None,
    end: str | None,
    csv_path: Path | None,
    **filters: str | int | None,
) -> None:
    r"""List every debit and credit of an account with the resulting balance, oldest first.

    ADDRESS is an account address or the name of one of your keys. A time needs its offset from UTC,
    as in 2027-01-31T17:00+08:00. The CSV file is written only once the statement is complete.
    It can have up to 64 MiB, or about 250,000 lines. Split a longer statement into periods.

    The description comes from the ledger. A memo, in quotation marks, is text that a user chose.

    \b
    Examples:
      mbi account statement alice
      mbi account statement alice --asset issuer/MYR --from 2027-01-01 --to 2027-01-31 --csv jan.csv
    """
    path = f"/v1/accounts/{path_segment(session.resolve_address(address))}/statement"
    query = {**filters, "from": start, "to": end, "order": "asc"}
    if csv_path is not None:
        _download_csv(session, path, query, csv_path)
        return
    _check_period(session, path, query)
    statement = read_list(session, path, query)
    lines = statement["items"]
    output = session.output
    output.document(statement)
    columns = (
        "time",
        "block",
        "kind",
        "asset",
        "amount",
        "balance",
        "counterparty",
        "description",
        "idempotency key",
        "memo",
    )
    output.table(columns, map(_statement_row, lines))
    output.note(f"Lines: {len(lines)}. {statement_csv.describe_period(statement)}", style="")


def _check_period(session: Session, path: str, query: Mapping[str, str | int | None]) -> None:
    """Require a current node for a statement whose period can still gain blocks."""
    if query["to"] is None and query["to_height"] is None:
        require_current(session)
    elif stale_reason(session.client(), session.view.require_node()):
        warn_if_stale(session)
        if session.client().get(path, limit=1, **query)["is_partial"]:
            require_current(session)


def _check_moment(session: Session, query: Mapping[str, str | int | None]) -> None:
    """Require a current node, unless the query names a block or a time in the past."""
    if query["height"] is None and query["at"] is None:
        require_current(session)
    else:
        warn_if_stale(session)


def _download_csv(
    session: Session, path: str, query: Mapping[str, str | int | None], file: Path
) -> None:
    if path_exists(file):  # Fail before a long download.
        raise UsageError(f"{file} already exists; choose another name")
    _check_period(session, path, query)
    content = session.client().download(f"{path}.csv", **query)
    # A proxy can make a broken download look like a complete response.
    last_row = content.rstrip().rpartition(b"\n")[2]
    if not last_row.startswith(CSV_LAST_ROW_START):
        raise Unreachable(f"the statement arrived incomplete, so {file} was not written; try again")
    create_file(file, content)
    session.output.result({"file": str(file)}, f"wrote {file}")


def _statement_row(line: Mapping[str, Any]) -> list[Any]:
    counterparty = line["counterparty"]
    if line["counterparty_name"]:
        counterparty += f" ({quote(line['counterparty_name'])})"
    description = line["description"]
    if line["ordered_by"] != []:
        description += f"; ordered by {agencies_text(line['ordered_by'])}"
    if line["ended_by"] != []:
        verb = "confirmed" if line["outcome"] == "delivered" else "cancelled"
        description += f"; {verb} by {agencies_text(line['ended_by'])}"
    return [
        time_text(line["time_ms"]),
        line["height"],
        line["kind"],
        line["asset"],
        grouped_units_text(int(line["amount"]), line["decimals"]),
        grouped_units_text(int(line["balance"]), line["decimals"]),
        counterparty,
        description,
        line["idempotency_key"],
        quote(line["memo"]),
    ]


@click.command("balances", cls=MbiCommand, params=[ALLOW_STALE_OPTION, *KEY_OPTIONS])
@click.argument("address")
@click.option("--asset", help="Show only this asset.")
@_height_option
@_at_option
def account_balances(session: Session, address: str, **query: str | int | None) -> None:
    r"""Show all current or past balances of an account, with the amounts that are locked.

    ADDRESS is an account address or the name of one of your keys.

    \b
    Example:
      mbi account balances alice --at 2027-01-31
    """
    path = f"/v1/accounts/{path_segment(session.resolve_address(address))}/balances"
    _check_moment(session, query)
    balances = read_list(session, path, query)
    session.output.document(balances)
    session.output.text(f"Balances {_describe_block(balances)}")
    print_balances(session, balances["items"])


def print_balances(session: Session, balances: list[dict[str, Any]]) -> None:
    """Print a table of balances, with decimal amounts such as 12.50."""
    rows = [
        [
            balance["asset"],
            grouped_units_text(int(balance["amount"]), balance["decimals"]),
            grouped_units_text(int(balance["locked"]), balance["decimals"]),
        ]
        for balance in balances
    ]
    session.output.table(("asset", "available", "locked"), rows)


def complete_account(session: Session, account: dict[str, Any]) -> None:
    """Fetch the balances and locked amounts that did not fit into the response for an account.

    ``account`` is the response from ``/v1/accounts/ADDRESS``. It is changed in place: if its list
    ``balances`` or ``locked`` is truncated, that list is replaced by the complete one.
    """
    path = f"/v1/accounts/{account['address']}"
    if account["has_more_balances"]:
        query = {"height": account["height"]}
        account["balances"] = read_list(session, f"{path}/balances", query)["items"]
        account["has_more_balances"] = False
    if account["has_more_locked"]:
        account["locked"] = read_list(session, f"{path}/locked", query={})["items"]
        account["has_more_locked"] = False


@click.command("holders", cls=MbiCommand, params=[ALLOW_STALE_OPTION])
@click.argument("asset")
@_height_option
@_at_option
def asset_holders(session: Session, asset: str, **query: str | int | None) -> None:
    r"""List all holders of an asset or title as of one block. Their amounts add up to the supply.

    An amount that is locked in a settlement or under a court order counts for the account from
    which it was taken.

    \b
    Example:
      mbi asset holders issuer/MYR --at 2027-01-31
    """
    path = f"/v1/assets/{path_segment(require_asset_id(asset))}/holders"
    _check_moment(session, query)
    holders = read_list(session, path, query)
    decimals = holders["decimals"]
    supply = grouped_units_text(int(holders["supply"]), decimals)
    total = grouped_units_text(sum(int(holder["amount"]) for holder in holders["items"]), decimals)
    if total != supply:
        raise IntegrityViolation(
            f"the node's holders add up to {total}, but its supply is {supply}; ask another node"
        )
    session.output.document(holders)
    session.output.text(f"Holders of {supply} {asset} {_describe_block(holders)}")
    amount_fields = ("amount", "available", "locked")
    rows = []
    for holder in holders["items"]:
        amounts = [grouped_units_text(int(holder[name]), decimals) for name in amount_fields]
        display_name = holder["name"] and quote_name(holder["name"])
        rows.append([holder["account"], display_name, holder["organisation"], *amounts])
    session.output.table(("account", "name", "organisation", *amount_fields), rows)


def _describe_block(page: Mapping[str, Any]) -> str:
    return f"after block {page['height']} ({time_text(page['time_ms'])})"


def read_list(session: Session, path: str, query: Mapping[str, str | int | None]) -> dict[str, Any]:
    """Read every page of a list.

    Args:
        session: Provides the client, and the output for progress messages.
        path: The path of the list.
        query: The query parameters. Those whose value is None are left out.

    Returns:
        The fields of the first page, with the ``items`` of all pages.
    """
    client = session.client()
    result: dict[str, Any] = client.get(path, limit=PAGE_ITEMS, **query)
    items = result["items"]
    cursor = result.pop("next_cursor")
    next_report = PROGRESS_ITEMS
    while cursor is not None:
        page = client.get(path, limit=PAGE_ITEMS, cursor=cursor, **query)
        items += page["items"]
        cursor = page["next_cursor"]
        if len(items) >= next_report:
            session.output.note(f"read {len(items):,} items so far")
            next_report += PROGRESS_ITEMS
    return result
