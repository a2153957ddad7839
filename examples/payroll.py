"""Pay every line of a CSV file once. It is safe to run this again after any crash.

Usage: payroll.py CSV KEY_FILE URL...   The file has the columns id, to and amount.
"""

import csv
import sys

import mbi

csv_file, key_file, *urls = sys.argv[1:]
employer = mbi.Client(*urls).account(mbi.Key.load(key_file))
requests = []
with open(csv_file, newline="", encoding="utf-8-sig") as file:
    for row in csv.DictReader(file):
        transfer = mbi.ops.Transfer(to=row["to"], asset="issuer/MYR", amount=row["amount"])
        requests.append(mbi.Request(transfer, memo=row["id"], idempotency_key=row["id"]))
results = employer.send_many(requests)
for request, result in zip(requests, results, strict=True):
    if isinstance(result, mbi.TransactionError):
        print(request.memo, result.reason)
    else:
        print(request.memo, "paid earlier" if result.replayed else "paid")
sys.exit(any(isinstance(result, mbi.TransactionError) for result in results))
