"""A search finds final blocks only, and lets other tasks run while it scans."""

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from ledger.block import block_hash
from ledger.instruments.settlements import settlement_id
from ledger.records import Asset, AssetClass, Organisation
from ledger.transaction import decode_transaction
from ledger.values import TimeMs, format_address
from node.http.routes.search import RESULTS_MAX, search
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, make_economy, make_network
from tests.support.node import make_observer
from tests.support.operations import create, hold, leg, propose_settlement, title


async def test_hash_of_a_proposal_that_lost_does_not_find_the_winning_block() -> None:
    chain = Chain(make_network())
    loser = chain.next_block([chain.anchor()])
    winner_hash = block_hash(chain.chain_id, chain.block())
    loser_hash = block_hash(chain.chain_id, loser.header)
    node = make_observer(chain)
    batch = node.home.store.batch()
    node.chain.add_block(batch, loser_hash, loser)
    node.home.store.write(batch)

    assert node.chain.height_of(loser_hash) == 1
    assert (await search(node, loser_hash.hex())).items == []
    assert [item.page for item in (await search(node, winner_hash.hex())).items] == ["/block/1"]


async def test_ids_are_found_in_capitals_and_with_a_prefix() -> None:
    chain = Chain(make_network())
    header = chain.block(chain.anchor())
    node = make_observer(chain)
    for digest in (chain.ids[-1], block_hash(chain.chain_id, header)):
        (result,) = (await search(node, digest.hex())).items
        for query in (digest.hex().upper(), f"0x{digest.hex()}", f"0x{digest.hex()}".upper()):
            assert (await search(node, query)).items == [result]
    assert (await search(node, "0x1")).items == []


async def test_settlements_and_orders_are_found_by_the_start_of_their_ids() -> None:
    chain = Chain(make_economy())
    exchange = chain.propose(
        "alice", propose_settlement(chain.until(), leg("bob", "alice", MYR, 1))
    )
    order = hold("bob", 1, chain.until())
    chain.expect_ok("police", order)
    node = make_observer(chain)
    for kind, id_ in (
        ("Settlement", exchange),
        ("Court order", settlement_id(address("police"), order)),
    ):
        for query in (id_.hex(), id_.hex()[:7], f"0x{id_.hex().upper()}"):
            (result,) = (await search(node, query)).items
            assert (result.kind, result.page) == (kind, f"/settlement/{id_.hex()}")


async def test_assets_are_found_by_name_with_their_ids_and_after_all_other_matches() -> None:
    chain = Chain(make_economy())
    alice = format_address(address("alice"))
    ids = [f"bank/FAKE{number}" for number in range(RESULTS_MAX)]
    chain.expect_ok("bank", *(replace(create(id_), name=f"Gold {alice}") for id_ in ids))
    node = make_observer(chain)
    assert [item.name for item in (await search(node, "gold")).items] == ids

    results = await search(node, alice[:20])
    assert [item.name for item in results.items] == [alice, *ids[:-1]]
    assert results.has_more


async def test_titles_that_imitate_an_id_do_not_hide_its_object() -> None:
    chain = Chain(make_economy())
    id_ = chain.propose("alice", propose_settlement(chain.until(), leg("bob", "alice", MYR, 1)))
    for number in range(RESULTS_MAX):
        register = f"land/FAKE{number}"
        imitation = title(id_.hex().upper(), register, alice=1)
        chain.expect_ok("land", create(register, AssetClass.LAND, issuer="land"), imitation)
    assert (await search(make_observer(chain), id_.hex())).items[0].kind == "Settlement"


async def test_other_tasks_run_after_each_scanned_organisation_and_asset() -> None:
    node = make_observer(Chain(make_economy()))
    scanned = [*node.state.keys(Organisation.prefix), *node.state.keys(Asset.prefix)]
    task = asyncio.create_task(search(node, "no such name"))
    turns = 0
    while not task.done():
        turns += 1
        await asyncio.sleep(0)
    assert task.result().items == []
    assert turns > len(scanned)


async def test_pasted_ids_labels_and_links_find_their_objects() -> None:
    chain = Chain(make_economy())
    chain.expect_ok("land", create("land/PLOTS", AssetClass.LAND, issuer="land"))
    for reference in ("H.S.(D", "H.S.(D)"):
        chain.expect_ok("land", title(reference, "land/PLOTS", alice=1))
    receipt = chain.send("land", title("LOT 7", "land/PLOTS", alice=1))
    node = make_observer(chain)
    id_ = receipt.transaction_id.hex()
    alice = format_address(address("alice"))
    spaced = receipt.transaction_id.hex(sep=" ", bytes_per_sep=2)
    statement = f"/account/{alice}?asset=bank%2FMYR&month=2027-01"
    queries_by_page = {
        statement: [f"<http://node{statement}>.", f"See http://node{statement} for January"],
        f"/account/{alice}?month=2027-01": [f"http://node/account/{alice}?month=20\n27-01&x=1"],
        f"/tx/{id_}": [
            f'"{id_}".',
            f"{id_[:40]}\n> {id_[40:]}",
            f"{id_[:9]}\u200b\u00a0{id_[9:]},",
            f"Transaction {id_}",
            f"Transaction ID: {id_}",
            f"Ref: {spaced}",
            f"Fee {spaced} paid",
            f"Invoice 2027000123: 0x{id_[:40]}\n> {id_[40:]}",
            f"I paid with *{id_}* today",
            f"https://filter.example/?url=%2Ftx%2F{id_}&data=1",
            f"<https://other.example/tx/ledger/tx/{id_}?from=mail>",
        ],
        f"/account/{alice}": [
            f"({alice[:20]} {alice[20:]})",
            f"Payee: {alice[:20]} {alice[20:]} today",
            f"http://node/account/{alice}",
        ],
        "/block/1": ["Block 1", "height 1", "#1", "block #1.", "http://127.0.0.1:26101/block/1"],
        "/organisations#bank": ["http://node/organisations#bank", "/organisations/#bank"],
        f"/asset/{MYR}": [
            f"“{MYR}”",
            MYR.replace("/", "/ "),
            f"http://node/asset/{MYR}.",
            f"http://node/asset/{MYR}/",
        ],
        "/asset/land/PLOTS:H.S.%28D%29": ["land/PLOTS:h.s.(d)", "/asset/land/PLOTS:H.S.(D)"],
        "/asset/land/PLOTS:LOT%207": ["http://node/asset/land/PLOTS:LOT%207"],
    }
    for page, queries in queries_by_page.items():
        for query in queries:
            results = await search(node, query)
            assert [item.page for item in results.items[:1]] == [page], query
            assert not results.is_shortened
            assert results.items[0].matched_words == ()
            assert (results.unknown_id, results.address_problem) == (None, None)
    for query in ('"', "...", "#", "/asset/aa/B%ff%00"):
        assert (await search(node, query)).items == []


