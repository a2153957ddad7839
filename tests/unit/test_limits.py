"""The relations between limits whose violation would stall a network or strand a node."""

from collections.abc import Iterator

import pytest

from consensus import blocks, catchup, engine
from consensus.messages import PAYLOAD_BYTES_MAX, SKIPS_MAX
from consensus.ports import Timing
from consensus.rules import EXECUTION_LAG_MAX, time_gap_ms
from ledger.block import BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX, PARENT_CERTIFICATE_BYTES_MAX
from ledger.records import VALIDITY_WINDOW_MS_MAX
from ledger.validators import VALIDATORS_MAX
from ledger.values import DIGEST_BYTES, TIME_MS_MAX
from ledger.weight import TRANSACTION_WEIGHT_MAX
from node.admission.queue import QUEUE_WEIGHT_MAX
from node.blocks import pool
from node.blocks.validation import CLOCK_WAIT_MS_MAX
from node.core.epochs import SET_BYTES_MAX
from node.core.mempool import SENDER_WEIGHT_MAX
from node.home.config import DEV_RETENTION_S_MIN
from node.http.routes.snapshot import READ_BYTES_PER_S_MIN
from node.sync import fetches
from node.sync.requests import QUEUED_REQUESTS_MAX
from node.sync.server import PAGE_BYTES_MAX
from p2p import messages
from p2p.messages import BLOCK_WIRE_BYTES_MAX
from p2p.protocol import FRAME_BYTES_MAX, QUEUE_LIMITS, Limits
from tests.simulation import limits

SLOW_LINK_BYTES_PER_S = 1_900_000 // 8
"""A link of 2 Mbit/s, of which packet headers take a twentieth."""
LARGEST_BLOCK_MS = 1000 * BLOCK_WIRE_BYTES_MAX // SLOW_LINK_BYTES_PER_S
FIELDS_BYTES = 512
"""An upper bound for a header, and for the small fields of a certificate or a message."""
CERTIFICATE_BYTES = 64 * VALIDATORS_MAX + FIELDS_BYTES


@pytest.fixture(params=["production", "simulator"])
def block_bytes_max(request: pytest.FixtureRequest) -> Iterator[int]:
    """Run a test with the real and with the small limits, and yield the size of a full block."""
    if request.param == "production":
        yield BLOCK_BYTES_MAX
        return
    with limits.small_limits():
        yield limits.BLOCK_BYTES


@pytest.mark.usefixtures("block_bytes_max")
def test_a_segment_fits_the_tree_which_fits_the_pool() -> None:
    assert messages.CHAIN_BLOCKS_MAX <= blocks.UNREQUESTED_HEIGHTS_MAX <= engine.BLOCKS_MAX
    assert engine.BLOCKS_MAX + fetches.BACKLOG_BLOCKS_MAX <= pool.BLOCKS_MAX
    assert catchup.FETCH_BY_HASH_MAX <= catchup.EXPECTED_BLOCKS_MAX


@pytest.mark.usefixtures("block_bytes_max")
def test_no_clock_lets_a_run_of_unfinalized_blocks_outgrow_a_segment() -> None:
    """The run must also fit on top of the fetched blocks that wait for execution."""
    assert time_gap_ms(blocks.UNREQUESTED_HEIGHTS_MAX - fetches.BACKLOG_BLOCKS_MAX) > TIME_MS_MAX


@pytest.mark.usefixtures("block_bytes_max")
def test_the_time_gap_delays_no_block_with_transactions() -> None:
    assert time_gap_ms(EXECUTION_LAG_MAX) < Timing().min_block_interval_ms


def test_the_longest_honest_segment_is_not_discarded(block_bytes_max: int) -> None:
    """A node that fetched blocks by hash also serves them without certificates.

    A restart in the middle of such a run can join it to the next one.
    """
    full_blocks = max(EXECUTION_LAG_MAX, catchup.FETCH_BY_HASH_MAX)
    assert 2 * full_blocks * block_bytes_max <= blocks.SEGMENT_BYTES_MAX


def test_the_largest_messages_fit_a_frame_and_a_queue() -> None:
    body_bytes = max(BLOCK_BYTES_MAX + 5 * BLOCK_TRANSACTIONS_MAX, SET_BYTES_MAX)
    assert CERTIFICATE_BYTES <= PARENT_CERTIFICATE_BYTES_MAX
    assert FIELDS_BYTES + PARENT_CERTIFICATE_BYTES_MAX + body_bytes <= BLOCK_WIRE_BYTES_MAX
    assert max(DIGEST_BYTES * BLOCK_TRANSACTIONS_MAX, SET_BYTES_MAX) <= PAYLOAD_BYTES_MAX
    page_bytes = max(BLOCK_WIRE_BYTES_MAX, PAGE_BYTES_MAX) + CERTIFICATE_BYTES
    proposal_bytes = PAYLOAD_BYTES_MAX + (SKIPS_MAX + 2) * CERTIFICATE_BYTES
    assert FIELDS_BYTES + max(page_bytes, proposal_bytes) <= FRAME_BYTES_MAX
    assert min(limit.bytes_max for limit in QUEUE_LIMITS.values()) >= FRAME_BYTES_MAX
    assert Limits().bytes_burst >= FRAME_BYTES_MAX
    assert Limits().requests_max <= QUEUED_REQUESTS_MAX


def test_requests_by_hash_leave_room_for_other_requests_to_a_peer() -> None:
    by_hash_count = catchup.BLOCK_REQUESTS_MAX + catchup.FETCH_BY_HASH_MAX
    assert by_hash_count < Limits().requests_max
    assert by_hash_count <= catchup.EXPECTED_BLOCKS_MAX


def test_the_largest_blocks_meet_their_deadlines_at_2_mbit_per_second() -> None:
    shared_ms = fetches.SEGMENT_PLACES_MIN * LARGEST_BLOCK_MS
    assert LARGEST_BLOCK_MS < fetches.SEGMENT_STAGGER_MS
    assert shared_ms < fetches.REQUEST_TIMEOUT_MS
    assert shared_ms < 1000 * Limits().write_stall_s
    assert EXECUTION_LAG_MAX * shared_ms < fetches.SEGMENT_TIMEOUT_MS
    assert READ_BYTES_PER_S_MIN < SLOW_LINK_BYTES_PER_S


def test_the_last_place_has_time_for_eight_of_them_at_10_mbit_per_second() -> None:
    assert EXECUTION_LAG_MAX * LARGEST_BLOCK_MS / 5 < fetches.LAST_PLACE_TIMEOUT_MS


def test_the_heaviest_transaction_can_be_admitted() -> None:
    assert min(QUEUE_WEIGHT_MAX, SENDER_WEIGHT_MAX) >= TRANSACTION_WEIGHT_MAX


def test_a_node_keeps_the_blocks_in_which_it_looks_for_repeated_transactions() -> None:
    assert VALIDITY_WINDOW_MS_MAX < 1000 * DEV_RETENTION_S_MIN


def test_some_retry_finds_an_early_block_within_the_wait_for_the_clock() -> None:
    assert Timing().retry_ms < CLOCK_WAIT_MS_MAX
