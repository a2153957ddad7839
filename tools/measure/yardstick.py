"""Compares the CPU time per payment of several checkouts, with little noise (Linux only).

    git worktree add ../old main
    python -m tools.measure.yardstick ../old .
    python -m tools.measure.yardstick ../old . --batch 1 --burst 600 --rounds 20
    python -m tools.measure.yardstick ../old . --validators 4 --batch 250 --burst 3000 --rounds 20

Two runs of ``mbi bench run`` can differ by a quarter, because the speed of a machine varies. Here
each checkout runs a real network, and all networks get the same payments at the same moment on the
same core, so such variations affect them alike. Identical code agrees within about 1% with one
validator, and 4% with four. Only the ratios mean something: sharing a core raises the times.

All checkouts run in this Python environment, and must accept this checkout's genesis, configuration
and database.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import re
import statistics
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from functools import cache
from itertools import count, cycle, islice
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final
from uuid import UUID

import click

from ledger.idempotency import idempotency_record
from ledger.instruments.accounts import address_of
from ledger.instruments.assets import Transfer
from ledger.operation import Operation
from ledger.transaction import TRANSACTION_TAG
from ledger.values import Amount, encode
from mbi.bench.http import HttpConnection
from mbi.localnet.genesis import DEV_ASSET
from mbi.localnet.network import LocalNetwork, NodeEntry, load_network
from mbi.localnet.processes import wait_ready
from mbi.sdk.urls import parse_node_url
from node.core.clock import now_ms
from tools.measure import large_chain

ACCOUNTS: Final = 1000
"""The number of accounts on a new chain."""
CONNECTIONS_PER_NODE: Final = 16
PORTS_PER_NETWORK: Final = 50
WARM_UP_ROUNDS: Final = 2
VALIDITY_MS: Final = 120_000
IDLE_S: Final = 0.06
"""A network is idle if it does no work for this long, which exceeds the time between two blocks."""
IDLE_CPU_S: Final = 0.003
"""The CPU time that an idle network may use during ``IDLE_S``, for example for heartbeats."""
STANDARD_ERRORS: Final = 2.1
"""Half the width of a 95% confidence interval, from Student's t distribution for 20 rounds."""

Post = tuple[str, bytes, str]
"""The path, body and media type of a request."""


class Candidate:
    """The running network of one checkout, and the CPU seconds that it has used in each round."""

    def __init__(self, checkout: Path, network: LocalNetwork, stack: ExitStack) -> None:
        self.checkout = checkout
        self.nodes = network.nodes
        self.pids = [
            stack.enter_context(large_chain.running(node, checkout)).pid for node in self.nodes
        ]
        self.costs_s: list[float] = []

    async def run_round(self, posts: Sequence[Post]) -> None:
        """Send the requests, wait until all payments are executed, and record the CPU time."""
        unsent = iter(posts)

        async def send(node: NodeEntry) -> None:
            with closing(HttpConnection(parse_node_url(node.http))) as connection:
                for post in unsent:
                    response = await connection.request(*post)
                    if response.status >= 300 or b"rejected" in response.body:
                        raise click.ClickException(f"use a smaller --burst: {response!r:.300}")

        before_s, _ = self._activity()
        await asyncio.gather(*map(send, [*self.nodes] * CONNECTIONS_PER_NODE))
        while True:
            after_s = await self._wait_until_idle()
            mempools = [json.loads(await _get(node, "/v1/mempool")) for node in self.nodes]
            if not any(mempool["transactions"] for mempool in mempools):
                break
        self.costs_s.append(after_s - before_s)

    async def require_executed(self, payments: int) -> None:
        """Fail unless every node has executed this many payments successfully."""
        for node in self.nodes:
            metrics = await _get(node, "/metrics")
            match = re.search(r'transactions_total\{\w+="ok"\} (\S+)', metrics)
            if match is None or float(match[1]) != payments:
                raise click.ClickException(f"{self.checkout}: {node.name} has lost payments")

    async def _wait_until_idle(self) -> float:
        """Wait until the nodes have nothing to do, and return their CPU seconds so far."""
        earlier_s, _ = self._activity()
        while True:
            await asyncio.sleep(IDLE_S)
            used_s, is_running = self._activity()
            if not is_running and used_s - earlier_s < IDLE_CPU_S:
                return used_s
            earlier_s = used_s

    def _activity(self) -> tuple[float, bool]:
        """Return the nodes' CPU seconds, and whether a thread is running or waits for the disk.

        LevelDB's compaction, which has a lower priority than the other threads, is not counted. It
        comes in rare bursts, which would dominate the noise. See ``proc(5)`` for the fields.
        """
        used_s, is_running = 0.0, False
        for pid in self.pids:
            for thread in Path(f"/proc/{pid}/task").iterdir():
                fields = (thread / "stat").read_text().rpartition(")")[2].split()
                state, nice = fields[0], int(fields[16])
                is_running |= state in "RD"
                if nice <= os.nice(0):
                    used_s += int((thread / "schedstat").read_text().split()[0]) / 1e9
        return used_s, is_running


async def _get(node: NodeEntry, path: str) -> str:
    with closing(HttpConnection(parse_node_url(node.http))) as connection:
        return (await connection.request(path)).body.decode()


