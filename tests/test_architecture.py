"""The production source follows `source_rules`, and each rule detects a violation."""

import re

import pytest

from tests.support.source_rules import PACKAGES, PRIVATE_MODULE, ROOT, RULES, Source

VIOLATIONS = [
    ("ledger/values.py", "moment = datetime.now(UTC)"),
    ("ledger/genesis.py", "data = open('genesis.json').read()"),
    ("ledger/state.py", "fee = 0.5"),
    ("ledger/state.py", "fee = float(amount)"),
    ("ledger/state.py", "share = amount / 2"),
    ("ledger/state.py", "share /= 2"),
    ("consensus/rules.py", "leader = hash(view)"),
    ("consensus/rules.py", "for key in set(keys): vote(key)"),
    ("consensus/rules.py", "order = [k for k in {a, b}]"),
    ("node/home/config.py", "ok = token == expected"),
    ("node/home/config.py", "ok = b'x' != request.api_token"),
    ("node/home/config.py", "limit = eval(text)"),
    ("node/process/run.py", "pool = ProcessPoolExecutor()"),
    ("node/home/directory.py", "is_observer = not key.exists()"),
    ("node/home/members.py", "paths = members.glob('*.toml')"),
    ("mbi/testing.py", "from os.path import isfile"),
    ("p2p/protocol.py", "ok = hmac.digest(k, m, 'sha256') == x"),
    ("mbi/testing.py", "import node.home"),
    ("mbi/testing.py", "folder = resources.files('node')"),
    ("mbi/testing.py", "command = [python, '-m', 'node']"),
    ("mbi/testing.py", "command = 'python -m node'"),
    ("mbi/testing.py", "modules = {'Block': 'ledger.block'}"),
]

ALLOWED = [
    ("ledger/state.py", "half = amount // 2\nfor key in sorted(set(keys)): use(key)"),
    ("node/home/config.py", "ok = hmac.compare_digest(token, expected)"),
    ("node/home/config.py", "missing = token is None"),
    ("node/home/config.py", "print(0.5)"),
    ("node/home/config.py", "log = logging.getLogger('node.http'); key = 'node.pem'"),
]


def violations_in(path: str, text: str) -> list[str]:
    source = Source(path, text)
    return [f"{path}:{line}: {message}" for rule in RULES for line, message in rule(source)]


@pytest.mark.parametrize("package", PACKAGES)
def test_package_follows_the_source_rules(package: str) -> None:
    files = sorted((ROOT / package).rglob("*.py"))
    assert files
    for file in files:
        assert violations_in(file.relative_to(ROOT).as_posix(), file.read_text()) == []


@pytest.mark.parametrize(("path", "text"), VIOLATIONS)
def test_violation_is_detected(path: str, text: str) -> None:
    assert violations_in(path, text)


@pytest.mark.parametrize(("path", "text"), ALLOWED)
def test_allowed_source_is_accepted(path: str, text: str) -> None:
    assert violations_in(path, text) == []


def test_examples_and_guides_use_no_private_package() -> None:
    """Such code would work in the editable installation, but not with the wheel."""
    module = rf"(mbi\.)?{PRIVATE_MODULE}"
    use = re.compile(rf"\bfrom {module} import |(^ *|mbi )import {module}\b|-m {module}\b", re.M)
    guides = ("README.md", "docs/*.md", "docs/operating/*.md")
    patterns = (*guides, "examples/**/*.py", "examples/**/*.md")
    files = {file for pattern in patterns for file in ROOT.glob(pattern)}
    files.remove(ROOT / "docs/changing-the-ledger.md")  # Its example is a part of the node.
    assert [file for file in files if use.search(file.read_text())] == []
