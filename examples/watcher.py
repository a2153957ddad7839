"""Book every deposit of an account once in SQLite. It is safe to run this again after any crash.

Usage: watcher.py DATABASE ADDRESS URL...

To match the bookings to orders or to refund them, follow docs/payments.md.
"""

import sqlite3
import sys

import mbi

if len(sys.argv) < 4:
    sys.exit(__doc__)
file, address, *urls = sys.argv[1:]
database = sqlite3.connect(file, isolation_level=None)
database.execute(
    "create table if not exists deposits "
    "(cursor unique, asset, amount, memo, sender, settlement_id)"
)
columns = [name for _, name, *_ in database.execute("pragma table_info(deposits)")]
if columns[-2:] != ["sender", "settlement_id"]:
    sys.exit(
        f"{file} is from an older version; add the columns sender and settlement_id to its table, "
        "in that order. Do not start a new file, which would book every deposit again"
    )
(last,) = database.execute("select cursor from deposits order by rowid desc").fetchone() or [None]
for deposit in mbi.Client(*urls).deposits(address, after=last):
    # One statement stores the booking and the cursor, so a crash cannot separate them.
    row = (deposit.cursor, deposit.asset, str(deposit.amount), deposit.memo)
    origin = (deposit.sender, deposit.settlement_id)
    database.execute("insert into deposits values (?, ?, ?, ?, ?, ?)", row + origin)
