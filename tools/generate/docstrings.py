"""Extracts the descriptions that the API publishes from the docstrings in the source code."""

import ast
import inspect
import re
import sys
from collections.abc import Callable, Mapping
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple


class RouteDocumentation(NamedTuple):
    """The parts of a route function's docstring."""

    summary: str
    """The first paragraph."""
    description: str
    """The paragraphs between the summary and the ``Args:`` section. It may be empty."""
    arguments: Mapping[str, str]
    """The entries of the ``Args:`` section, by argument name."""


def route_documentation(function: Callable[..., Any]) -> RouteDocumentation:
    """Split the docstring of a route function. If it has an ``Args:`` section, that comes last."""
    text, _, arguments_section = (inspect.getdoc(function) or "").partition("\n\nArgs:\n")
    summary, *paragraphs = map(_unwrap, text.split("\n\n"))
    # An entry is "name: text", indented by four spaces. Its continuation lines are indented more.
    entries = re.findall(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", arguments_section, re.MULTILINE)
    return RouteDocumentation(
        summary=summary,
        description="\n\n".join(paragraphs),
        arguments={name: _unwrap(entry) for name, entry in entries},
    )


def class_description(cls: type) -> str:
    """Return the first paragraph of a class docstring. Later paragraphs are for maintainers."""
    first_paragraph, _, _ = (inspect.getdoc(cls) or cls.__name__).partition("\n\n")
    return _unwrap(first_paragraph)


def field_description(cls: type, field: str) -> str:
    """Return the docstring below a field, which may be inherited, or "" if the field has none."""
    owner = next(base for base in cls.__mro__ if field in inspect.get_annotations(base))
    return _field_docstrings(owner.__module__).get((owner.__name__, field), "")


@cache
def _field_docstrings(module: str) -> Mapping[tuple[str, str], str]:
    """Return the field docstrings of a module, by class name and field name.

    Python discards these strings at run time, so the source has to be parsed.
    """
    docstrings = {}
    for definition in ast.parse(inspect.getsource(sys.modules[module])).body:
        if not isinstance(definition, ast.ClassDef):
            continue
        for statements in pairwise(definition.body):
            # A field docstring is a string literal that directly follows `name: type`.
            match statements:
                case ast.AnnAssign(ast.Name(field)), ast.Expr(ast.Constant(str(text))):
                    docstrings[definition.name, field] = _unwrap(text)
    return docstrings


def _unwrap(text: str) -> str:
    return " ".join(text.split())
