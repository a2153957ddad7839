"""Every error can be copied and pickled, as ``multiprocessing`` does with a worker's error."""

import copy
import importlib
import inspect
import pickle
import pkgutil
from annotationlib import Format
from pathlib import Path
from typing import Any, Final

from aiohttp import web

from mbi.errors import TransactionFailed, Unreachable
from mbi.results import Receipt

PACKAGES: Final = ("mbi", "node", "storage", "p2p", "consensus", "ledger")
EXAMPLES: Final = {
    "int": 404,
    "int | None": 3,
    "float": 1.5,
    "bool": True,
    "Path": Path("home/data"),
    "Exception": ValueError("cause"),
    "MbiError": Unreachable("cause"),
    "Sequence[str]": ["ab"],
    "Sequence[Receipt | TransactionError | None]": [
        Receipt(id="ab", height=1),
        TransactionFailed("message", "reason", "cd"),
        None,
    ],
    "web.StreamResponse": web.StreamResponse(),
}
"""Constructor arguments by annotation. Any other parameter receives its own name."""


def error_classes() -> list[type[BaseException]]:
    modules = [
        importlib.import_module(module.name)
        for package in PACKAGES
        for module in pkgutil.walk_packages(
            importlib.import_module(package).__path__, f"{package}."
        )
        if not module.name.endswith("__main__")
    ]
    return [
        kind
        for module in modules
        for _, kind in inspect.getmembers(module, inspect.isclass)
        if issubclass(kind, BaseException) and kind.__module__ == module.__name__
    ]


def example(kind: type[BaseException]) -> BaseException:
    if not inspect.isfunction(kind.__init__):
        return kind("message")
    parameters = inspect.signature(kind, annotation_format=Format.STRING).parameters.values()
    return kind(**{item.name: EXAMPLES.get(item.annotation, item.name) for item in parameters})


def content(error: BaseException) -> tuple[Any, ...]:
    return type(error), str(error), repr(error), repr(vars(error))


def test_every_error_keeps_its_message_and_attributes_when_copied_or_pickled() -> None:
    classes = error_classes()
    assert {kind.__module__.partition(".")[0] for kind in classes} == set(PACKAGES)
    for kind in classes:
        error = example(kind)
        error.add_note("a note")
        for twin in (copy.copy(error), copy.deepcopy(error), pickle.loads(pickle.dumps(error))):
            assert content(twin) == content(error)
