"""The simulated environment of the nodes: virtual time, the network and the disks.

These classes can lose, delay and corrupt data. :mod:`tests.simulation.faults` decides
when they do.
"""

from bisect import bisect_left, bisect_right, insort
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field, replace
from enum import Enum
from hashlib import sha256
from heapq import heappop, heappush
from itertools import accumulate
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec
from msgspec import Struct

from ledger.values import encode
from p2p.errors import P2PError
from p2p.messages import Message, decode_message
from storage.errors import StoreCorrupt
from storage.kv import LOWEST_KEY, Batch, KeyValueStore, MemoryBatch
from storage.torn_log import find_torn_tail
from tests.simulation.checker import Violation
from tests.support.torn_writes import append_batch, tear

# --- Time -----------------------------------------------------------------------------------------

EVENTS_MAX = 400_000
"""Maximum number of events in a run (I10). A normal run has 5,000 to 40,000 events."""


class Timeline:
    """The virtual clock, the event queue and the trace of a run.

    Everything in a run happens as an event in this queue, so a run is determined by its seed.
    Events in the same millisecond run in the order in which they were scheduled. Equal runs have
    the same trace hash on every machine. ``sink`` receives each line of the trace.
    """

    def __init__(self, sink: Callable[[str], None] | None = None, *, traced: bool = False) -> None:
        self.is_traced = traced or sink is not None
        """Whether the trace is recorded. Campaigns turn it off, because it doubles the run time."""
        self.trace_hash = sha256()
        self._sink = sink
        self.now_ms = 0
        self.events_run = 0
        self._sequence = 0
        # Each entry holds a time, a sequence number, an action and the action's arguments.
        self._heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []

    def after(self, delay_ms: int, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``action`` to run after ``delay_ms``. A negative delay counts as zero."""
        self._sequence += 1
        when = self.now_ms + delay_ms if delay_ms > 0 else self.now_ms
        heappush(self._heap, (when, self._sequence, action, arguments))

    def wait(self, duration_ms: int, done: Callable[[], bool] | None = None) -> bool:
        """Run events for ``duration_ms``, or until ``done`` returns True.

        ``done`` is evaluated after all events of a millisecond have run. The result is True if it
        was satisfied in time.
        """
        heap = self._heap
        end_ms = self.now_ms + duration_ms
        while heap and heap[0][0] <= end_ms:
            if done is not None and heap[0][0] > self.now_ms and done():
                return True
            self.now_ms, _, action, arguments = heappop(heap)
            self.events_run += 1
            if self.events_run > EVENTS_MAX:
                raise Violation("I10", f"more than {EVENTS_MAX} events by {self.now_ms} ms")
            action(*arguments)
        if done is not None and done():
            return True
        self.now_ms = end_ms
        return False

    def record(self, line: str) -> None:
        """Add one line to the trace, stamped with the virtual time."""
        if not self.is_traced:
            return
        stamped = f"{self.now_ms} {line}"
        self.trace_hash.update(stamped.encode() + b"\n")
        if self._sink is not None:
            self._sink(stamped)


def describe(item: object) -> str:
    """Format a message for the trace, with shortened hashes and without empty fields."""
    match item:
        case bytes():
            return item[:4].hex()
        case Enum():
            return item.name
        case list() | tuple():
            return f"[{', '.join(map(describe, item))}]"
        case Struct():
            fields = ((name, getattr(item, name)) for name in item.__struct_fields__)
            parts = [f"{name} {describe(value)}" for name, value in fields if value]
            return f"{type(item).__name__}({', '.join(parts)})"
    return str(item)


# --- Network --------------------------------------------------------------------------------------

DECODE_CACHE_SIZE: Final = 4_096
"""Number of decoded messages that are cached, so that a broadcast is decoded only once."""


@dataclass(slots=True)
class Link:
    """The connection from one node to another.

    A cut link loses all messages. A clogged link holds messages back and later delivers them in
    random order.
    """

    delay_min_ms: int = 1
    delay_spread_ms: int = 10
    """Maximum random delay on top of ``delay_min_ms``. It can reorder messages."""
    loss_percent: int = 0
    duplicate_percent: int = 0
    is_cut: bool = False
    is_clogged: bool = False
    waiting: list[bytes] = field(default_factory=list)


class Network:
    """Links between all nodes. They can lose, delay and duplicate messages, but not forge them."""

    def __init__(self, timeline: Timeline, random: Random) -> None:
        self.faults: Counter[str] = Counter()
        self.links: dict[tuple[int, int], Link] = {}
        self._timeline = timeline
        self._random = random
        self._decoded: dict[bytes, Message | None] = {}
        self._receivers: dict[int, Callable[[int, bytes], None]] = {}

    def attach(self, node: int, receiver: Callable[[int, bytes], None], link: Link) -> None:
        """Add a node, with a copy of ``link`` to and from every other node."""
        for other in self._receivers:
            for pair in ((node, other), (other, node)):
                self.links[pair] = replace(link, waiting=[])
        self._receivers[node] = receiver

    def decode_packet(self, packet: bytes) -> Message | None:
        """Decode a packet, or return None if it is not a valid message."""
        decoded = self._decoded
        if packet in decoded:
            return decoded[packet]
        message: Message | None = None
        try:
            message = decode_message(packet)
        except P2PError:
            self.faults["malformed message rejected"] += 1
        if len(decoded) >= DECODE_CACHE_SIZE:
            decoded.clear()
        decoded[packet] = message
        return message

    def send(self, source: int, target: int, message: Message) -> None:
        """Send one message over one link."""
        self.multicast(source, (target,), message)

    def multicast(self, source: int, targets: Collection[int], message: Message) -> None:
        """Send one message to several nodes, encoding it once."""
        if self._timeline.is_traced:
            self._timeline.record(f"{source} sends {describe(message)} to {targets}")
        packet = encode(message)
        for target in targets:
            self.send_packet(source, target, packet)

    def send_packet(self, source: int, target: int, packet: bytes) -> None:
        """Send raw bytes, which need not be a valid message, over one link."""
        link = self.links[source, target]
        if link.is_cut:
            self.faults["lost in a cut"] += 1
            return
        if link.is_clogged:
            link.waiting.append(packet)
            return
        if link.loss_percent and self._random.random() * 100 < link.loss_percent:
            self.faults["lost"] += 1
            return
        self._deliver_later(source, target, link, packet)
        if link.duplicate_percent and self._random.random() * 100 < link.duplicate_percent:
            self.faults["duplicated"] += 1
            self._deliver_later(source, target, link, packet)

    def cut(self, pairs: Collection[tuple[int, int]]) -> None:
        """Cut the given links and restore all others."""
        for pair, link in self.links.items():
            link.is_cut = pair in pairs

    def clog(self, pair: tuple[int, int]) -> None:
        """Start holding back the messages on a link."""
        self.links[pair].is_clogged = True
        self.faults["clogged link"] += 1

    def unclog(self, pair: tuple[int, int]) -> None:
        """Deliver a link's held messages in random order."""
        link = self.links[pair]
        link.is_clogged = False
        waiting = link.waiting
        link.waiting = []
        self._random.shuffle(waiting)
        for packet in waiting:
            self._deliver_later(*pair, link, packet)

    def heal(self, nodes: Collection[int], delay_max_ms: int) -> None:
        """Make the links between the given nodes reliable, with a bounded delay."""
        for (source, target), link in self.links.items():
            if source in nodes and target in nodes:
                link.delay_min_ms = 1
                link.delay_spread_ms = delay_max_ms - 1
                link.loss_percent = link.duplicate_percent = 0
                link.is_cut = False
                if link.is_clogged:
                    self.unclog((source, target))

    def isolate(self, node: int) -> None:
        """Cut all links to and from a node."""
        for pair, link in self.links.items():
            if node in pair:
                link.is_cut = True

    def _deliver_later(self, source: int, target: int, link: Link, packet: bytes) -> None:
        delay_ms = link.delay_min_ms + int(self._random.random() * (link.delay_spread_ms + 1))
        self._timeline.after(delay_ms, self._receivers[target], source, packet)


# --- Disk -----------------------------------------------------------------------------------------

Image = dict[bytes, bytes]
"""The complete content of a disk."""

Changes = dict[bytes, bytes | None]
"""The changes of one batch. A value of None deletes its key."""

_LOG_HEADER_BYTES: Final = 8
"""Size of the length and checksum that precede each batch in the simulated log."""


class Disk:
    """A simulated :class:`storage.kv.KeyValueStore` that survives the crashes of its node.

    As in LevelDB, unsynced batches form a log. A crash may truncate the log at any byte, or tear
    its last write so that some of it reads as zeros. The production code then decides where to cut
    the log. A sync takes time and may fail, which ends the process. A flipped bit in older data is
    detected when the record is next read.
    """

    path = Path("simulated disk")

    def __init__(self, timeline: Timeline, random: Random, faults: Counter[str]) -> None:
        self.durable: Image = {}
        """The synced data, which survives a crash."""
        self.live: Image = {}
        """The data that a running process reads: the synced data plus all later writes."""
        self.sync_ms = 0
        """Duration of a sync."""
        self.sync_fails = False
        """Whether the next sync returns an error."""
        self.damaged: set[bytes] = set()
        """Keys of the records that are corrupt."""
        self._timeline = timeline
        self._random = random
        self._faults = faults
        self._keys: list[bytes] = []
        self._unsynced: deque[tuple[int, Changes]] = deque()
        self._written = 0
        self._busy_until_ms = 0
        self._generation = 0
        """Counter that increases with each crash or restore, to invalidate pending syncs."""

    # --- The KeyValueStore interface --------------------------------------------------------------

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""
        if self.damaged and key in self.damaged:
            raise StoreCorrupt(self.path, f"the record {key[:9].hex()}", "checksum mismatch")
        return self.live.get(key)

    def cursor(self) -> Disk:
        """Return the disk itself, because its lookups need no preparation."""
        return self

    def at_or_before(self, key: bytes, /) -> tuple[bytes, bytes]:
        """Return the entry with the greatest key <= ``key``. At worst, that is ``LOWEST_KEY``."""
        entries = self.iterate(LOWEST_KEY, key + b"\0", reverse=True, limit=1)
        return next(entries, (LOWEST_KEY, b""))

    def frozen(self) -> KeyValueStore:
        """Fail, because simulated nodes serve no snapshots."""
        raise NotImplementedError

    def disk_bytes(self, start: bytes, stop: bytes) -> int:
        """Return 0, because disk space is not simulated."""
        return 0

    def compact(self, start: bytes, stop: bytes) -> None:
        """Do nothing, because disk space is not simulated."""

    def flush(self) -> None:
        """Fail, because simulated nodes never stop cleanly."""
        raise NotImplementedError

    def batch(self) -> MemoryBatch:
        """Return an empty batch."""
        return MemoryBatch()

    def write(self, batch: Batch, /) -> None:
        """Write a batch and make it durable immediately."""
        self.append(batch)
        self._make_durable(self._written)

    def append(self, batch: Batch) -> None:
        """Write a batch without syncing. It is readable at once, but a crash may lose it."""
        assert isinstance(batch, MemoryBatch)
        changes = batch.changes
        live = self.live
        for key, value in changes.items():
            if value is None:
                if live.pop(key, None) is not None:
                    del self._keys[bisect_left(self._keys, key)]
                continue
            if key not in live:
                insort(self._keys, key)
            live[key] = value
        if self.damaged:
            self.damaged.difference_update(changes)
        self._written += 1
        self._unsynced.append((self._written, changes))

    def iterate(
        self, start: bytes, stop: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over ``start <= key < stop``."""
        keys = self._keys
        first = bisect_left(keys, start)
        last = bisect_left(keys, stop)
        in_range = keys[first:last][:: -1 if reverse else 1][:limit]
        if self.damaged and not self.damaged.isdisjoint(in_range):
            raise StoreCorrupt(self.path, "a range of records", "checksum mismatch")
        live = self.live
        return iter([(key, live[key]) for key in in_range])

    def close(self) -> None:
        """Do nothing, because the disk outlives the process that uses it."""

    # --- Syncing ----------------------------------------------------------------------------------

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make all earlier writes durable, then call ``done`` with whether the sync succeeded."""
        last = self._written
        if self.sync_ms == 0 and self._busy_until_ms <= self._timeline.now_ms:
            self._complete(self._generation, last, done)
            return
        self._busy_until_ms = max(self._timeline.now_ms, self._busy_until_ms) + self.sync_ms
        delay_ms = self._busy_until_ms - self._timeline.now_ms
        self._timeline.after(delay_ms, self._complete, self._generation, last, done)

    def _complete(self, generation: int, last: int, done: Callable[[bool], None]) -> None:
        if generation != self._generation:
            return  # The process that requested the sync has crashed since.
        if self.sync_fails:
            self.sync_fails = False
            done(False)
            return
        self._make_durable(last)
        done(True)

    def _make_durable(self, last: int) -> None:
        while self._unsynced and self._unsynced[0][0] <= last:
            _apply(self.durable, self._unsynced.popleft()[1])

    # --- Faults -----------------------------------------------------------------------------------

    def crash(self) -> int:
        """Lose a random suffix of the unsynced batches, and return the number of lost batches."""
        batches = [changes for _, changes in self._unsynced]
        if batches and self._random.random() < 0.5:
            survivors = batches[: self._count_intact_batches(batches)]
        else:
            survivors = batches[: self._random.randint(0, len(batches))]
        for changes in survivors:
            _apply(self.durable, changes)
        self.restore(self.durable)
        return len(batches) - len(survivors)

    def _count_intact_batches(self, batches: list[Changes]) -> int:
        """Truncate or tear the log, and return how many batches can be recovered."""
        ends = list(accumulate(_LOG_HEADER_BYTES + len(msgspec.msgpack.encode(b)) for b in batches))
        good_bytes = self._random.randint(0, ends[-1])
        self._faults["log cut at a byte"] += 1
        if good_bytes and self._random.random() < 0.3:
            self._faults["torn write"] += 1
            good_bytes = self._random.randrange(good_bytes)
            # The tear has its own generator, because recorded seeds depend on the number of draws.
            random = Random(good_bytes + self._random.randrange(8))
            return _recover_from_tear(batches[: bisect_right(ends, good_bytes) + 1], random)
        return bisect_right(ends, good_bytes)

    def damage(self) -> None:
        """Corrupt one random durable record."""
        keys = sorted(self.durable)
        if keys:
            self.damaged.add(self._random.choice(keys))

    def restore(self, image: Image) -> None:
        """Replace the disk's entire content with an image."""
        if image is not self.durable:
            self.damaged.clear()
        self.durable = dict(image)
        self.live = dict(image)
        self._keys = sorted(image)
        self._unsynced.clear()
        self._busy_until_ms = 0
        self._generation += 1


def _recover_from_tear(batches: list[Changes], random: Random) -> int:
    """Write batches in LevelDB's format, tear the last, and return how many survive the cut."""
    log = b""
    starts = []
    for changes in batches:
        starts.append(len(log))
        log = append_batch(log, msgspec.msgpack.encode(changes))
    cut = find_torn_tail(tear(log, starts[-1], random))
    assert cut is not None, "a torn write was taken for corruption"
    return starts.index(cut)


def _apply(image: Image, changes: Changes) -> None:
    for key, value in changes.items():
        if value is None:
            image.pop(key, None)
        else:
            image[key] = value
