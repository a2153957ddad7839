"""``mbi audit``: replay a chain, download proofs, and verify them offline.

An *archive* is a node that keeps every block, so its chain can be executed again from the genesis.
A *pruned* node has deleted the blocks below its *first retained height*. An *epoch* is a period
with one validator set, and a *checkpoint* is the trusted hash of the block that opened an epoch.
"""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click

from ledger.crypto import sha256
from ledger.errors import TooLarge
from ledger.genesis import Genesis, parse_genesis
from ledger.idempotency import IdempotencyDuplicate
from ledger.json_codec import from_json
from ledger.records import REGISTER_CLASSES, Asset, Holding, Parameters
from ledger.registry import RECORDS
from ledger.transaction import Receipt, Transaction
from ledger.values import (
    ADDRESS_BYTES,
    TITLE_SEPARATOR,
    Address,
    Digest,
    Wire,
    format_address,
    parse_address,
    time_text,
    validate_asset_id,
)
from mbi.check_proof import (
    PROOF_BYTES_MAX,
    ProofRejected,
    decode_file,
    record_status,
    state_verdict,
    verify_claim,
)
from mbi.cli.common.attribution import attribution_note, label_sender
from mbi.cli.common.base import (
    ASSET_DECIMALS_OPTION,
    KEY_OPTIONS,
    PATH,
    TIMEOUT_OPTION,
    LocalCommand,
    MbiGroup,
    Session,
    path_segment,
)
from mbi.cli.common.effects import describe_fields
from mbi.cli.common.node_view import OfflineView
from mbi.cli.common.output import quote
from mbi.cli.common.staleness import ALLOW_STALE_OPTION, require_current, warn_if_stale
from mbi.cli.operator.checkpoints import checkpoint_option, parse_checkpoints
from mbi.cli.operator.homes import read_genesis_file
from mbi.errors import ExitCode, IntegrityViolation, UsageError
from mbi.results import Json
from mbi.sdk.client import Client
from mbi.verify.chain import audit_over_http, require_height
from mbi.verify.proofs import verify_proof
from node.history.audit import Mismatch, Report, audit_home
from node.home.files import create_file
from storage.errors import StoreCorrupt
from storage.files import read_file

FILE_NAME_DIGITS: Final = 16
"""Number of hex digits in a proof's default file name."""
NOT_CHECKED_BY_URL: Final = (
    "everything but the blocks, including the node's stored state, receipts, headers and indexes"
)
NOT_CHECKED_IN_HOME: Final = (
    "the indexes behind statements, past balances and lookups; the node's metadata, votes, "
    "proposals, view certificates, evidence and unexecuted blocks"
)
NOT_CHECKED_IF_PRUNED: Final = (
    "holders, accounts' lists of orders and settlements, totals, locked amounts, running balances, "
    "scheduled validator sets, the history tree, and the results below first_height"
)
NOT_CHECKED_IF_UNCERTIFIED: Final = "the state and the results of the last blocks"
CHECKPOINT_ADVICE: Final = (
    "keep the checkpoint, and ask for a new proof from an up-to-date node, for a transaction with "
    "`mbi audit proof ID --latest`; if that fails too, the proof is forged or the checkpoint is "
    "wrong"
)
BALANCE_NOTE: Final = (
    "a balance leaves out amounts that are locked in settlements or by court orders, and this "
    "proof shows no freeze, pause, charge or caveat"
)
TITLE_NOTE: Final = "a title's amount counts shares, whose total this proof does not show"

_optional_genesis_option = click.option(
    "--genesis", type=PATH, help="Trusted genesis file.  [default: download it from the node]"
)


@click.group(cls=MbiGroup)
def audit() -> None:
    """Verify the chain and proofs without trusting a node."""


