"""Finds the restrictions that an operation would replace, so that omitted options keep them.

``set_asset`` replaces an asset's whole policy, and ``grant_licence`` a licence's scope and sandbox
limits. The current values come from an earlier operation of the same draft, or else from a node.
"""

from collections.abc import Sequence

from ledger.instruments.assets import CreateAsset, SetAsset
from ledger.instruments.organisations import GrantLicence, Licence, Sandbox
from ledger.json_codec import from_json
from ledger.operation import Operation
from ledger.records import FUNGIBLE_CLASSES, AssetClass, AssetPolicy
from mbi.cli.common.base import Session
from mbi.errors import NotReady, UsageError


def current_policy(
    session: Session, earlier: Sequence[Operation], asset: str, omitted_flags: Sequence[str]
) -> AssetPolicy:
    """Return the policy that an asset has after the ``earlier`` operations.

    Raises:
        NotReady: The node's records may be out of date.
        UsageError: There is no node, or it does not know the asset.
    """
    for operation in reversed(earlier):
        if isinstance(operation, CreateAsset | SetAsset) and operation.asset == asset:
            return operation.policy
    remedy = f"also specify {', '.join(omitted_flags)}"
    _reject_unready_node(session, f"policy of {asset}", remedy)
    response = session.view.get(f"/v1/assets/{asset}")
    if response is None:
        raise UsageError(
            f"the current policy of {asset} could not be read from a node; "
            f"check the id and the node, or {remedy}"
        )
    return from_json(AssetPolicy, response["asset"]["policy"])


def current_sandbox(
    session: Session, earlier: Sequence[Operation], holder: str, licence_class: AssetClass
) -> Sandbox | None:
    """Return the limits that a licence has after the ``earlier`` operations, even if it has ended.

    Returns:
        The limits, or None if the holder has a full licence of the class, or none.

    Raises:
        NotReady: The node's records may be out of date.
        UsageError: There is no node.
    """
    if licence_class not in FUNGIBLE_CLASSES:  # Only these classes can have a sandbox.
        return None
    if grant := _earlier_grant(earlier, holder, licence_class):
        return grant.sandbox
    remedy = (
        "state the limits with the --sandbox options, or grant a full licence with --no-sandbox"
    )
    _reject_unready_node(session, f"licence of {holder}", remedy)
    if session.view.status is None:
        raise UsageError(
            f"the current licence of {holder} is unknown, because {session.view.offline_reason}; "
            f"choose another node with --node URL, or {remedy}"
        )
    licence = _stored_licence(session, holder, licence_class)
    return None if licence is None else licence.sandbox


def current_scope(
    session: Session, earlier: Sequence[Operation], holder: str, licence_class: AssetClass
) -> str:
    """Return the scope that a licence has after the ``earlier`` operations, or "" if none is known.

    The ledger does not interpret a scope, so a grant can be built without a node.
    """
    licence: GrantLicence | Licence | None = _earlier_grant(earlier, holder, licence_class)
    if licence is None and session.view.status is not None:
        licence = _stored_licence(session, holder, licence_class)
    return "" if licence is None else licence.scope


def _earlier_grant(
    earlier: Sequence[Operation], holder: str, licence_class: AssetClass
) -> GrantLicence | None:
    wanted = (holder, licence_class)
    for grant in reversed(earlier):
        if isinstance(grant, GrantLicence) and (grant.holder, grant.licence_class) == wanted:
            return grant
    return None


def _stored_licence(session: Session, holder: str, licence_class: AssetClass) -> Licence | None:
    for item in session.client().items("/v1/licences"):
        licence = from_json(Licence, item)
        if (licence.holder, licence.licence_class) == (holder, licence_class):
            return licence
    return None


def _reject_unready_node(session: Session, subject: str, remedy: str) -> None:
    # An outdated record would undo later changes, and /readyz/reads tolerates a minute of them.
    status = session.view.status
    if status is not None and not status["ready"]:
        raise NotReady(
            f"the node is not ready ({status['reason']}), so its {subject} may be out of date; "
            f"ask another node with --node URL, or {remedy}"
        )
