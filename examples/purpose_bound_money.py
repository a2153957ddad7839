"""Bind money to a purpose with any Python rule, without a smart contract.

Usage: purpose_bound_money.py   It needs `make dev`, and the `export` line that this prints.

A scholarship for books is paid into an account that needs two signatures: the student's and that of
a co-signer, which is a program of the donor. The co-signer signs only payments that meet its rule.
Neither can spend or change the keys alone, and the bookshop receives ordinary ringgit.

The ledger enforces the two signatures, and does not know the rule. So the student and the co-signer
together can do anything, and the student depends on the co-signer to answer. No rule can stop a
shop from handing cash back. Legal orders apply to this account as to any other.
"""

import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory

import mbi
from mbi import ops

MYR = "issuer/MYR"
SEN_PER_RINGGIT = 100  # This must match the asset's decimals, or the limit changes with it.
DAY_MAX = Decimal("100.00")
SIGNATURE_LIFETIME_MAX = timedelta(minutes=10)


class Refused(Exception):
    """The co-signer does not sign a transaction. The message says why."""


@dataclass(frozen=True, kw_only=True)
class Payment:
    """A payment in ringgit, with the time at which the co-signer was asked to sign it."""

    to: str
    amount: Decimal
    time: datetime


Rule = Callable[[Payment, list[Payment]], None]
"""Takes a payment and those that were signed earlier, and raises `Refused` to forbid it."""


def books_only(bookshops: set[str]) -> Rule:
    """Return the scholarship's rule. Yours can be any code, and can ask any other system."""

    def rule(payment: Payment, earlier: list[Payment]) -> None:
        if payment.to not in bookshops:
            raise Refused("the payee is not an approved bookshop")
        day_start = payment.time - timedelta(hours=24)
        spent = sum(other.amount for other in earlier if other.time > day_start)
        if spent + payment.amount > DAY_MAX:
            raise Refused(f"the limit is {DAY_MAX} {MYR} in 24 hours")

    return rule


def create_database(path: Path) -> None:
    """Create a co-signer's record of payments. Do this only once, when the account is opened."""
    with closing(sqlite3.connect(path)) as database:
        database.execute("create table signed (transaction_id primary key, payee, amount, time)")


class CoSigner:
    """Holds the second key of one account, and signs the payments that a rule allows.

    A signature counts for every account that has its key, so use the key for nothing else.

    Each payment counts from the moment when it is signed, because the holder could collect several
    signatures before submitting any of them. The ledger does not know those, so every thread and
    process that has the key must use the same database, and must never go back to an older copy.
    """

    def __init__(
        self, client: mbi.Client, key: mbi.Signer, account: str, rule: Rule, database: Path
    ) -> None:
        self.client = client
        self.key = key
        self.account = account
        self.rule = rule
        # In this mode, a missing file is an error and does not start the count again.
        self.database_uri = f"{database.resolve().as_uri()}?mode=rw"

    def sign(self, text: str) -> str:
        """Add the last signature to a transaction in JSON form, or raise `Refused`."""
        try:
            transaction = mbi.Transaction.from_json(text, chain_id=self.client.chain_id())
            self._record_if_allowed(transaction)
        except mbi.UsageError as error:
            raise Refused(f"the transaction is invalid: {error}") from error
        return transaction.sign(self.key).to_json()

    def _record_if_allowed(self, transaction: mbi.Transaction) -> None:
        """Apply the rule and save the payment, before the signature exists."""
        with closing(sqlite3.connect(self.database_uri, uri=True, timeout=60)) as database:
            database.execute("begin immediate")  # Other requests wait until this one is saved.
            signed = {
                key: Payment(to=to, amount=Decimal(amount), time=datetime.fromisoformat(time))
                for key, to, amount, time in database.execute("select * from signed")
            }
            if transaction.id in signed:  # A repeated request must not count twice.
                return
            payment = self._require_plain_payment(transaction)
            self.rule(payment, list(signed.values()))
            self._require_success(transaction)
            row = (transaction.id, payment.to, str(payment.amount), payment.time.isoformat())
            database.execute("insert into signed values (?, ?, ?, ?)", row)
            database.commit()

    def _require_plain_payment(self, transaction: mbi.Transaction) -> Payment:
        """Refuse everything except the one form of transaction that the rule can judge.

        A signature covers the whole transaction. A list of forbidden operations would be unsafe,
        because settlements, key changes and future operations can all give the money away.
        """
        if len(transaction.operations) != 1:
            raise Refused("only one operation is allowed")
        (operation,) = transaction.operations
        if operation["type"] != "transfer":
            raise Refused(f"{operation['type']} is not a transfer")
        if transaction.sender != self.account or operation.get("source") is not None:
            raise Refused("the bound account must send the transaction for itself")
        if operation["asset"] != MYR:
            raise Refused(f"only {MYR} can be spent")
        now = self.client.now()
        # Otherwise the holder could save up each day's signatures, and use them all on one day.
        if transaction.until > now + SIGNATURE_LIFETIME_MAX:
            raise Refused("the transaction is dated too far ahead")
        amount = Decimal(operation["amount"]) / SEN_PER_RINGGIT
        return Payment(to=operation["to"], amount=amount, time=now)

    def _require_success(self, transaction: mbi.Transaction) -> None:
        """Keep strangers, and payments that would fail, from using up the holder's limit."""
        if transaction.missing_signers != [self.key.public_key]:
            raise Refused("the holder must sign first")
        outcome = self.client.simulate(transaction)  # This also verifies the signatures.
        if not outcome["would_succeed"]:
            raise Refused(f"the payment would fail with {outcome['code']}")