@audit.command(params=[TIMEOUT_OPTION], cls=LocalCommand)
@click.argument("target", metavar="DIR|URL")
@_optional_genesis_option
@checkpoint_option
def verify(
    session: Session, target: str, genesis: Path | None, checkpoints: tuple[str, ...]
) -> None:
    r"""Replay and verify the whole chain of a node.

    Specify the home directory of a stopped node, or the URL of a running node. Every block is
    executed again, and every signature, certificate and Merkle root in it is verified. With a URL,
    use --genesis too, because a dishonest node could otherwise supply a genesis file of its own. A
    directory is verified against its own genesis file, and the checkpoints in its database. The
    output shows the time of the last verified block, and the network may have later ones.

    A node that has pruned its history, or was restored from a snapshot, cannot be replayed. For
    such a node, the command verifies the remaining blocks without executing them, and prints a
    warning.

    The field `state_verified` shows whether the node's stored state matches the replay or a root
    that the validators signed. It is never true for a URL, from which only blocks are read.
    `state_root` belongs to the block at `state_height`.

    The field `not_checked` names the data that could be false even if the verdict is INTACT. No
    audit checks the indexes, so a statement can omit a payment. On a pruned node, holders, totals
    and running balances are unchecked too.

    Crafted database files can show other data at each opening, so an audit proves nothing about
    what such a directory later serves or exports. To check another party's chain, run your own
    observer. An audit of that party's URL with --genesis checks only its blocks.

    Exits with code 5 if verification fails.

    \b
    Examples:
      mbi audit verify localnet/nodes/gov-1
      mbi audit verify http://127.0.0.1:26101 --genesis genesis.json
    """
    is_url = target.startswith(("http://", "https://"))
    if not is_url and (genesis is not None or checkpoints):
        raise UsageError(
            "--genesis and --checkpoint apply only to a URL; "
            "a directory is verified against its own genesis file"
        )
    trusted_hashes = parse_checkpoints(checkpoints)
    # The length is a placeholder. `on_block` replaces it with the number of blocks to verify.
    with session.output.progress("verifying blocks", length=1) as progress:

        def on_block(total_blocks: int) -> None:
            progress.length = total_blocks
            progress.update(1)

        try:
            if is_url:
                client = Client(target, timeout=session.settings.timeout, retry=False)
                trusted_genesis = _load_genesis(client, genesis)
                report = audit_over_http(client, trusted_genesis, trusted_hashes, on_block)
            else:
                report = audit_home(Path(target), on_block)
        except (Mismatch, StoreCorrupt) as error:
            raise IntegrityViolation(f"{target}: {error}") from error
    summary = asdict(report)
    summary["genesis"] = _genesis_source(genesis) if is_url else "the directory's own, not verified"
    summary["not_checked"] = NOT_CHECKED_BY_URL if is_url else _not_checked_in_home(report)
    session.output.document({"intact": True, **summary})
    if report.replayed:
        session.output.text("INTACT", "bold green")
    else:
        session.output.text(f"INTACT FROM HEIGHT {report.first_height}", "bold yellow")
        session.output.warn(
            f"the node's history begins at height {report.first_height}, so no transaction was "
            "executed again. For a complete audit, verify a node that keeps the whole history"
        )
    if report.skipped_blocks:
        session.output.warn(
            f"the blocks above height {report.height} were skipped: the node has no finalization "
            "for them, so they could be forged"
        )
    if not is_url and not report.state_verified:
        session.output.warn(
            "the state is not certified: the node has no signed header that covers the results of "
            "its last blocks, so those results and the state could be forged. Compare state_root "
            f"with that of block {report.state_height} on a node that you trust; this confirms "
            "only the state"
        )
    summary["time"] = time_text(summary.pop("time_ms"))
    session.output.fields(summary)


def _not_checked_in_home(report: Report) -> str:
    """Name the kinds of stored data that the audit of a home directory has not verified."""
    kinds = [NOT_CHECKED_IN_HOME]
    if not report.replayed:
        kinds.append(NOT_CHECKED_IF_PRUNED)
    if not report.state_verified:
        kinds.append(NOT_CHECKED_IF_UNCERTIFIED)
    return "; ".join(kinds)


