"""Pay a customer of another bank with tokenized deposits, settled in central bank money.

Usage: tokenized_deposits.py   It needs `make dev`, and the `export` line that this prints.

A deposit is a claim on one bank, so it cannot move to a customer of another bank. Instead, one
transaction burns the payer's deposit, moves reserves between the two banks, and mints a deposit for
the payee. All of it happens or none of it does, so the banks never owe each other anything.

A bank must match no memos on the account that signs these payments. The payer chooses the memo, so
the deposit or the reserves that reach this account would also count as, say, a loan's repayment.
See docs/payments.md#receiving-payments.

Each run creates its own central bank, two banks and two customers.
"""

import os
import secrets
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

import mbi
from mbi import ops


@dataclass(frozen=True, kw_only=True)
class Bank:
    """A bank or the central bank. It issues one asset, which only authorised accounts can hold."""

    organisation: str
    address: str
    asset: str


@dataclass(frozen=True, kw_only=True)
class Scheme:
    """The banks and assets that a party accepts. All of the assets have two decimals.

    Each party keeps this in its own configuration, and never takes it from an instruction. Anyone
    can create an asset, so a payer could otherwise have a bank mint against worthless reserves.
    """

    reserves: str
    """The id of the central bank's asset."""
    banks: dict[str, Bank]
    """The member banks by organisation."""


@dataclass(frozen=True, kw_only=True)
class Payment:
    """A payer's instruction, which names the two banks by organisation."""

    reference: str
    """The idempotency key, which names one payment of this payer for ever."""
    payer: str
    payer_bank: str
    payee: str
    payee_bank: str
    amount: mbi.MinorUnits
    """The amount in sen."""

    def request(self, scheme: Scheme) -> mbi.Request:
        """Return the operations. The payer sends them, and each bank is the source of its own."""
        paying, receiving = scheme.banks[self.payer_bank], scheme.banks[self.payee_bank]
        amount = self.amount
        return mbi.Request(
            # An issuer can burn only what it holds, so the payer first returns the deposit.
            ops.Transfer(to=paying.address, asset=paying.asset, amount=amount),
            ops.Burn(source=paying.address, asset=paying.asset, amount=amount),
            ops.Transfer(
                source=paying.address, to=receiving.address, asset=scheme.reserves, amount=amount
            ),
            ops.Mint(source=receiving.address, to=self.payee, asset=receiving.asset, amount=amount),
            memo=self.reference,
            idempotency_key=self.reference,
        )


def draft(
    client: mbi.Client, scheme: Scheme, payment: Payment, signers: list[bytes]
) -> mbi.Transaction:
    """Build the unsigned transaction of a payment."""
    return mbi.Transaction.build(
        payment.request(scheme),
        chain_id=client.chain_id(),
        sender=payment.payer,
        signers=signers,
        until=client.now() + timedelta(minutes=5),
    )


def keys_of(client: mbi.Client, address: str) -> set[str]:
    """Return the public keys of an account."""
    return {key["public_key"] for key in client.get(f"/v1/accounts/{address}")["account"]["keys"]}


def validate_payer(client: mbi.Client, scheme: Scheme, payment: Payment) -> None:
    """Apply the restrictions of the payer's bank, or raise `ValueError`.

    The ledger never restricts a return to the issuer, so only this check enforces them. A later
    restriction does not stop a transaction that is already signed. A bank with a sandbox licence
    must also stop signing when that licence ends.
    """
    # A signature counts for every account that has its key, such as a bank's escrow account.
    for name in (payment.payer_bank, payment.payee_bank):
        if keys_of(client, payment.payer) & keys_of(client, scheme.banks[name].address):
            raise ValueError(f"the payer has a key of {name}, whose signature could spend for it")
    deposit = scheme.banks[payment.payer_bank].asset
    asset = client.get(f"/v1/assets/{deposit}")["asset"]
    policy = asset["policy"]
    (balance,) = client.items(f"/v1/accounts/{payment.payer}/balances", asset=deposit)
    if asset["is_paused"]:
        raise ValueError(f"{deposit} is paused")
    if not balance["is_authorised"]:
        raise ValueError(f"the payer is not authorised to hold {deposit}")
    if policy["transfer_max"] is not None and payment.amount.value > int(policy["transfer_max"]):
        raise ValueError(f"the amount is above the transfer limit of {deposit}")
    if policy["day_max"] is not None:
        # The ledger does not count these payments. To allow them, the bank must count every
        # signature that it gives, as purpose_bound_money.py does.
        raise ValueError(f"{deposit} has a daily limit, which this program cannot enforce")


def check_and_sign(
    client: mbi.Client, scheme: Scheme, text: str, agreed: Payment, key: mbi.Signer
) -> str:
    """Sign a transaction in JSON form if it is exactly the agreed payment. Each party runs this.

    A bank's signature authorises every operation in the transaction. Without this check, the payer
    could have the payee's bank mint more than it receives in reserves.
    """
    received = mbi.Transaction.from_json(text, chain_id=client.chain_id())
    expected = draft(client, scheme, agreed, [key.public_key])
    is_agreed_payment = (
        received.sender == expected.sender
        and received.operations == expected.operations
        and received.memo == expected.memo
        and received.idempotency_key == expected.idempotency_key  # Or it could pay twice.
        and received.until <= expected.until + timedelta(minutes=5)  # Clocks differ a little.
    )
    if not is_agreed_payment:
        raise ValueError(f"the transaction is not the agreed payment {agreed.reference}")
    validate_payer(client, scheme, agreed)
    return received.sign(key).to_json()


