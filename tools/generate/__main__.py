"""Regenerate the generated files of the repository with ``python -m tools.generate``.

Only the proof vectors have their own command, because old proofs must remain valid (see
``tools.generate.proofs``).
"""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from node.http.routing import serializer_for
from tools.generate import layouts, ops_module, route_table, tables, typescript, vectors
from tools.generate.api_examples import record_examples
from tools.generate.openapi import openapi_document
from tools.generate.wire_schema import WireSchema, wire_schema

OPENAPI_PATH: Final = Path(__file__).parents[2] / "node" / "http" / "openapi.json"
SCHEMA_PATH: Final = OPENAPI_PATH.with_name("schema.json")


def _json_file(value: object) -> bytes:
    return (json.dumps(value, indent=1) + "\n").encode()


GENERATORS: Final[dict[Path, Callable[[], bytes]]] = {
    **{
        vectors.FOLDER / f"{name}.json": partial(vectors.document, name)
        for name in vectors.DOCUMENTS
    },
    vectors.PROTOCOL: lambda: tables.with_tables(vectors.PROTOCOL.read_text()).encode(),
    ops_module.PATH: lambda: ops_module.source().encode(),
    typescript.DECLARATIONS: lambda: typescript.declarations().encode(),
    layouts.PATH: lambda: layouts.source().encode(),
    route_table.PATH: lambda: route_table.page().encode(),
    SCHEMA_PATH: lambda: _json_file(serializer_for(WireSchema)(wire_schema())),
    OPENAPI_PATH: lambda: _json_file(openapi_document()),
}
"""The function that returns the content of each generated file."""


def main() -> None:
    """Write all files. If an example response is outdated, record it from a temporary network."""
    for path, generate in GENERATORS.items():
        path.write_bytes(generate())
    # The temporary network serves the files above, and the OpenAPI document includes its responses.
    record_examples(openapi_document())
    OPENAPI_PATH.write_bytes(GENERATORS[OPENAPI_PATH]())


if __name__ == "__main__":
    main()