@audit.command(params=[ALLOW_STALE_OPTION, *KEY_OPTIONS])
@click.argument("transaction_id", metavar="[ID]", required=False)
@click.option("--account", metavar="NAME_OR_ADDRESS", help="Prove this account's balance instead.")
@click.option("--asset", metavar="ID", help="The asset or title of that balance.")
@click.option(
    "--key",
    metavar="HEX",
    help="Prove the value of this state key instead (docs/protocol.md, section 6.2).",
)
@click.option(
    "--latest",
    is_flag=True,
    help="Extend the proof to the latest block, so that it can be checked against any checkpoint.",
)
@click.option("--out", type=PATH, help="New output file.  [default: 16 hex digits and .proof]")
def proof(
    session: Session,
    transaction_id: str | None,
    account: str | None,
    asset: str | None,
    key: str | None,
    latest: bool,
    out: Path | None,
) -> None:
    r"""Download a proof of a transaction, a balance or a state value.

    The file proves the outcome of the transaction with the given ID, an account's current balance,
    or the current value of a state key. Anyone with the genesis file can verify it offline with
    `mbi audit check`. For a very recent result, the command waits until the validators have signed
    a later block that includes the result's hash. It refuses a proof of something else, but only
    `mbi audit check` shows whether the proof is valid.

    \b
    Examples:
      mbi audit proof 5b0c... --out payment.proof
      mbi audit proof --account bob --asset issuer/MYR --out balance.proof
      mbi audit proof --key 03... --out asset.proof
    """
    subjects = [value for value in (transaction_id, account, key) if value is not None]
    if len(subjects) != 1 or (account is None) != (asset is None):
        raise UsageError(
            "specify either a transaction id, a balance with --account and --asset, "
            "or a state key with --key"
        )
    if transaction_id is None and latest:
        raise UsageError(
            "--latest applies only to transactions; a state proof always uses the latest block"
        )
    if transaction_id is not None:
        warn_if_stale(session)
    else:
        require_current(session)
    client = session.client()
    subject = file_stem = subjects[0]
    if account is not None and asset is not None:
        balance_key = _require_balance_key(session, account, asset)
        subject = balance_key.hex()
        # The state keys of an account's balances all start with the same bytes.
        file_stem = sha256(balance_key).hex()
    collection = "state" if transaction_id is None else "transactions"
    with session.output.busy("waiting for a block that certifies the result"):
        data = client.download(
            f"/v1/{collection}/{path_segment(subject)}/proof", until="latest" if latest else None
        )
    field = "key" if transaction_id is None else "id"
    _require_subject(data, session.view.chain_id, field, subject)
    path = out or Path(f"{file_stem[:FILE_NAME_DIGITS]}.proof")
    create_file(path, data)
    session.output.result({"file": str(path), "bytes": len(data)})


def _require_subject(data: bytes, chain: Digest, field: str, subject: str) -> None:
    """Raise ``IntegrityViolation`` unless a proof's ``id`` or ``key`` is ``subject``, in hex."""
    try:
        *_, header, claim = decode_file(data, chain)
        facts, _, _ = verify_claim(chain, header, claim)
    except ProofRejected as error:
        raise IntegrityViolation(
            f"the node sent an invalid proof, so no file was written: {error}"
        ) from error
    if field not in facts or facts[field].hex() != subject:
        raise IntegrityViolation("the node sent a proof of something else, so no file was written")


def _require_balance_key(session: Session, account: str, asset_id: str) -> bytes:
    """Return the state key of a balance that can exist.

    A mistyped account or asset would give a valid proof that there is no balance.
    """
    address = parse_address(session.resolve_address(account))
    validate_asset_id(asset_id)
    # These requests fail if the account or the asset is unknown.
    session.client().get(f"/v1/accounts/{format_address(address)}")
    response = session.client().get(f"/v1/assets/{path_segment(asset_id)}")
    asset = from_json(Asset, response["asset"])
    if asset.asset_class in REGISTER_CLASSES and not asset.is_title:
        raise UsageError(
            f"{asset_id} is a register, which has no balances; "
            f"name one of its titles, as in {asset_id}{TITLE_SEPARATOR}REFERENCE"
        )
    return Holding.key(address, asset_id)


