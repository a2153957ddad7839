"""Rules for the production source that neither ruff nor import-linter can express.

They keep the ledger and consensus deterministic, keep secrets safe from timing attacks, keep an
inaccessible file from passing for an absent one, and let the build move packages. Each rule
inspects the syntax tree of one file and yields its violations.
`test_architecture.py` applies the rules to the project. The import layers are in `pyproject.toml`.
"""

import ast
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from pathlib import Path, PurePosixPath

Violation = tuple[int, str]
"""A line number and a description of the problem."""

Rule = Callable[["Source"], Iterator[Violation]]

ROOT = Path(__file__).parents[2]
PRIVATE_PACKAGES = ("ledger", "consensus", "storage", "p2p", "node")
"""The packages that the build moves into `mbi` (ADR 0050)."""
PRIVATE_MODULE = rf"({'|'.join(PRIVATE_PACKAGES)})(\.\w+)*"
PACKAGES = (*PRIVATE_PACKAGES, "mbi")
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

CHECKS_THAT_HIDE_ERRORS = (
    *("exists", "is_file", "is_dir", "is_symlink", "is_mount", "glob", "rglob"),
    *("lexists", "isfile", "isdir", "islink", "ismount", "iglob"),
)
"""The functions of the standard library that report a file as absent if access is denied."""

HARMLESS_CHECKS = {
    ("mbi/bench/comparison.py", "glob"): "the directory's result.json reports the error",
    ("mbi/cli/__init__.py", "lexists"): "an error message then hides more of the path",
    ("mbi/localnet/builder.py", "is_mount"): "is_link has checked the path",
    ("mbi/localnet/builder.py", "rglob"): "a new volume may have a closed lost+found",
    ("node/errors.py", "lexists"): "an error message then hides more of the path",
    ("node/home/files.py", "exists"): "the write then fails, or creates a link's missing target",
    ("storage/signer.py", "is_mount"): "the directory has just been listed",
}
"""The files that may call such a function, and why a hidden error does no harm there."""

MODULE_LOADERS = ("files", "find_spec", "import_module", "run_module", "__import__")
"""The functions whose first argument is the name of a module."""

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


def denied_access_is_not_absence(source: Source) -> Iterator[Violation]:
    """Paths are checked with `storage.files`, which raises an error if access is denied."""
    for node in source.nodes:
        match node:
            case ast.Attribute(attr=name):
                names = [name]
            case ast.ImportFrom("os.path" | "glob", aliases):
                names = [alias.name for alias in aliases]
            case _:
                continue
        for name in names:
            if name in CHECKS_THAT_HIDE_ERRORS and (source.path, name) not in HARMLESS_CHECKS:
                yield node.lineno, f"{name} hides denied access; use storage.files"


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


def imports_can_be_rewritten(source: Source) -> Iterator[Violation]:
    """A private package is named only in `from ... import`, which the build rewrites."""
    labels: list[ast.expr] = []
    for node in source.nodes:
        names: list[object] = []
        match node:
            case ast.Import(aliases):
                names = [alias.name for alias in aliases]
            case ast.Call(function, arguments) if ast.unparse(function).endswith("Logger"):
                labels += arguments
            case ast.Call(function, [ast.Constant(name), *_]):
                names = [name] if ast.unparse(function).endswith(MODULE_LOADERS) else []
            case ast.List(items) | ast.Tuple(items):
                words = [item.value if isinstance(item, ast.Constant) else None for item in items]
                names = [word for option, word in pairwise(words) if option == "-m"]
            case ast.Constant(str(text)) if node not in labels:
                names = [text] if _is_submodule(text) else re.findall(r"-m ([\w.]+)", text)
        for found in names:
            if re.fullmatch(PRIVATE_MODULE, str(found)):
                assert isinstance(node, ast.stmt | ast.expr)
                yield node.lineno, f"the build cannot rename {found}; use from-import or PACKAGE"


def _is_submodule(text: str) -> bool:
    """Tell a module such as `node.http` from a file name such as `node.pem`."""
    if "." not in text or not re.fullmatch(PRIVATE_MODULE, text):
        return False
    path = ROOT.joinpath(*text.split(".")[:2])
    return path.is_dir() or path.with_suffix(".py").is_file()


RULES: tuple[Rule, ...] = (
    no_forbidden_calls,
    denied_access_is_not_absence,
    no_floats_or_set_order,
    secrets_are_compared_in_constant_time,
    imports_can_be_rewritten,
)