def pay(client: mbi.Client, scheme: Scheme, payment: Payment, keys: list[mbi.Key]) -> mbi.Receipt:
    """Pass the transaction from party to party, as their systems would, and submit it.

    If the payment was made earlier, this raises `mbi.DuplicateTransaction`, which names it. An
    error does not cancel an earlier attempt, so call `give_up` before you pay in any other way.
    """
    text = draft(client, scheme, payment, [key.public_key for key in keys]).to_json()
    for key in keys:
        text = check_and_sign(client, scheme, text, payment, key)
    return client.submit(mbi.Transaction.from_json(text, chain_id=client.chain_id()))


# --- The demonstration ----------------------------------------------------------------------------


def found_bank(
    client: mbi.Client, regulator: mbi.Account, name: str, kind: ops.Chamber, code: str
) -> tuple[Bank, mbi.Key]:
    """Register and license a bank, and create its asset."""
    key = mbi.Key.generate()
    organisation = f"{name.split()[0].lower()}-{secrets.token_hex(3)}"
    bank = Bank(organisation=organisation, address=key.address, asset=f"{organisation}/{code}")
    next_year = client.now() + timedelta(days=365)
    regulator.send(
        ops.RegisterOrganisation(
            organisation=organisation,
            name=name,
            kind=kind,
            keys=[ops.KeyWeight(public_key=key.public_key, weight=1)],
            transfer_threshold=1,
            admin_threshold=1,
        ),
        ops.GrantLicence(
            holder=organisation, licence_class="membership", until=next_year, sandbox=None
        ),
        ops.GrantLicence(
            holder=organisation, licence_class="deposit", until=next_year, sandbox=None
        ),
    )
    client.account(key).send(
        ops.CreateAsset(
            asset=bank.asset,
            name=f"Ringgit at {name}",
            asset_class="deposit",
            decimals=2,
            issuer=bank.address,
            policy=ops.AssetPolicy(holder_authorisation=True),
        )
    )
    return bank, key


def open_account(bank: Bank, admin: mbi.Account) -> mbi.Key:
    """Register a customer who may hold the bank's deposits."""
    key = mbi.Key.generate()
    admin.send(
        ops.RegisterAccount(
            organisation=bank.organisation,
            keys=[ops.KeyWeight(public_key=key.public_key, weight=1)],
            transfer_threshold=1,
            admin_threshold=1,
        ),
        ops.AuthoriseHolder(asset=bank.asset, holder=key.address, is_authorised=True),
    )
    return key


def main(client: mbi.Client, regulator: mbi.Account) -> None:
    central, central_key = found_bank(client, regulator, "Example Reserve", "government", "RESERVE")
    north, north_key = found_bank(client, regulator, "North Example Bank", "commercial", "MYR")
    south, south_key = found_bank(client, regulator, "South Example Bank", "commercial", "MYR")
    client.account(central_key).send(
        ops.AuthoriseHolder(asset=central.asset, holder=north.address, is_authorised=True),
        ops.AuthoriseHolder(asset=central.asset, holder=south.address, is_authorised=True),
        ops.Mint(asset=central.asset, to=north.address, amount="600.00"),
    )
    alice = open_account(north, client.account(north_key))
    bob = open_account(south, client.account(south_key))
    client.account(north_key).send(ops.Mint(asset=north.asset, to=alice.address, amount="900.00"))

    def show_balances() -> None:
        print(
            f"  Deposits: alice {client.balance(alice.address, north.asset)},",
            f"bob {client.balance(bob.address, south.asset)}.",
            f"Reserves: North {client.balance(north.address, central.asset)},",
            f"South {client.balance(south.address, central.asset)}.",
        )

    print("alice banks with North, and bob with South. All amounts are in ringgit.")
    show_balances()

    print("alice pays bob 250.00:")
    banks = {bank.organisation: bank for bank in (north, south)}
    scheme = Scheme(reserves=central.asset, banks=banks)
    payment = Payment(
        reference="payment-1",
        payer=alice.address,
        payer_bank=north.organisation,
        payee=bob.address,
        payee_bank=south.organisation,
        amount=mbi.MinorUnits(25_000),
    )
    keys = [alice, north_key, south_key]
    print(f"  Final in transaction {pay(client, scheme, payment, keys).id}.")
    show_balances()

    print("alice pays bob 500.00, which is more than North has in reserves:")
    too_much = replace(payment, reference="payment-2", amount=mbi.MinorUnits(50_000))
    try:
        pay(client, scheme, too_much, keys)
    except mbi.TransactionFailed as failure:
        print(f"  The whole payment fails with {failure.reason}.")
    show_balances()

    print("North tries to give reserves to alice, who is not a bank:")
    try:
        client.account(north_key).pay(alice.address, "1.00", central.asset)
    except mbi.TransactionFailed as failure:
        print(f"  The transfer fails with {failure.reason}.")


if __name__ == "__main__":
    with mbi.Client(os.environ.get("MBI_NODE", "http://127.0.0.1:26101")) as connection:
        regulator_key = mbi.Key.load(Path(os.environ["MBI_KEYS"], "gov-1-admin.pem"))
        main(connection, connection.account(regulator_key))
