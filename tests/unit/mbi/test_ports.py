"""Temporary networks never choose the same ports, even before their nodes listen."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from mbi.errors import ProcessFailed
from mbi.localnet import ports
from mbi.localnet.network import LOOPBACK, PORT_STEP, plan_nodes
from mbi.localnet.ports import nodes_on_free_ports

ONE_NODE = partial(plan_nodes, 1, 0)


@pytest.fixture
def choices(monkeypatch: pytest.MonkeyPatch) -> Iterator[range]:
    """Leave only three first ports, which no other test can take meanwhile."""
    with nodes_on_free_ports(partial(plan_nodes, 3, 0)) as nodes:
        # A node uses two of its ten ports and claims the third, so the later ones are free.
        first = min(nodes[0].ports) + 5
        three = range(first, first + 3 * PORT_STEP, PORT_STEP)
        monkeypatch.setattr(ports, "FIRST_PORTS", three)
        yield three


def test_each_network_gets_other_ports_until_none_are_left(choices: range) -> None:
    for _ in range(2):  # The claims end with the networks.
        with ExitStack() as networks:
            plans = [networks.enter_context(nodes_on_free_ports(ONE_NODE)) for _ in choices]
            assert sorted(min(node.ports) for (node,) in plans) == list(choices)
            with pytest.raises(ProcessFailed, match="no free ports"):
                networks.enter_context(nodes_on_free_ports(ONE_NODE))


def test_ports_of_other_programs_are_not_chosen(choices: range) -> None:
    with (
        socket.create_server((LOOPBACK, choices[0])),
        socket.create_server((LOOPBACK, choices[1] + 1)),
        nodes_on_free_ports(ONE_NODE) as (node,),
    ):
        assert min(node.ports) == choices[2]
