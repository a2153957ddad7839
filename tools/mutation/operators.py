"""Mutation operators. Each takes a syntax node and yields changed copies of it.

Most operators come from mutmut. The others make the typical mistakes of validation code, which
mutmut does not make: a forgotten check, a forgotten call, or ``any`` in the place of ``all``.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import libcst as cst
from mutmut.mutation.mutators import mutation_operators

OPPOSITE_FUNCTIONS: Final = {"all": "any", "any": "all", "min": "max", "max": "min"}


def force_condition(node: Any) -> Iterator[Any]:
    """Make the condition of an ``if`` always true, and always false."""
    yield node.with_changes(test=cst.Name("True"))
    yield node.with_changes(test=cst.Name("False"))


def drop_operand(node: Any) -> Iterator[Any]:
    """Replace ``a and b`` or ``a or b`` with one of its operands."""
    for operand in (node.left, node.right):
        yield operand.with_changes(lpar=[cst.LeftParen()], rpar=[cst.RightParen()])


def drop_element(node: Any) -> Iterator[Any]:
    """Remove one element from a list or set display."""
    if len(node.elements) > 1:
        for index in range(len(node.elements)):
            yield node.with_changes(elements=[*node.elements[:index], *node.elements[index + 1 :]])


def drop_statement(node: Any) -> Iterator[Any]:
    """Remove a call or a ``del`` statement."""
    if isinstance(node, cst.Del) or isinstance(node.value, cst.Call | cst.Await):
        yield cst.Pass()


def call_opposite(node: Any) -> Iterator[Any]:
    """Swap ``all`` with ``any``, and ``min`` with ``max``."""
    if isinstance(node.func, cst.Name) and node.func.value in OPPOSITE_FUNCTIONS:
        yield node.with_changes(func=cst.Name(OPPOSITE_FUNCTIONS[node.func.value]))


OPERATORS: Final[list[tuple[Any, Callable[[Any], Iterator[Any]]]]] = [
    *[
        (node_type, operator)
        for node_type, name, operator in mutation_operators
        if not name.startswith("string.")
    ],
    (cst.If | cst.CompIf, force_condition),
    (cst.BooleanOperation, drop_operand),
    (cst.List | cst.Set, drop_element),
    (cst.Expr | cst.Del, drop_statement),
    (cst.Call, call_opposite),
]
"""Each operator with the type of node that it applies to."""
