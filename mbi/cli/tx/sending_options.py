"""The options of the commands that sign or submit a transaction."""

from typing import Final

import click

from ledger.errors import InvalidName
from ledger.text import normalize_text
from ledger.values import validate_idempotency_key
from mbi.cli.common.base import KEY_OPTIONS, OFFLINE_OPTIONS, timeout_option
from mbi.cli.common.confirm import YES_OPTION
from mbi.cli.common.staleness import ALLOW_STALE_OPTION
from mbi.cli.tx.outcomes import WAIT_TIMEOUT_S
from mbi.errors import UsageError

SENDER_OPTION: Final = click.Option(
    ["--sender"],
    metavar="ADDRESS",
    help="The sending account. A shared account must be named.  [default: the first signing "
    "key's own account]",
)
COSIGNER_OPTION: Final = click.Option(
    ["--cosigner", "cosigners"],
    multiple=True,
    metavar="PUBLIC_KEY",
    help="Public key that will add its signature later. Repeatable.",
)
MEMO_OPTION: Final = click.Option(
    ["--memo"], type=normalize_text, metavar="TEXT", help="Public note of up to 256 bytes."
)
AT_OPTION: Final = click.Option(
    ["--at"],
    metavar="TIME",
    help="Sign for a window of up to ten minutes that opens at this time, such as "
    "2030-01-31T09:00+08:00, or 2h from now.  [default: valid for up to five minutes from now]",
)
DRY_RUN_OPTION: Final = click.Option(
    ["--dry-run"], is_flag=True, help="Show what would happen, without submitting."
)
SECRET_IS_PUBLIC_OPTION: Final = click.Option(
    ["--secret-is-public"],
    is_flag=True,
    help="Continue even if the claim of a hash lock may fail, which publishes its secret. "
    "Use this only for a secret that the other side has already revealed.",
)


def parse_idempotency_key(text: str) -> str:
    """Check an argument that is an idempotency key."""
    try:
        validate_idempotency_key(text)
    except InvalidName as error:
        raise click.BadParameter(str(error)) from error
    return text


def signers_option(*, required: bool) -> click.Option:
    """Return the option ``--from``."""
    return click.Option(
        ["--from", "signers"],
        multiple=True,
        required=required,
        metavar="KEY",
        help="Name or path of a key that signs the transaction. Repeatable.",
    )


def sending_options(*, require_signers: bool = True) -> list[click.Parameter]:
    """Return the options that correspond to the keyword arguments of ``sending.send``."""
    return [
        signers_option(required=require_signers),
        MEMO_OPTION,
        SENDER_OPTION,
        AT_OPTION,
        click.Option(
            ["--wait/--no-wait"],
            default=None,
            help="By default, the command waits until the transaction is final. --wait also waits "
            "until its window opens. --no-wait ends when the node has accepted it, so it can "
            "still fail.",
        ),
        timeout_option(
            "How long to wait for a response (by default MBI_TIMEOUT, or 10), for "
            f"finality ({WAIT_TIMEOUT_S:g}), and with --wait for the window (no limit)."
        ),
        DRY_RUN_OPTION,
        ALLOW_STALE_OPTION,
        YES_OPTION,
        *OFFLINE_OPTIONS,
        *KEY_OPTIONS,
    ]


def require_compatible_options(*, wait: bool | None, dry_run: bool) -> None:
    """Raise :class:`UsageError` if ``--wait`` would be ignored."""
    if wait and dry_run:
        raise UsageError("--dry-run submits nothing, so it cannot be combined with --wait")
