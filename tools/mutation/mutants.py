"""Generate the mutants of a module, and activate a mutant in the running process.

A mutant is a copy of one function or method with one small change. It is activated by replacing
the code object of the live function, so it works for methods of msgspec structs, for properties
and for decorated functions, and no file is ever modified.
"""

import ast
import hashlib
import inspect
import re
import warnings
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import libcst as cst
import libcst.matchers as match
from libcst.metadata import MetadataWrapper, PositionProvider

from tools.mutation.operators import OPERATORS

TOKEN: Final = re.compile(r"\s*(?:[\w.]+|[-+*/|&<>=!]+|\S)")
CONTEXT_TOKENS: Final = 4
"""Unchanged tokens that the description of a mutant shows on each side of the change."""

NOT_MUTATED: Final = (
    match.Annotation()
    | match.Decorator()
    | match.Raise()
    | match.FormattedString()
    | match.Expr(match.Call(match.Attribute(match.Name("log"))))
    | match.WithItem(match.Call(match.Attribute(attr=match.Name("measure"))))
)
"""Types, decorators, the texts of errors and log lines, and CPU time accounting."""


@dataclass(frozen=True)
class Mutant:
    """A function with one change."""

    path: str
    """The module's file, relative to the repository."""
    function: str
    """The qualified name of the function, such as ``Transfer.apply``."""
    lines: range
    """The lines of the statement that was changed."""
    source: str
    """The changed function, without its decorators."""
    name: str
    """The function and the change. It is unique in the module and survives reformatting."""

    @property
    def fingerprint(self) -> str:
        """A hash that changes whenever the function is edited."""
        return hashlib.sha256(f"{self.path} {self.function} {self.source}".encode()).hexdigest()

    def activate(self) -> None:
        """Replace the original function for the rest of this process."""
        module = import_module(self.path.removesuffix(".py").replace("/", "."))
        original: Any = module
        for name in self.function.split("."):
            original = inspect.getattr_static(original, name)
        if isinstance(original, property):
            original = original.fget
        original = inspect.unwrap(original)
        defined: dict[str, Any] = {}
        code = compile(self.source, self.path, "exec")
        exec(code, vars(module), defined)
        (mutated,) = defined.values()
        # Python warns if a mutant has removed the only `yield` of a generator.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            original.__code__ = mutated.__code__
        original.__defaults__ = mutated.__defaults__
        original.__kwdefaults__ = mutated.__kwdefaults__


def generate(path: str, patterns: list[str]) -> Iterator[Mutant]:
    """Yield the mutants of the functions in a file whose qualified names match a glob pattern."""
    wrapper = MetadataWrapper(cst.parse_module(Path(path).read_text()))
    positions = wrapper.resolve(PositionProvider)
    functions = dict(_functions(wrapper.module.body))
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in functions):
            raise ValueError(f"No function in {path} matches {pattern!r}. Update targets.toml.")
    for name, function in functions.items():
        if not any(fnmatchcase(name, pattern) for pattern in patterns):
            continue
        original = _normalized(function)
        sources = {original}
        changes: Counter[str] = Counter()
        for statement, node, replacement in _replacements(function, function):
            source = _normalized(function.deep_replace(node, replacement))
            if source in sources:
                continue
            sources.add(source)
            change = _describe(original, source)
            changes[change] += 1
            suffix = f" #{changes[change]}" if changes[change] > 1 else ""
            span = positions[statement]
            yield Mutant(
                path=path,
                function=name,
                lines=range(span.start.line, span.end.line + 1),
                source=source,
                name=f"{name}: {change}{suffix}",
            )


def _functions(body: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for node in body:
        if isinstance(node, cst.FunctionDef):
            yield prefix + node.name.value, node
        elif isinstance(node, cst.ClassDef):
            yield from _functions(node.body.body, f"{prefix}{node.name.value}.")


def _replacements(node: Any, statement: Any) -> Iterator[tuple[Any, Any, Any]]:
    """Yield (enclosing statement, node, replacement) for a node and all its descendants."""
    if match.matches(node, NOT_MUTATED):
        return
    if isinstance(node, cst.BaseStatement):
        statement = node
    for node_type, operator in OPERATORS:
        if isinstance(node, node_type):
            for replacement in operator(node):
                yield statement, node, replacement
    for child in node.children:
        yield from _replacements(child, statement)


def _normalized(function: Any) -> str:
    """Return the source of a function without decorators, docstring, comments or line wrapping."""
    definition: Any = ast.parse(cst.Module([function]).code).body[0]
    definition.decorator_list = []
    if ast.get_docstring(definition) and len(definition.body) > 1:
        del definition.body[0]
    return ast.unparse(definition)


def _describe(original: str, mutated: str) -> str:
    """Return the difference between two sources with some context: ``if a {< => <=} b:``."""
    _, old_lines, new_lines, _ = _difference(original.splitlines(), mutated.splitlines())
    old_tokens = TOKEN.findall(" ".join(map(str.strip, old_lines)))
    new_tokens = TOKEN.findall(" ".join(map(str.strip, new_lines)))
    before, old, new, after = _difference(old_tokens, new_tokens)
    change = f"{{{''.join(old).strip()} => {''.join(new).strip()}}}"
    parts = ["".join(before[-CONTEXT_TOKENS:]), change, "".join(after[:CONTEXT_TOKENS])]
    return " ".join(part.strip() for part in parts if part)


def _difference(old: list[str], new: list[str]) -> tuple[list[str], ...]:
    """Return the common prefix, the differing part of each list, and the common suffix."""
    start = _common_prefix_length(old, new)
    suffix_length = _common_prefix_length(old[start:][::-1], new[start:][::-1])
    old_end = len(old) - suffix_length
    new_end = len(new) - suffix_length
    return old[:start], old[start:old_end], new[start:new_end], old[old_end:]


def _common_prefix_length(first: list[str], second: list[str]) -> int:
    for index, (one, other) in enumerate(zip(first, second, strict=False)):
        if one != other:
            return index
    return min(len(first), len(second))
