"""The list of assets and titles.

A *register* is an asset that lists unique items, such as plots of land, and a *title* is one such
item. A title is stored as an asset with the id ``REGISTER:REFERENCE``, so the titles of a register
are adjacent in the list of assets. One register can have millions of titles. A client can therefore
list the assets without any titles, or list only the titles of one register.
"""

from collections.abc import Iterator
from typing import Final, Literal

from ledger.records import REGISTER_CLASSES, Asset
from ledger.values import TITLE_SEPARATOR
from node.http.problems import NotFound
from node.http.routes.records import page_of_records
from node.http.routing import Page, PageRequest, get
from node.node import Node

_SEPARATOR: Final = TITLE_SEPARATOR.encode()
_AFTER_ALL_REFERENCES: Final = b"\xff"
"""A title's reference is ASCII, so it sorts before this byte."""


@get("/v1/assets")
async def assets(
    node: Node, page: PageRequest, titles: Literal["include", "exclude"] = "include"
) -> Page[Asset]:
    """List the assets, registers and titles, ordered by id.

    Args:
        titles: Set this to `exclude` to list only the assets and the registers.
    """
    if titles == "exclude":
        keys = keys_without_titles(node, page)
    else:
        keys = node.state.keys(Asset.prefix, page.after, descending=page.descending)
    return page_of_records(node, Asset, keys, page.limit, Asset.prefix)


@get("/v1/registers/{register:.+}/titles")
async def register_titles(node: Node, register: str, page: PageRequest) -> Page[Asset]:
    """List the titles in a register, ordered by reference.

    Args:
        register: The id of the register, such as `gov-2/LAND`.
    """
    record = node.state.asset(register)
    if record is None or record.asset_class not in REGISTER_CLASSES or TITLE_SEPARATOR in register:
        raise NotFound(f"there is no register with the id {register}")
    prefix = Asset.key(register + TITLE_SEPARATOR)
    keys = node.state.keys(prefix, page.after, descending=page.descending)
    return page_of_records(node, Asset, keys, page.limit, prefix)


def keys_without_titles(node: Node, page: PageRequest) -> Iterator[bytes]:
    """Yield the state keys of assets and registers. One lookup skips all titles of a register."""
    after = page.after
    while key := next(node.state.keys(Asset.prefix, after, descending=page.descending), None):
        asset_id = key.removeprefix(Asset.prefix)
        register, separator, _ = asset_id.partition(_SEPARATOR)
        if not separator:
            yield key
            after = asset_id
        elif page.descending:
            after = register + separator  # This sorts before every title of the register.
        else:
            after = register + separator + _AFTER_ALL_REFERENCES