@audit.command(params=[ASSET_DECIMALS_OPTION], cls=LocalCommand)
@click.argument("file", type=PATH)
@click.option("--genesis", type=PATH, required=True, help="Trusted genesis file.")
@checkpoint_option
def check(session: Session, file: Path, genesis: Path, checkpoints: tuple[str, ...]) -> None:
    r"""Verify a proof file offline.

    Prints the facts that the file proves. If the proof is invalid, names the verification step that
    failed and exits with code 5. If a valid proof shows that the transaction failed or was a
    duplicate, or that the record was absent or no longer in force, the exit code is 1. This covers
    a revoked or expired attestation, an ended licence, a removed title, and a cancelled or expired
    settlement or court order. A transaction that only gave up an idempotency key exits with code 0,
    but has paid nothing. A balance that fell to 0 exits with code 0, and an absent one with code 1.

    A proof shows a record as of one block, and nothing that happened afterwards. If the record was
    in force then, but its deadline has since passed by the local clock, the status is "outdated"
    and the exit code is 1. Ask for a newer proof.

    A proof does not contain the decimals of the assets that it mentions. They come from the genesis
    file, or from --asset-decimals for an asset that was created later.

    \b
    Example:
      mbi audit check payment.proof --genesis genesis.json
    """
    try:
        data = read_file(file, PROOF_BYTES_MAX)
    except TooLarge as error:
        raise UsageError(f"{file}: {error}") from error
    trusted_hashes = parse_checkpoints(checkpoints)
    trusted_genesis = read_genesis_file(genesis)
    try:
        facts = verify_proof(data, trusted_genesis, trusted_hashes)
    except IntegrityViolation as error:
        cause = error.__cause__
        if isinstance(cause, ProofRejected) and cause.code == "light_checkpoint_mismatch":
            raise IntegrityViolation(f"{error}; {CHECKPOINT_ADVICE}") from error
        raise
    contents = _describe_contents(session, trusted_genesis, facts)
    kind = status = None
    if facts.get("record"):
        key, value = bytes.fromhex(facts["key"]), bytes.fromhex(facts["value"])
        kind, status = record_status(key, value, facts["time_ms"])
    if status:
        facts["status"] = status
    session.output.document({"proven": True, **facts})
    # Only a transaction proof has a "code", and only a state proof has "present".
    has_failed = facts.get("code", "ok") != "ok"
    is_absent = facts.get("present") is False
    is_accepted = not has_failed and not is_absent and status in (None, "valid")
    if "present" in facts:
        verdict = state_verdict(facts, kind, status)
        session.output.text(verdict, "bold green" if is_accepted else "bold yellow")
    elif facts["code"] == IdempotencyDuplicate.code:
        verdict = "PROVEN: the transaction is a DUPLICATE of an earlier one, and had no effect"
        if not facts["transaction"]["operations"]:
            verdict += "; its idempotency key was given up earlier"
        session.output.text(verdict, "bold yellow")
    elif has_failed:
        verdict = f"PROVEN: the transaction FAILED with {facts['code']} and had no effect"
        session.output.text(verdict, "bold yellow")
    elif facts.get("is_given_up"):
        verdict = "PROVEN: the idempotency key was given up, and this transaction paid NOTHING"
        session.output.text(verdict, "bold yellow")
    else:
        session.output.text("PROVEN", "bold green")
    shown_elsewhere = (*contents, "proven_accounts", "is_given_up")
    summary = {name: value for name, value in facts.items() if name not in shown_elsewhere}
    if "transaction" in facts:
        proven = facts["proven_accounts"]
        operations = facts["transaction"]["operations"]
        summary["note"] = attribution_note(operations, proven, has_succeeded=not has_failed)
        contents["transaction"] = label_sender(contents["transaction"], proven)
    elif (hold := (facts["record"] or {}).get("hold")) and not hold["is_joint"]:
        named = facts["record"]["agencies"][1]
        summary["note"] = f"{named} is only named to confirm this order, and had not signed it"
    elif facts["key"].startswith(Holding.prefix.hex()):
        summary |= _describe_balance(bytes.fromhex(facts["key"]), is_absent=is_absent)
    summary["time"] = time_text(summary.pop("time_ms"))
    session.output.fields(summary)
    for name, values in contents.items():
        session.output.fields(values, name.capitalize())
    if not is_accepted:
        raise click.exceptions.Exit(ExitCode.FAILED)