def open_account(sponsor: mbi.Account, *keys: mbi.Signer) -> str:
    """Register an account that needs all of the keys for everything, and return its address."""
    registration = ops.RegisterAccount(
        organisation="issuer",
        keys=[ops.KeyWeight(public_key=key.public_key, weight=1) for key in keys],
        transfer_threshold=len(keys),
        admin_threshold=len(keys),
    )
    events = sponsor.send(registration).events
    return next(str(e.data["account"]) for e in events if e.type == "account_registered")


def only_key(key: mbi.Signer) -> ops.SetKeys:
    """Return the operation that would give one key full control of an account."""
    keys = [ops.KeyWeight(public_key=key.public_key, weight=1)]
    return ops.SetKeys(keys=keys, transfer_threshold=1, admin_threshold=1)


def main(client: mbi.Client, issuer: mbi.Account, database: Path) -> None:
    student_key = mbi.Key.generate()
    cosigner_key = mbi.Key.generate()
    bookshop = open_account(issuer, mbi.Key.generate())
    friend = open_account(issuer, mbi.Key.generate())
    scholarship = open_account(issuer, student_key, cosigner_key)
    issuer.send(ops.Mint(asset=MYR, to=scholarship, amount="500.00"))
    create_database(database)
    cosigner = CoSigner(client, cosigner_key, scholarship, books_only({bookshop}), database)
    print(f"The scholarship account {scholarship} holds 500.00 {MYR}.")

    def transfer(to: str, ringgit: int) -> ops.Transfer:
        return ops.Transfer(to=to, asset=MYR, amount=mbi.MinorUnits(ringgit * SEN_PER_RINGGIT))

    def ask(what: str, *operations: ops.Operation, days_ahead: int = 0) -> None:
        """Sign as the student, ask the co-signer, and submit."""
        transaction = mbi.Transaction.build(
            mbi.Request(*operations),
            chain_id=client.chain_id(),
            sender=scholarship,
            signers=[student_key.public_key, cosigner_key.public_key],
            until=client.now() + timedelta(days=days_ahead, minutes=5),
        )
        try:
            text = cosigner.sign(transaction.sign(student_key).to_json())
        except Refused as refusal:
            print(f"  {what}: refused, because {refusal}")
            return
        client.submit(mbi.Transaction.from_json(text, chain_id=client.chain_id()))
        print(f"  {what}: paid")

    print("The student asks the co-signer to sign:")
    ask("Books for 60.00", transfer(bookshop, 60))
    ask("More books for 60.00", transfer(bookshop, 60))
    ask("A gift to a friend", transfer(friend, 10))
    ask("Books, with a gift hidden behind them", transfer(bookshop, 1), transfer(friend, 400))
    ask("Books, dated next week", transfer(bookshop, 10), days_ahead=7)
    ask("Removing the co-signer's key", only_key(student_key))
    leg = ops.Leg(giver=scholarship, receiver=friend, asset=MYR, amount=mbi.MinorUnits(40_000))
    tomorrow = client.now() + timedelta(days=1)
    ask("A settlement with the friend", ops.ProposeSettlement(legs=[leg], until=tomorrow))

    for name, key in (("student", student_key), ("co-signer", cosigner_key)):
        print(f"The {name} acts alone:")
        for what, operation in (("Paying", transfer(friend, 400)), ("Taking over", only_key(key))):
            try:
                client.account(key, address=scholarship).send(operation)
            except mbi.TransactionError as error:
                print(f"  {what}: the ledger answers {error.reason}")

    for name, address in (("scholarship", scholarship), ("bookshop", bookshop), ("friend", friend)):
        print(f"The {name} has {client.balance(address, MYR)} {MYR}.")


if __name__ == "__main__":
    with mbi.Client(os.environ.get("MBI_NODE", "http://127.0.0.1:26101")) as connection:
        issuer_key = mbi.Key.load(Path(os.environ["MBI_KEYS"], "issuer.pem"))
        with TemporaryDirectory() as directory:  # The demonstration's account is not used again.
            main(connection, connection.account(issuer_key), Path(directory, "signed.db"))
