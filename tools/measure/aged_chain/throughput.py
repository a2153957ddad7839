"""Compares the throughput on an aged chain with that on a new chain."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

import psutil
import uvloop

from ledger.crypto import SigningKey
from ledger.values import ADDRESS_BYTES
from mbi.bench.generator import Generator
from mbi.bench.load import Load, Payment, Plan, Stage
from mbi.bench.target import query_target
from mbi.localnet.genesis import DEV_ASSET
from mbi.localnet.network import LocalNetwork
from tools.measure.aged_chain.builder import ADDRESSES_FILE, AgedChain, account_key, open_network
from tools.measure.aged_chain.measurements import Row, running_copy_of

FEW_ACCOUNTS: Final = 1000
"""The number of accounts that pay each other in ``mbi bench run``."""
NEW_CHAIN_PORT: Final = 28100
CONCURRENCY: Final = 4000
BATCH: Final = 250
SIGNED_PER_S: Final = 9000
"""Payments that are signed for each second of a run. A faster run ends early."""
IDLE_CPU_PERCENT: Final = 15
IDLE_WAIT_S_MAX: Final = 60


class DisjointPairs(Plan):
    """A plan in which consecutive payments have neither their payer nor their payee in common."""

    def payments(self, number: int) -> list[Payment]:
        """Return the payment of the transaction with this number."""
        return [(2 * number % self.accounts, (2 * number + 1) % self.accounts)]


def measure_throughput(directory: Path, duration_s: int, rounds: int) -> Iterator[Row]:
    """Run the same closed loop on a new chain and on the aged chain in turn.

    The aged chain gets two kinds of load. In ``old``, a thousand of its accounts pay each other, as
    on the new chain. In ``old_spread``, every payment involves two accounts that are drawn from all
    of them. Their records must then be read from the database, unless the state cache is large
    enough for the whole state.
    """
    stage = Stage(
        duration_s=duration_s,
        transactions=SIGNED_PER_S * duration_s,
        request_size=BATCH,
        concurrency=CONCURRENCY,
    )
    accounts = (directory / ADDRESSES_FILE).stat().st_size // ADDRESS_BYTES
    new_keys = [account_key(number) for number in range(FEW_ACCOUNTS)]
    with TemporaryDirectory() as temporary:
        new_directory = Path(temporary) / "network"
        with closing(AgedChain(open_network(new_directory, port=NEW_CHAIN_PORT))) as chain:
            chain.register_accounts(FEW_ACCOUNTS)
        with running_copy_of(new_directory) as new, running_copy_of(directory) as old:
            rows = []
            for seed in range(rounds):
                numbers = Random(seed).sample(range(accounts), min(accounts, stage.transactions))
                old_keys = [account_key(number) for number in numbers]
                row = {
                    "new": _run(new.network, new_keys, Plan, stage),
                    "old": _run(old.network, old_keys[:FEW_ACCOUNTS], Plan, stage),
                    "old_spread": _run(old.network, old_keys, DisjointPairs, stage),
                }
                rows.append(row)
                yield row
    yield {
        f"median_{name}_ratio": round(median(row[name] / row["new"] for row in rows), 2)
        for name in ("old", "old_spread")
    }


def _run(
    network: LocalNetwork, keys: Sequence[SigningKey], plan_type: type[Plan], stage: Stage
) -> float:
    """Send payments between the accounts of these keys, and return the successes per second."""
    target = query_target([node.http for node in network.nodes], DEV_ASSET)
    plan = plan_type(
        stage=stage,
        duration_s=stage.duration_s,
        batch=BATCH,
        workload="transfer",
        accounts=len(keys),
    )
    load = Load(target, plan, keys)
    for _ in load.sign(stage):
        pass
    _wait_until_idle()
    generator = Generator(target, plan, load, stage)
    first_height = target.client.get("/v1/status")["height"] + 1
    uvloop.run(generator.run(first_height, on_tick=lambda: True))
    recording = generator.recording
    assert not recording.failed, recording.failed
    throughput_per_s: float = recording.statistics(*recording.window_s)["throughput_per_s"]
    return throughput_per_s


def _wait_until_idle() -> None:
    """Wait for the compactions of the previous run, which would slow down the other network."""
    deadline_s = time.monotonic() + IDLE_WAIT_S_MAX
    while psutil.cpu_percent(interval=0.5) > IDLE_CPU_PERCENT and time.monotonic() < deadline_s:
        pass