def signed_payments(network: LocalNetwork, *, is_keyed: bool) -> Iterator[bytes]:
    """Yield payments that use every account of a chain once before they use any again."""
    chain_id = bytes.fromhex(network.chain_id)
    accounts = int((network.directory / large_chain.ACCOUNTS_FILE).read_text())
    random = Random(0)
    keys = map(cache(large_chain.account_key), cycle(random.sample(range(accounts), accounts)))
    for nonce in count():
        payer, payee = next(keys), next(keys)
        operations: list[Operation] = [
            Transfer(None, address_of(payee.public_key), DEV_ASSET, Amount(1))
        ]
        if is_keyed:
            idempotency_key = str(UUID(bytes=random.randbytes(16)))
            operations.insert(0, idempotency_record(idempotency_key, operations, ""))
        # `sign_transaction` would also validate the payer's key, which takes longer than signing.
        sender = address_of(payer.public_key)
        body = (1, sender, nonce, now_ms() + VALIDITY_MS, operations, "", [payer.public_key])
        yield encode((*body, [payer.sign(TRANSACTION_TAG + chain_id + encode(body))]))


def _posts(wires: Sequence[bytes], batch: int) -> list[Post]:
    if batch == 1:
        bodies = [json.dumps({"tx": wire.hex()}).encode() for wire in wires]
        return [("/v1/transactions", body, "application/json") for body in bodies]
    bodies = [encode(wires[start : start + batch]) for start in range(0, len(wires), batch)]
    return [("/v1/transactions/batch", body, "application/msgpack") for body in bodies]


async def _run_rounds(
    candidates: list[Candidate], payments: Iterator[bytes], rounds: int, burst: int, batch: int
) -> None:
    random = Random(0)
    for _ in range(rounds):
        posts = _posts(list(islice(payments, burst)), batch)
        # The network that starts first finds the core less busy, so the order changes.
        shuffled = random.sample(candidates, len(candidates))
        await asyncio.gather(*(candidate.run_round(posts) for candidate in shuffled))
    for candidate in candidates:
        await candidate.require_executed(rounds * burst)


def _report(candidate: Candidate, baseline: Candidate, burst: int) -> str:
    """Describe a candidate's cost, and its ratio to the baseline with a 95% confidence interval."""
    costs_s = candidate.costs_s[WARM_UP_ROUNDS:]
    baseline_s = baseline.costs_s[WARM_UP_ROUNDS:]
    ratio = sum(costs_s) / sum(baseline_s)
    residuals_s = [own - ratio * other for own, other in zip(costs_s, baseline_s, strict=True)]
    error = statistics.stdev(residuals_s) / math.sqrt(len(costs_s)) / statistics.fmean(baseline_s)
    payment_us = statistics.fmean(costs_s) / burst / len(candidate.nodes) * 1e6
    memory_mib = statistics.fmean(map(large_chain.memory_mib, candidate.pids))
    return (
        f"{candidate.checkout}: ratio {ratio:.3f} ± {STANDARD_ERRORS * error:.3f}, "
        f"{payment_us:.1f} µs per payment and node, {memory_mib:.0f} MiB per node"
    )


@click.command(context_settings={"show_default": True})
@click.argument("checkouts", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.option("--rounds", default=40, type=click.IntRange(min=2))
@click.option("--burst", default=1000, help="Payments in a round.")
@click.option("--batch", default=1000, help="Payments in a request. 1 posts each as JSON.")
@click.option("--keyed", is_flag=True, help="Give each payment an idempotency key.")
@click.option("--validators", default=1, help="Size of a new network.")
@click.option("--chain", type=Path, help="Use a chain from tools.measure.large_chain.")
@click.option("--core", type=int, help="The core to run on. The default is the last.")
@click.option("--port", default=21000, help="The first port.")
def main(
    *,
    checkouts: tuple[Path, ...],
    rounds: int,
    burst: int,
    batch: int,
    keyed: bool,
    validators: int,
    chain: Path | None,
    core: int | None,
    port: int,
) -> None:
    """Print each checkout's CPU time per payment, relative to that of the first."""
    for checkout in checkouts:
        if not (checkout / "node" / "__main__.py").exists():
            # Python would silently run the installed node instead.
            raise click.UsageError(f"{checkout} is not a checkout of this project")
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0)) if core is None else core})
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(TemporaryDirectory()))
        if chain is None:
            original = large_chain.build_chain(scratch / "original", validators, ACCOUNTS, keys=0)
        else:
            original = load_network(chain)
        candidates = []
        for index, checkout in enumerate(checkouts):
            first_port = port + index * PORTS_PER_NETWORK
            network = large_chain.copy_chain(original, scratch / str(index), first_port)
            candidates.append(Candidate(checkout, network, stack))
        for candidate in candidates:
            wait_ready(candidate.nodes, large_chain.START_TIMEOUT_S)
        payments = signed_payments(original, is_keyed=keyed)
        asyncio.run(_run_rounds(candidates, payments, WARM_UP_ROUNDS + rounds, burst, batch))
        for candidate in candidates:
            click.echo(_report(candidate, candidates[0], burst))


if __name__ == "__main__":
    main()
