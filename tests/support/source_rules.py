"""Rules for the production source that neither ruff nor import-linter can express.

They keep the ledger and consensus deterministic, and keep secrets safe from timing attacks. Each
rule inspects the syntax tree of one file and yields its violations. `test_architecture.py` applies
the rules to the project. The rules about imports are in `pyproject.toml`.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import PurePosixPath

Violation = tuple[int, str]
"""A line number and a description of the problem."""

Rule = Callable[["Source"], Iterator[Violation]]

PACKAGES = ("ledger", "consensus", "storage", "p2p", "node", "mbi")
DETERMINISTIC_PACKAGES = ("ledger", "consensus")

CALLS_FORBIDDEN_EVERYWHERE = {
    **dict.fromkeys(("eval()", "exec()", "compile()"), "executes its input"),
    "ProcessPoolExecutor()": "starts processes (see ADR 0030)",
}
"""The reason for each forbidden call."""

CALLS_FORBIDDEN_IN_DETERMINISTIC_CODE = {
    **dict.fromkeys((".now()", ".today()", ".utcnow()"), "reads the clock"),
    **dict.fromkeys((".astimezone()", ".fromtimestamp()", ".timestamp()"), "uses the time zone"),
    **dict.fromkeys(("open()", "input()", "print()", "__import__()"), "performs I/O"),
    **dict.fromkeys(("float()", "hash()", "id()"), "differs between processes or machines"),
}
"""The reason for each forbidden call. A name that starts with a dot is a method."""

SECRET_NAME = re.compile(r"(^|_)(mac|hmac|token|secret|password|passphrase|bearer)(_|$)", re.I)


@dataclass(frozen=True)
class Source:
    """A Python file: its POSIX path relative to the project root, and its text."""

    path: str
    text: str

    @property
    def is_deterministic(self) -> bool:
        return PurePosixPath(self.path).parts[0] in DETERMINISTIC_PACKAGES

    @cached_property
    def nodes(self) -> tuple[ast.AST, ...]:
        return tuple(ast.walk(ast.parse(self.text, self.path)))


def no_forbidden_calls(source: Source) -> Iterator[Violation]:
    """The file calls no function that is forbidden in its package."""
    forbidden = dict(CALLS_FORBIDDEN_EVERYWHERE)
    if source.is_deterministic:
        forbidden |= CALLS_FORBIDDEN_IN_DETERMINISTIC_CODE
    for node in source.nodes:
        match node:
            case ast.Call(ast.Name(function)):
                call = f"{function}()"
            case ast.Call(ast.Attribute(attr=method)):
                call = f".{method}()"
            case _:
                continue
        if call in forbidden:
            yield node.lineno, f"{call} {forbidden[call]}"


def no_floats_or_set_order(source: Source) -> Iterator[Violation]:
    """Deterministic code uses no floating-point numbers and does not iterate over a set."""
    if not source.is_deterministic:
        return
    for node in source.nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, float | complex):
            yield node.lineno, f"floating-point number {node.value!r}"
        elif isinstance(node, ast.BinOp | ast.AugAssign) and isinstance(node.op, ast.Div):
            yield node.lineno, "true division returns a float; use // or divmod"
        for iterable in _ordered_iterables(node):
            if _is_set(iterable):
                yield iterable.lineno, "the order of a set is undefined; sort it"


def _ordered_iterables(node: ast.AST) -> list[ast.expr]:
    """Return the iterables of a loop or list comprehension.

    Generator expressions are ignored, because their order often does not matter, as in `all(...)`.
    """
    if isinstance(node, ast.For):
        return [node.iter]
    if isinstance(node, ast.ListComp):
        return [generator.iter for generator in node.generators]
    return []


def _is_set(node: ast.expr) -> bool:
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
        return node.func.id in ("set", "frozenset")
    return isinstance(node, ast.Set | ast.SetComp)


def secrets_are_compared_in_constant_time(source: Source) -> Iterator[Violation]:
    """A token or message authentication code is compared with `hmac.compare_digest`."""
    for node in source.nodes:
        if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.Eq | ast.NotEq):
            for operand in (node.left, *node.comparators):
                if _is_secret(operand):
                    yield node.lineno, "compare secrets with hmac.compare_digest"


def _is_secret(node: ast.expr) -> bool:
    match node:
        case ast.Call(function):
            return ast.unparse(function).startswith("hmac.")
        case ast.Name(name) | ast.Attribute(attr=name):
            return SECRET_NAME.search(name) is not None
    return False


RULES: tuple[Rule, ...] = (
    no_forbidden_calls,
    no_floats_or_set_order,
    secrets_are_compared_in_constant_time,
)