async def test_a_part_of_an_id_is_reported_as_shortened() -> None:
    chain = Chain(make_network())
    chain.block(chain.anchor())
    node = make_observer(chain)
    id_ = chain.ids[-1].hex()
    fingerprint = chain.ids[-1][:16].hex(sep=" ", bytes_per_sep=2)
    parts = (id_[:8], f"{id_[:8]}…", f"{id_[:8]}...{id_[-6:]}", fingerprint)
    forms = ("{}", "Fingerprint: {}", "Ref:{}", "Fee {} (payroll)", "Rujukan no. 12 - {} on 5 Jan")
    queries = [form.format(part) for form in forms for part in parts]
    for query in (*queries, f"Invoice 2027000123: {parts[2]}", f"{id_[:8]}… 5 Jan 2027"):
        results = await search(node, query)
        assert [item.name for item in results.items] == [id_], query
        assert results.is_shortened
    assert (await search(node, "Invoice 1")).items == []
    assert (await search(node, f"{id_[:8]}…zzzzzz")).items == []
    assert (await search(node, "1…")).items == []


async def test_pending_and_expired_transactions_are_found() -> None:
    chain = Chain(make_network())
    node = make_observer(chain)
    decoded = decode_transaction(chain.chain_id, chain.anchor())
    id_ = decoded.id.hex()

    async def assert_found() -> None:
        for query in (id_, id_[:32]):
            assert [item.page for item in (await search(node, query)).items] == [f"/tx/{id_}"]

    node.mempool.add(decoded, "bank", TimeMs(0))
    await assert_found()
    node.mempool.expire(TimeMs(decoded.transaction.until_ms + 1))
    assert not node.mempool
    await assert_found()


async def test_a_whole_id_that_finds_nothing_is_reported() -> None:
    node = make_observer(Chain(make_network()))
    unknown = bytes(range(32))
    for query in (unknown.hex(), f"Ref: {unknown.hex(sep=' ')}", f"http://node/tx/{unknown.hex()}"):
        results = await search(node, query)
        assert (results.items, results.unknown_id) == ([], unknown)
    assert (await search(node, unknown.hex()[:-1])).unknown_id is None


async def test_an_address_that_finds_nothing_is_called_mistyped_or_unregistered() -> None:
    node = make_observer(Chain(make_economy()))
    alice = format_address(address("alice"))
    problems = {
        alice[:-1] + ("q" if alice[-1] != "q" else "p"): "wrong checksum",
        alice[:-1] + "b": "only the characters",
        alice[:20] + alice[21:]: "got 41 characters",
        alice + "q": "got 43 characters",
        format_address(address("stranger")): "no account is registered",
    }
    for text, problem in problems.items():
        for query in (text, f"Payee: {text.upper()}."):
            assert problem in ((await search(node, query)).address_problem or ""), query
    for query in (alice[:-2], f"Payee: {alice[:9]}…{alice[-4:]}"):
        results = await search(node, query)
        assert ([item.name for item in results.items], results.address_problem) == ([alice], None)


async def test_a_text_that_finds_nothing_is_searched_by_its_words() -> None:
    chain = Chain(make_economy())
    imitations = [create(f"bank/FAKE{number}") for number in range(RESULTS_MAX)]
    chain.expect_ok("bank", *(replace(each, name="An asset of bank, MYR") for each in imitations))
    node = make_observer(chain)
    words_by_query = {
        f"asset {MYR}": (MYR,),
        f"Wang ({MYR})": (MYR,),
        f'"asset": "{MYR}",': (MYR,),
        "BANK / MYR": ("BANK", "MYR"),
        f"1,000.00 to us: one two three four five {MYR}.": (MYR,),
    }
    for query, words in words_by_query.items():
        best = (await search(node, query)).items[0]
        assert (best.name, best.matched_words) == (MYR, words), query
    for query in (
        f"one two three four five six {MYR}",
        "ba MY",
        f"{MYR} {'ab' * 32}",
        f"{MYR} abababab…",
        f"{MYR} {format_address(address('stranger'))}",
        "bank http://node/asset/bank/NONE",
    ):
        assert (await search(node, query)).items == [], query


async def test_the_words_of_a_query_share_one_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    node = make_observer(Chain(make_economy()))
    reads: Counter[bytes] = Counter()
    read = node.state.record

    def counting_read(key: bytes) -> object:
        reads[key] += 1
        return read(key)

    monkeypatch.setattr(node.state, "record", counting_read)
    assert (await search(node, "one two three four five six")).items == []
    assert reads[Asset.key(MYR)] == 1
