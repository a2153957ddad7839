"""Temporary networks for the tests of an application.

With pytest, the fixture ``devnet`` gives each test its own :class:`Devnet`::

    def test_payment(devnet):
        bob = devnet.account("bob").address
        devnet.account("alice").pay(bob, "12.50", "issuer/MYR")

Other test frameworks can use ``with Devnet() as devnet``. This module does not need pytest.
"""

import subprocess
import sys
import tempfile
from contextlib import ExitStack
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final, Self

from ledger.errors import quote_input
from mbi.errors import UsageError
from mbi.localnet.builder import build_network
from mbi.localnet.network import LocalNetwork, plan_nodes
from mbi.localnet.ports import nodes_on_free_ports
from mbi.localnet.processes import (
    TEST_READY_TIMEOUT_S,
    describe_with_log,
    run_nodes,
    state_of,
    stop_child,
    stop_nodes,
)
from mbi.sdk.client import Account, Client, believe_decimals
from mbi.sdk.keys import Key
from mbi.sdk.requests import to_time_ms
from storage.files import list_directory

_NOT_RUNNING: Final = (
    "this network is not running; use it inside `with Devnet() as devnet:`, or use pytest's "
    "fixture `devnet`"
)
_NO_PAUSE: Final = "\n[consensus]\nmin_block_interval_ms = 0\n"
"""Settings for a single validator. A test sends one transaction after another, so each would wait
for the interval between two blocks, whose purpose is to spare the work of several validators."""


class Devnet:
    """A development network of real node processes, which exists during a ``with`` block.

    The accounts ``alice``, ``bob``, ``carol``, ``dave`` and ``company`` each hold one million of
    the asset ``issuer/MYR``. The account ``issuer`` issues that asset and may create others.
    ``gov-1-admin`` acts for a regulator, and ``com-1-admin`` for a bank.

    Args:
        validators: The number of validators. With four, the network survives the loss of one.
    """

    def __init__(self, validators: int = 1) -> None:
        self._validators = validators
        self._cleanup = ExitStack()
        self._network: LocalNetwork | None = None
        self._client: Client | None = None

    @property
    def client(self) -> Client:
        """A client that knows all nodes, and moves to the next one if a node fails.

        It believes the decimals of every asset, because it has started these nodes.
        """
        if self._client is None:
            raise UsageError(_NOT_RUNNING)
        return self._client

    @property
    def network(self) -> LocalNetwork:
        """The folders and nodes, with which :mod:`mbi.localnet.processes` stops or starts one."""
        if self._network is None:
            raise UsageError(_NOT_RUNNING)
        return self._network

    @property
    def urls(self) -> list[str]:
        """The URLs of the nodes."""
        return [node.http for node in self.network.nodes]

    def __enter__(self) -> Self:
        """Start the nodes and wait until they are ready, or raise ``ProcessFailed``."""
        with ExitStack() as cleanup:
            plan = partial(plan_nodes, self._validators, 0)  # No observers.
            nodes = cleanup.enter_context(nodes_on_free_ports(plan))
            directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="mbi-devnet-"))
            self._network = build_network(Path(directory), nodes, seed=None)  # Random keys.
            if len(nodes) == 1:
                with (self.network.nodes[0].home_path / "config.toml").open("a") as settings:
                    settings.write(_NO_PAUSE)
            children = cleanup.enter_context(
                run_nodes(self.network.nodes, TEST_READY_TIMEOUT_S, on_progress=lambda _: None)
            )
            cleanup.callback(self._stop_and_report_crashes, children)
            self._client = cleanup.enter_context(Client(*self.urls, chain_id=self.network.chain_id))
            believe_decimals(self._client)
            self._cleanup = cleanup.pop_all()  # The start succeeded, so clean up only on exit.
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the nodes and delete their files. The end of a crashed node's log goes to stderr."""
        self._client = None
        self._cleanup.close()

    def _stop_and_report_crashes(self, children: dict[str, subprocess.Popen[bytes]]) -> None:
        nodes = self.network.nodes
        crashed = [node for node in nodes if state_of(node) == "crashed"]
        stop_nodes(nodes)
        for node in nodes:
            # `stop_nodes` misses a node that is still exiting. Only the exit code shows its crash.
            child = children[node.name]
            stop_child(child)
            if node in crashed or child.returncode:
                sys.stderr.write(describe_with_log(node, "has crashed") + "\n")

    def key(self, name: str) -> Key:
        """Return the key of one of the network's accounts, or raise :class:`mbi.UsageError`."""
        if self._client is None:  # The files have been deleted.
            raise UsageError(_NOT_RUNNING)
        files = list_directory(self.network.accounts_directory, "*.pem")
        paths = {path.stem: path for path in files}
        if name not in paths:
            raise UsageError(
                f"there is no account {quote_input(name)}; choose from {', '.join(sorted(paths))}"
            )
        return Key.load(paths[name])

    def account(self, name: str) -> Account:
        """Return one of the network's accounts, or raise :class:`mbi.UsageError`."""
        return self.client.account(self.key(name))

    def now(self) -> datetime:
        """Return the network's time."""
        return self.client.now()

    def advance(self, *, days: float = 0, hours: float = 0, seconds: float = 0) -> datetime:
        """Move the clock of all nodes forward, and wait until a final block has the new time.

        Args:
            days: Days to add.
            hours: Hours to add.
            seconds: Seconds to add.

        Returns:
            The new time. The clock keeps running from there.

        Raises:
            UsageError: The total is negative.
            ApiProblem: The new time is after the year 2200.
        """
        step = timedelta(days=days, hours=hours, seconds=seconds)
        if step < timedelta(0):
            raise UsageError(f"the clock can only move forward, got {step.total_seconds():g} s")
        target_ms = to_time_ms(self.now(), name="now") + step // timedelta(milliseconds=1)
        self.client.post("/dev/clock", {"now_ms": target_ms}, repeatable=True)
        return self.now()
