"""Checks the decimals that a node claims for an asset with the genesis or a state proof.

An asset's decimals never change, so only an asset that the genesis lacks needs a proof (protocol
section 10). The genesis may come from the same node, because it must hash to the chain id that is
signed. A node that invents another chain gets only a signature that is useless on the real one.

This module is slow to import, and most clients never need it.
"""

from typing import Final

import msgspec

from ledger import genesis as genesis_format
from ledger.errors import GenesisError, LedgerError
from ledger.genesis import Genesis
from ledger.records import Asset
from ledger.values import DECODING_ERRORS, encode
from mbi.check_proof import ProofRejected, check_proof
from mbi.errors import ApiProblem, IntegrityViolation, Unreachable
from mbi.sdk.steps import MSGPACK, Steps
from mbi.sdk.transport.http_requests import HttpRequest
from mbi.sdk.transport.pool import NodePool

SEAL_WAIT_S: Final = 3.0
"""Extra time for the response. A proof needs the block that follows a second after a payment."""


def prove_decimals(
    pool: NodePool, asset: str, claimed: int, chain_id: str, source: str
) -> Steps[None]:
    """Return only if the chain with this id has an asset with the claimed decimals.

    Args:
        pool: The client's nodes.
        asset: The asset id.
        claimed: The node's number.
        chain_id: The id of the chain for which the amount will be signed, in hex.
        source: The option or argument with which the signer could state the number instead.

    Raises:
        Unreachable: No node supplies the proof or the genesis, as on a paused network.
        IntegrityViolation: The genesis or the proof is invalid, or contradicts the claim.
    """
    refusal = f"the node claims that {asset} has {claimed} decimals, but"
    unproved = f"the node has not proved the decimals of {asset}"
    advice = f"get the number from the asset's issuer, and state it with {source}"
    try:
        genesis = yield from _read_genesis(pool, chain_id)
    except (ApiProblem, Unreachable) as error:  # A genesis that is too large will stay so.
        raise Unreachable(f"{unproved} ({error}); {advice}") from error
    except LedgerError as error:
        raise IntegrityViolation(
            f"{refusal} its genesis is invalid ({error}); use another node"
        ) from error
    key = Asset.key(asset)
    record = genesis.records.get(key)
    if isinstance(record, Asset):
        if record.decimals != claimed:
            raise IntegrityViolation(
                f"{refusal} its genesis says {record.decimals}; use another node"
            )
        return
    try:
        proven = yield from _read_proven_decimals(pool, key, genesis, chain_id)
    except (ApiProblem, Unreachable) as error:
        raise Unreachable(f"{unproved} ({error}); try again, or {advice}") from error
    except (ProofRejected, LedgerError, *DECODING_ERRORS) as error:
        raise IntegrityViolation(
            f"{refusal} its proof is invalid ({error}); use another node"
        ) from error
    if proven != claimed:
        finding = "does not show that asset" if proven is None else f"says {proven}"
        raise IntegrityViolation(f"{refusal} its proof {finding}; use another node")


def _read_genesis(pool: NodePool, chain_id: str) -> Steps[Genesis]:
    document = yield from pool.get("/v1/genesis")
    genesis = genesis_format.parse_genesis(msgspec.json.encode(document))
    if genesis_format.chain_id(genesis).hex() != chain_id:
        raise GenesisError(f"it is not that of the chain {chain_id}")
    return genesis


def _read_proven_decimals(
    pool: NodePool, key: bytes, genesis: Genesis, chain_id: str
) -> Steps[int | None]:
    """Return the decimals of the asset with this state key, or None if the proof lacks it."""
    path = f"/v1/state/{key.hex()}/proof"
    proof = yield from pool.send(HttpRequest(path=path, accept=MSGPACK, wait_s=SEAL_WAIT_S))
    # The standalone checker works on plain lists instead of the ledger's types.
    validators = msgspec.msgpack.decode(encode(genesis.validators))
    facts = check_proof(proof, bytes.fromhex(chain_id), validators, checkpoints={})
    if facts.get("key") != key or facts["value"] is None:
        return None
    return msgspec.msgpack.decode(facts["value"], type=Asset).decimals
