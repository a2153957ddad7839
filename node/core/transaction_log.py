"""Logs the transactions that had no effect, at a bounded rate.

The events are ``transaction_failed``, ``transaction_rejected``, ``transaction_duplicate`` and
``transaction_expired``. Those beyond the limit are counted, and the counts follow within a second
as ``transactions_omitted``. ``mbi dev`` and the pytest plugin read these events.

A node of a development network logs them at the level INFO. Any other node logs them at DEBUG, and
leaves out the sender and the detail, which can quote a client's input.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from typing import Final, Literal

from ledger.values import Address, Digest, format_address

LINES_PER_WINDOW: Final = 20
"""Limit on the transactions of each status, so that a flood of rejections hides no failure. The
first transaction with each error code is logged in any case."""
WINDOW_S: Final = 1.0
DETAIL_CHARACTERS_MAX: Final = 1_000
"""Limit on the detail, which bounds the size of a line as well as their number."""

Status = Literal["failed", "rejected", "duplicate", "expired"]

log = logging.getLogger("transactions")


class TransactionLog:
    """Writes the events. Use it only on the event loop."""

    def __init__(self) -> None:
        self.is_development = False
        """Whether the node belongs to a development network. The process sets this at its start."""
        self._logged: Counter[Status] = Counter()
        """The transactions that were logged in the current window. It is empty between windows."""
        self._logged_codes: set[tuple[Status, str]] = set()
        self._omitted: Counter[tuple[Status, str, bool]] = Counter()
        """The other transactions of the window, by status, code and whether a block has them."""

    @property
    def _level(self) -> int:
        return logging.INFO if self.is_development else logging.DEBUG

    def record(
        self,
        status: Status,
        transaction_id: Digest | None,
        code: str,
        describe: Callable[[], str],
        *,
        sender: Address | None = None,
        route: str | None = None,
        request_id: str | None = None,
        height: int | None = None,
    ) -> None:
        """Log a transaction, or count it if the window is full.

        Args:
            status: The transaction's status, as the API names it.
            transaction_id: Its id, or None if it was rejected before it was decoded.
            code: The error code.
            describe: Returns the detail. It is called only if the detail is logged.
            sender: The account that it names as its sender, if it was decoded.
            route: The path of the request, if the node refused that request as a whole.
            request_id: The id of the request, if its response gave this status.
            height: The height of its block, if it is in one.
        """
        if not log.isEnabledFor(self._level):
            return
        is_in_block = height is not None
        if self._logged[status] >= LINES_PER_WINDOW and (status, code) in self._logged_codes:
            self._omitted[status, code, is_in_block] += 1
            return
        if not self._logged:
            asyncio.get_running_loop().call_later(WINDOW_S, self._end_window)
        self._logged[status] += 1
        self._logged_codes.add((status, code))
        fields = {
            "id": transaction_id.hex() if transaction_id else None,
            "code": code,
            "route": route,
            "request_id": request_id,
            "height": height,
        }
        if self.is_development:
            fields["sender"] = format_address(sender) if sender else None
            fields["detail"] = describe()[:DETAIL_CHARACTERS_MAX]
        log.log(self._level, "transaction_%s", status, extra=fields)

    def _end_window(self) -> None:
        for (status, code, is_in_block), count in self._omitted.items():
            fields = {"status": status, "code": code, "is_in_block": is_in_block, "count": count}
            log.log(self._level, "transactions_omitted", extra=fields)
        self._logged.clear()
        self._logged_codes.clear()
        self._omitted.clear()
