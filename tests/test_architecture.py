"""The source obeys the rules of the design, and each rule is shown to notice an offence."""

from __future__ import annotations

import textwrap
from pathlib import Path

import pytest

from tests.source_rules import IMPORTABLE, RULES, Rule, Source

ROOT = Path(__file__).parent.parent
FILES = sorted(file for folder in (*IMPORTABLE, "tests") for file in (ROOT / folder).rglob("*.py"))

OFFENCES: list[tuple[str, str]] = [
    ("ledger/state.py", "from consensus.messages import View"),
    ("consensus/engine.py", "import storage.kv"),
    ("storage/kv.py", "from p2p import messages"),
    ("p2p/network.py", "from mbi.client import Client"),
    ("node/runtime.py", "def start():\n    from mbi import client"),
    ("node/runtime.py", "from tests.simulation import World"),
    ("ledger/state.py", "import time"),
    ("ledger/state.py", "import datetime"),
    ("ledger/values.py", "moment = datetime.now(UTC)"),
    ("ledger/state.py", "def read():\n    from os import path"),
    ("consensus/engine.py", "import asyncio.locks as locks"),
    ("consensus/engine.py", "from concurrent.futures import Future"),
    ("ledger/genesis.py", "data = open('genesis.json').read()"),
    ("ledger/state.py", "fee = 0.5"),
    ("ledger/state.py", "fee = float(amount)"),
    ("ledger/state.py", "share = amount / 2"),
    ("ledger/state.py", "share /= 2"),
    ("consensus/rules.py", "leader = hash(view)"),
    ("consensus/rules.py", "for key in set(keys): vote(key)"),
    ("consensus/rules.py", "order = [k for k in {a, b}]"),
    ("mbi/wallet.py", "import random"),
    ("ledger/crypto.py", "from random import randbytes"),
    ("node/api/auth.py", "ok = token == expected"),
    ("node/api/auth.py", "ok = b'x' != request.api_token"),
    ("p2p/frames.py", "ok = hmac.digest(k, m, 'sha256') == x"),
    ("storage/chain.py", "import plyvel"),
    ("node/runtime.py", "from plyvel import DB"),
    ("node/verifier.py", "import multiprocessing"),
    ("mbi/a.py", "from concurrent.futures import ProcessPoolExecutor"),
    ("node/executor.py", "from subprocess import Popen"),
    ("storage/kv.py", "import pickle"),
    ("node/config.py", "limit = eval(text)"),
]
"""Path and text that a rule has to refuse."""

ACCEPTED: list[tuple[str, str]] = [
    ("consensus/engine.py", "from ledger.values import Height\nimport ledger.block"),
    ("mbi/client.py", "import asyncio, os, time\nfrom node.config import NodeConfig"),
    ("storage/leveldb.py", "import plyvel"),
    ("mbi/bench/result.py", "import subprocess"),
    ("ledger/state.py", "half = amount // 2\nfor key in sorted(set(keys)): use(key)"),
    ("node/api/auth.py", "import hmac\nok = hmac.compare_digest(token, expected)"),
    ("node/api/auth.py", "missing = token is None"),
    ("tests/simulation/clock.py", "import random\nprint(0.5)"),
]
"""Path and text that every rule lets pass."""


@pytest.fixture(scope="module")
def findings() -> dict[Rule, list[str]]:
    """What each rule finds wrong; a file is parsed once for all of them, and forgotten."""
    found: dict[Rule, list[str]] = {rule: [] for rule in RULES}
    for file in FILES:
        source = Source(file.relative_to(ROOT).as_posix(), file.read_text())
        for rule, lines in found.items():
            lines += [f"{source.path}:{line}: {message}" for line, message in rule(source)]
    return found


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_source_obeys(rule: Rule, findings: dict[Rule, list[str]]) -> None:
    """Every file of the project obeys the rule."""
    wrong = findings[rule]
    assert not wrong, "\n" + textwrap.dedent(rule.__doc__ or "") + "\n" + "\n".join(wrong)


def broken_by(path: str, text: str) -> set[Rule]:
    return {rule for rule in RULES if any(rule(Source(path, text)))}


def test_every_offence_is_noticed_and_every_rule_notices_one() -> None:
    assert [offence for offence in OFFENCES if not broken_by(*offence)] == []
    assert {rule for offence in OFFENCES for rule in broken_by(*offence)} == set(RULES)


def test_rules_accept_proper_source() -> None:
    assert [proper for proper in ACCEPTED if broken_by(*proper)] == []


def test_all_packages_are_looked_at() -> None:
    assert {file.relative_to(ROOT).parts[0] for file in FILES} == {*IMPORTABLE, "tests"}