def _describe_balance(key: bytes, *, is_absent: bool) -> Json:
    """Say what the proof of a balance leaves out, and spell out the key of an absent balance."""
    parts = key.removeprefix(Holding.prefix)
    if len(parts) <= ADDRESS_BYTES:
        return {"note": "this key is too short to name an account and an asset"}
    # The proof's author can choose any bytes, such as letters that only look like those of a real
    # asset. Real ids are ASCII.
    asset_id = parts[ADDRESS_BYTES:].decode("ascii", errors="backslashreplace")
    note = f"{BALANCE_NOTE}; {TITLE_NOTE}" if TITLE_SEPARATOR in asset_id else BALANCE_NOTE
    if not is_absent:
        return {"note": note}
    account = format_address(Address(parts[:ADDRESS_BYTES]))
    return {"account": account, "asset": quote(asset_id), "note": note}


def _describe_contents(session: Session, genesis: Genesis, facts: Json) -> dict[str, Json]:
    """Describe a proven transaction and its receipt, or a proven record, with decimal amounts."""
    assets = [record for record in genesis.records.values() if isinstance(record, Asset)]
    decimals = {asset.id: asset.decimals for asset in assets}
    structures: dict[str, type[Wire]] = {}  # The facts to describe, and the type of each.
    is_transaction_proof = "id" in facts
    if is_transaction_proof:
        structures = {"transaction": Transaction, "receipt": Receipt}
    if record := facts.get("record"):
        # The first byte of a state key identifies the record type.
        structures["record"] = RECORDS[bytes.fromhex(facts["key"])[0]]
        if structures["record"] is Asset:
            decimals[record["id"]] = record["decimals"]
    view = OfflineView(decimals, session.asset_decimals)
    return {name: describe_fields(view, type_, facts[name]) for name, type_ in structures.items()}


@audit.command()
@_optional_genesis_option
def checkpoints(session: Session, genesis: Path | None) -> None:
    """List a verified checkpoint for each epoch.

    An epoch is a period with one validator set, and its checkpoint is the hash of the block that
    opened it. Save or publish the checkpoints. A verifier with a recent checkpoint cannot be
    deceived by a chain that was forged with the keys of former validators.

    A node can leave out the latest epochs. The heights and the numbers of validators are not
    verified.
    """
    warn_if_stale(session)
    client = session.client()
    trusted_genesis = _load_genesis(client, genesis)
    # A state proof leads from the genesis to the latest header, so it contains every change of the
    # validator set, and verifying it verifies every checkpoint. Any state key would do. The key of
    # the network's parameters is used because that record always exists.
    state_proof = client.download(f"/v1/state/{Parameters.key().hex()}/proof")
    facts = verify_proof(state_proof, trusted_genesis, trusted_hashes={})
    rows = []
    # The node may list more epochs than the proof covers. `zip` drops these unverified epochs.
    for checkpoint, epoch in zip(facts["checkpoints"], client.items("/v1/epochs"), strict=False):
        if checkpoint != f"{epoch['epoch']}:{epoch['hash']}":
            raise IntegrityViolation(
                f"the node's list of epochs contradicts the verified checkpoint {checkpoint}"
            )
        rows.append(
            {
                "epoch": epoch["epoch"],
                "hash": epoch["hash"],
                "checkpoint": checkpoint,
                "height": require_height(epoch),
                "validators": len(epoch["validators"]),
            }
        )
    source = _genesis_source(genesis)
    session.output.document({"chain_id": facts["chain_id"], "genesis": source, "items": rows})
    if genesis is None:
        session.output.note(f"the genesis of chain {facts['chain_id']} was {source}")
    columns = ("checkpoint", "height", "validators")
    session.output.table(columns, ([row[name] for name in columns] for row in rows))


def _genesis_source(path: Path | None) -> str:
    return "downloaded from the node, not verified" if path is None else str(path)


def _load_genesis(client: Client, path: Path | None) -> Genesis:
    """Read the genesis from a file, or download it from the node if no file is given."""
    if path is None:
        return parse_genesis(json.dumps(client.get("/v1/genesis")).encode())
    return read_genesis_file(path)
