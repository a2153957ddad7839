"""Leaders that are asked propose empty blocks (EN4), but only at a limited rate."""

from typing import Final
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from consensus.messages import Certificate, GetProposal
from consensus.ports import WorkChanged
from ledger.instruments.governance import SetParameters
from ledger.transaction import DecodedTransaction
from ledger.validators import VoteKind
from node.core.clock import now_ms
from node.health.readiness import Readiness
from tests.testbed.bed import Bed, network
from tests.testbed.clients import PATIENCE_S, Clients, key_of
from tests.testbed.delays.adversary import FaultyValidator, backoff, pass_outage
from tests.testbed.delays.strategy import Strategy
from tests.testbed.host import Host

pytestmark = pytest.mark.slow

YEAR_S: Final = 365 * 86_400


def views_in(seconds: float, bed: Bed, host: Host) -> int:
    """Let time pass, and return the number of views that ended."""
    view = host.node.replica.view
    bed.wait(seconds)
    return host.node.replica.view - view


def payment_until(clients: Clients, until_ms: int) -> DecodedTransaction:
    operations = clients.payment().transaction.operations
    return clients.sign("account/alice", operations, until_ms=until_ms)


def test_a_faulty_validator_can_demand_about_three_empty_blocks_a_second() -> None:
    """It asks every leader at once, and proposes at once in its own turn."""
    with network() as bed:
        faulty, *honest = bed.in_leader_order()
        replica = faulty.node.replica

        def demand() -> None:
            for host in honest:
                faulty.send(host, [(0, GetProposal(replica.epoch, replica.view))])
            if bed.leader(replica.view) is faulty:
                replica._engine.current.is_beacon_due = True  # noqa: SLF001
                faulty.node.post(WorkChanged(pending=False))

        bed.every(0.02, demand)
        assert 20 < views_in(10, bed, honest[0]) <= 33
        assert not any(bed.ended_views(honest[0]).values())


def test_an_idle_chain_falls_silent_on_slow_links() -> None:
    with patch.object(Readiness, "run"), network() as bed:
        bed.delay_s = lambda *_: 1.5
        host = bed.hosts[0]
        Clients(bed).pay(host)
        bed.wait(30)
        assert views_in(30, bed, host) <= 1  # The beacon.


def test_an_outage_does_not_lengthen_the_wait_for_a_payment_without_finality() -> None:
    """The leader makes one validator vote NULLIFY, so that finality needs its own vote."""
    with patch.object(Readiness, "run"), network() as bed:
        clients = Clients(bed)
        faulty, *honest = bed.in_leader_order()
        habits: Strategy = {}
        validator = FaultyValidator(faulty, [faulty], clients, habits)
        pass_outage("slow_links", bed, clients, honest, habits)
        habits |= {"send": "withhold", "send.proposal": "send"}
        bed.wait(3)  # A pending seal would cause the next block anyway.
        bed.wait(PATIENCE_S, lambda: validator.is_leader)
        nullify = validator._stray_vote(VoteKind.NULLIFY, validator.view)  # noqa: SLF001
        faulty.send(honest[0], [(0, nullify)])
        bed.wait(0.1)
        assert all(backoff([host]) > 4 for host in honest)
        assert 1 < clients.pay(honest[0]) < 2.5


def test_an_observer_cannot_demand_a_block() -> None:
    with network(observers=1) as bed:
        *_, observer = bed.hosts
        leader = bed.leader(1)
        replica = leader.node.replica
        observer.send(leader, [(0, GetProposal(replica.epoch, replica.view))])
        assert views_in(2, bed, leader) == 0


@pytest.mark.parametrize("is_corrected", [False, True])
def test_a_transaction_from_a_wrong_clock_causes_only_a_few_empty_blocks(
    is_corrected: bool,
) -> None:
    """No leader may include it for a year, and its validator keeps it that long."""
    with network() as bed:
        clients = Clients(bed)
        honest, *_, wrong = bed.in_leader_order()
        wrong.hardware.clock_offset_s = YEAR_S
        early = payment_until(clients, now_ms() + 1000 * (YEAR_S + 60))
        assert clients.admit(wrong, early).status == "accepted"
        if is_corrected:
            wrong.hardware.clock_offset_s = 0
        bed.wait(30)
        assert wrong.node.mempool.get_by_id(early.id) is not None
        assert views_in(60, bed, honest) <= 3  # The beacons.
        wrong.hardware.clock_offset_s = 0
        window_ms = wrong.node.state.parameters.validity_window_ms
        lasting = payment_until(clients, now_ms() + window_ms)
        clients.submit(wrong, lasting)
        assert bed.wait(5, lambda: honest.has_executed(lasting.id)) < 1


def test_a_transaction_that_peers_refuse_gets_its_receipt_and_the_chain_becomes_idle() -> None:
    with network() as bed:
        clients = Clients(bed)
        honest, *_, holder = bed.in_leader_order()
        operations = clients.payment().transaction.operations
        refused = clients.sign("account/alice", operations, key=key_of("another key"))
        holder.node.mempool.add(refused, "issuer", now_ms())
        bed.loop.call_soon(holder.node.on_admitted, context=holder.process.context)
        assert bed.wait(5, lambda: honest.has_executed(refused.id)) < 2
        bed.wait(3)
        assert views_in(20, bed, honest) == 0


def test_a_boundary_block_without_finality_is_repeated_about_three_times_a_second() -> None:
    """One validator is down, and another withholds the votes that would end the epoch."""
    with network() as bed:
        clients = Clients(bed)
        honest, _, faulty, absent = bed.hosts
        engine = faulty.node.replica._engine  # noqa: SLF001
        vote_to_finalize = engine._vote_to_finalize  # noqa: SLF001

        def finalize_only_the_change(notarization: Certificate) -> None:
            if not faulty.node.state.validators.changes:
                vote_to_finalize(notarization)

        vars(engine)["_vote_to_finalize"] = finalize_only_the_change
        absent.crash()
        change = SetParameters(replace(honest.node.state.parameters, block_transactions_max=99))
        clients.finalize(honest, clients.change(honest, change))
        bed.wait(1)
        assert 10 < views_in(5, bed, honest) < 20
        assert honest.node.replica.epoch == 0
        absent.boot()
        bed.wait(10, lambda: honest.node.replica.epoch)
        assert honest.node.replica.epoch == 1
