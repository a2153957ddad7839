"""Rules about the project's own source text that a linter cannot know, as functions over a file.

Each rule takes a `Source` and yields what it finds wrong, with the line. The rules protect what the
design promises: packages that import downwards only, a pure core without clocks, randomness and
floating point, one door to the database, and files that fit in a head. They read the syntax tree
and run nothing. `test_architecture.py` applies them and proves each with an offending example.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import PurePosixPath

Finding = tuple[int, str]
"""Line number and what is wrong there."""

Rule = Callable[["Source"], Iterator[Finding]]

IMPORTABLE = {
    "ledger": frozenset[str](),
    "consensus": frozenset({"ledger"}),
    "storage": frozenset({"ledger", "consensus"}),
    "p2p": frozenset({"ledger", "consensus"}),
    "node": frozenset({"ledger", "consensus", "storage", "p2p"}),
    "mbi": frozenset({"ledger", "consensus", "storage", "p2p", "node"}),
}
"""What each package may import besides itself. Packages on one layer do not know each other."""

PURE_PACKAGES = frozenset({"ledger", "consensus"})

IMPURE_MODULES = frozenset(
    {"aiohttp", "asyncio", "concurrent", "importlib", "locale", "logging"}
    | {"multiprocessing", "os", "pathlib", "plyvel", "random", "secrets", "select", "selectors"}
    | {"shutil", "signal", "socket", "ssl", "subprocess", "sys", "tempfile", "threading", "time"}
    | {"urllib", "uuid", "uvloop"}
)
"""Clocks, entropy, the operating system and everything that waits: the caller's business."""


FORBIDDEN: list[tuple[str, Collection[str], str]] = [
    ("ledger|consensus", IMPURE_MODULES, "a pure package takes the value as an argument"),
    ("ledger/(?!values.py)|consensus", {"datetime"}, "only time_text needs the calendar"),
    ("ledger/values.py", {".now()", ".today()", ".utcnow()"}, "reads the clock"),
    ("ledger/values.py", {".astimezone()", ".fromtimestamp()", ".timestamp()"}, "local time"),
    ("ledger|consensus", {"open()", "input()", "print()", "__import__()"}, "input or output"),
    ("ledger|consensus", {"float()", "hash()", "id()"}, "differs between processes or machines"),
    ("", {"random"}, "predictable: use secrets"),
    ("", {"marshal", "pickle", "shelve", "eval()", "exec()", "compile()"}, "runs what it reads"),
    ("", {"multiprocessing", "concurrent.futures.ProcessPoolExecutor"}, "no pools: ADR 0030"),
    ("node", {"subprocess"}, "a node is one process: ADR 0030"),
    ("(?!storage/leveldb.py)", {"plyvel"}, "only storage/leveldb.py knows LevelDB"),
]
"""Where (a pattern for the beginning of a path), which imports and calls, and why."""

SECRET_NAME = re.compile(r"(^|_)(mac|hmac|token|secret|password|passphrase|bearer)(_|$)", re.I)


@dataclass(frozen=True)
class Source:
    """One Python file of the project: its path from the root, with slashes, and its text."""

    path: str
    text: str

    @property
    def package(self) -> str:
        return PurePosixPath(self.path).parts[0]

    @property
    def is_pure(self) -> bool:
        return self.package in PURE_PACKAGES

    @property
    def is_product(self) -> bool:
        """Whether the file is shipped, rather than a test."""
        return self.package in IMPORTABLE

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.path)

    @cached_property
    def nodes(self) -> tuple[ast.AST, ...]:
        return tuple(ast.walk(self.tree))

    @cached_property
    def imports(self) -> tuple[tuple[int, str], ...]:
        """Line and full name of every imported module, wherever in the file it is imported."""
        found: list[tuple[int, str]] = []
        for node in self.nodes:
            if isinstance(node, ast.Import):
                found += [(node.lineno, alias.name) for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                found += [(node.lineno, f"{node.module}.{alias.name}") for alias in node.names]
        return tuple(found)


def imports_go_down(source: Source) -> Iterator[Finding]:
    """Packages import only those below them, and never the tests."""
    if not source.is_product:
        return
    for line, name in source.imports:
        target = name.split(".")[0]
        known = target in IMPORTABLE or target == "tests"
        if known and target != source.package and target not in IMPORTABLE[source.package]:
            yield line, f"{source.package} must not import {target}"


def nothing_forbidden_is_used(source: Source) -> Iterator[Finding]:
    """What is shipped imports and calls nothing that `FORBIDDEN` names for its place."""
    calls = [node.func for node in source.nodes if isinstance(node, ast.Call)]
    called = [(name.lineno, f"{name.id}()") for name in calls if isinstance(name, ast.Name)]
    called += [(f.lineno, f".{f.attr}()") for f in calls if isinstance(f, ast.Attribute)]
    for place, names, reason in FORBIDDEN:
        if source.is_product and re.match(place, source.path):
            for line, name in (*source.imports, *called):
                if name in names or name.split(".")[0] in names:
                    yield line, f"{name}: {reason}"


def pure_packages_are_deterministic(source: Source) -> Iterator[Finding]:
    """No floating point, and no order taken from a set."""
    if not source.is_pure:
        return
    for node in source.nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, float | complex):
            yield node.lineno, f"floating point number {node.value!r}"
        elif isinstance(node, ast.BinOp | ast.AugAssign) and isinstance(node.op, ast.Div):
            yield node.lineno, "true division makes a float: use // or divmod"
        elif any(_is_set(iterated) for iterated in _iterated(node)):
            yield getattr(node, "lineno", 1), "the order of a set is not defined: sort it"


def _iterated(node: ast.AST) -> list[ast.expr]:
    """Return what a node goes through in order: generators may be harmless, as in `all(...)`."""
    if isinstance(node, ast.For):
        return [node.iter]
    return [part.iter for part in node.generators] if isinstance(node, ast.ListComp) else []


def _is_set(node: ast.expr) -> bool:
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
        return node.func.id in ("set", "frozenset")
    return isinstance(node, ast.Set | ast.SetComp)


def secrets_compare_in_constant_time(source: Source) -> Iterator[Finding]:
    """A token or message authentication code is compared with `hmac.compare_digest`."""
    if not source.is_product:
        return
    for node in source.nodes:
        if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.Eq | ast.NotEq):
            for operand in (node.left, *node.comparators):
                if _is_secret(operand):
                    yield node.lineno, "compare secrets with hmac.compare_digest"


def _is_secret(node: ast.expr) -> bool:
    if isinstance(node, ast.Call):  # hmac.new(...).digest(), hmac.digest(...)
        return ast.unparse(node.func).startswith("hmac.")
    name = getattr(node, "id", None) or getattr(node, "attr", None) or ""
    return SECRET_NAME.search(name) is not None


RULES: tuple[Rule, ...] = (
    imports_go_down,
    nothing_forbidden_is_used,
    pure_packages_are_deterministic,
    secrets_compare_in_constant_time,
)
