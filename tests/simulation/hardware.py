"""What nodes run on: virtual time, a hostile network, and disks that forget, tear and damage.

When they go wrong is decided in :mod:`tests.simulation.faults`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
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
from storage.kv import Batch, MemoryBatch
from tests.simulation.checker import Violation

# --- time -----------------------------------------------------------------------------------------

EVENTS_MAX = 400_000
"""Events of one run; one that needs more is storming (I10). Normal are 5,000 to 40,000."""


class Timeline:
    """The clock, the agenda and the trace of a simulated world.

    Nothing happens except as an event of its heap, so a run is a function of its seed. Events of
    one millisecond run in the order in which they were scheduled. The hash of the trace is the
    identity of a run on every machine; ``sink`` receives its lines.
    """

    def __init__(self, sink: Callable[[str], None] | None = None, *, traced: bool = False) -> None:
        self.is_traced = traced or sink is not None
        """A campaign records nothing, since writing the lines costs as much as the run."""
        self.trace_hash = sha256()
        self._sink = sink
        self.now_ms = 0
        self.events_run = 0
        self._sequence = 0
        # Any: the arguments belong to the action scheduled beside them.
        self._heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []

    def after(self, delay_ms: int, action: Callable[..., None], *arguments: Any) -> None:
        """Run ``action`` in ``delay_ms``, or as soon as possible if that is negative."""
        self._sequence += 1
        when = self.now_ms + delay_ms if delay_ms > 0 else self.now_ms
        heappush(self._heap, (when, self._sequence, action, arguments))

    def wait(self, duration_ms: int, done: Callable[[], bool] | None = None) -> bool:
        """Run events for so long; stop early and return True once ``done`` holds.

        It is looked at when all events of a moment have run.
        """
        heap, end_ms = self._heap, self.now_ms + duration_ms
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


def describe(thing: object) -> str:
    """Return one deterministic line about a message: hashes are cut, what is empty is left out."""
    match thing:
        case bytes():
            return thing[:4].hex()
        case Enum():
            return thing.name
        case list() | tuple():
            return f"[{', '.join(map(describe, thing))}]"
        case Struct():
            fields = ((name, getattr(thing, name)) for name in thing.__struct_fields__)
            said = [f"{name} {describe(value)}" for name, value in fields if value]
            return f"{type(thing).__name__}({', '.join(said)})"
    return str(thing)


# --- network --------------------------------------------------------------------------------------

DECODED_MAX: Final = 4_096
"""Messages remembered with their bytes; they are decoded once, not by every receiver."""


@dataclass(slots=True)
class Link:
    """One direction between two nodes. A cut loses messages; a clog holds and shuffles them."""

    delay_min_ms: int = 1
    delay_spread_ms: int = 10
    """Delays are uniform in [min, min + spread]: a spread above the sending interval reorders."""
    loss_percent: int = 0
    duplicate_percent: int = 0
    is_cut: bool = False
    is_clogged: bool = False
    waiting: list[bytes] = field(default_factory=list)


class Network:
    """All links, and the receivers behind them: may do anything to a message except forge it."""

    def __init__(self, timeline: Timeline, random: Random) -> None:
        self.faults: Counter[str] = Counter()
        self.links: dict[tuple[int, int], Link] = {}
        self._timeline = timeline
        self._random = random
        self._decoded: dict[bytes, Message | None] = {}
        self._receivers: dict[int, Callable[[int, bytes], None]] = {}

    def attach(self, node: int, receiver: Callable[[int, bytes], None], link: Link) -> None:
        """Connect a node to all others by links like ``link``."""
        for other in self._receivers:
            for pair in ((node, other), (other, node)):
                self.links[pair] = replace(link, waiting=[])
        self._receivers[node] = receiver

    def unpack(self, packet: bytes) -> Message | None:
        """Return the message that bytes stand for; None if they are none."""
        decoded = self._decoded
        if packet in decoded:
            return decoded[packet]
        message: Message | None = None
        try:
            message = decode_message(packet)
        except P2PError:
            self.faults["malformed message refused"] += 1
        if len(decoded) >= DECODED_MAX:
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
        """Send what may be mutated bytes over one link."""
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
        """Make exactly these links lose everything; all other cuts end."""
        for pair, link in self.links.items():
            link.is_cut = pair in pairs

    def clog(self, pair: tuple[int, int]) -> None:
        """Make messages of a link wait."""
        self.links[pair].is_clogged = True
        self.faults["clogged link"] += 1

    def unclog(self, pair: tuple[int, int]) -> None:
        """Release the waiting messages of a link in random order."""
        link = self.links[pair]
        link.is_clogged = False
        waiting, link.waiting = link.waiting, []
        self._random.shuffle(waiting)
        for packet in waiting:
            self._deliver_later(*pair, link, packet)

    def heal(self, nodes: Collection[int], delay_max_ms: int) -> None:
        """Let every link between these nodes deliver everything within ``delay_max_ms``."""
        for (source, target), link in self.links.items():
            if source in nodes and target in nodes:
                link.delay_min_ms = 1
                link.delay_spread_ms = delay_max_ms - 1
                link.loss_percent = link.duplicate_percent = 0
                link.is_cut = False
                if link.is_clogged:
                    self.unclog((source, target))

    def isolate(self, node: int) -> None:
        """Cut a node off from everybody."""
        for pair, link in self.links.items():
            if node in pair:
                link.is_cut = True

    def _deliver_later(self, source: int, target: int, link: Link, packet: bytes) -> None:
        delay_ms = link.delay_min_ms + int(self._random.random() * (link.delay_spread_ms + 1))
        self._timeline.after(delay_ms, self._receivers[target], source, packet)


# --- disk -----------------------------------------------------------------------------------------

Image = dict[bytes, bytes]
"""All records of a disk."""

Changes = dict[bytes, bytes | None]
"""What one batch does; None deletes."""

_HEADER_BYTES: Final = 8
"""Length and checksum in front of each batch of the log, four bytes each."""


class Disk:
    """One node's disk, a :class:`storage.kv.KeyValueStore`. It outlives the node's processes.

    Un-synced batches are a log, as in LevelDB: a crash cuts it at any byte and may flip a bit in
    what is left, and a start takes over the batches up to the first that is not whole. Syncing
    takes time, and may fail, which is fatal for the process. A bit that flips in older data is
    found when the record is read next.
    """

    path = Path("simulated disk")

    def __init__(self, timeline: Timeline, random: Random, faults: Counter[str]) -> None:
        self.durable: Image = {}
        """What survives every crash."""
        self.live: Image = {}
        """What a running process reads: durable plus everything written since."""
        self.sync_ms = 0
        """How long a sync takes."""
        self.sync_fails = False
        """Whether the next sync returns an error."""
        self.damaged: set[bytes] = set()
        """Keys of records whose bits have flipped."""
        self._timeline = timeline
        self._random = random
        self._faults = faults
        self._keys: list[bytes] = []
        self._unsynced: deque[tuple[int, Changes]] = deque()
        self._written = 0
        self._busy_until_ms = 0
        self._generation = 0

    # --- the port of production -------------------------------------------------------------------

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of a key, None if there is none."""
        if self.damaged and key in self.damaged:
            raise StoreCorrupt(
                self.path, f"the record {key[:9].hex()}", "its checksum does not hold"
            )
        return self.live.get(key)

    def batch(self) -> MemoryBatch:
        """Return an empty batch."""
        return MemoryBatch()

    def write(self, batch: Batch, /) -> None:
        """Write, durably when this returns."""
        self.append(batch)
        self._harden(self._written)

    def append(self, batch: Batch) -> None:
        """Write without waiting: visible now, durable after the next sync, or never."""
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
        first, last = bisect_left(keys, start), bisect_left(keys, stop)
        chosen = keys[first:last][:: -1 if reverse else 1][:limit]
        if self.damaged and not self.damaged.isdisjoint(chosen):
            raise StoreCorrupt(self.path, "a range of records", "a checksum does not hold")
        live = self.live
        return iter([(key, live[key]) for key in chosen])

    def close(self) -> None:
        """Do nothing: the disk outlives its users."""

    # --- syncing ----------------------------------------------------------------------------------

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make everything written so far durable, then call ``done`` with True; on error False."""
        last = self._written
        if self.sync_ms == 0 and self._busy_until_ms <= self._timeline.now_ms:
            self._complete(self._generation, last, done)
            return
        self._busy_until_ms = max(self._timeline.now_ms, self._busy_until_ms) + self.sync_ms
        delay_ms = self._busy_until_ms - self._timeline.now_ms
        self._timeline.after(delay_ms, self._complete, self._generation, last, done)

    def _complete(self, generation: int, last: int, done: Callable[[bool], None]) -> None:
        if generation != self._generation:
            return  # the process that asked has crashed meanwhile
        if self.sync_fails:
            self.sync_fails = False
            done(False)
            return
        self._harden(last)
        done(True)

    def _harden(self, last: int) -> None:
        while self._unsynced and self._unsynced[0][0] <= last:
            _apply(self.durable, self._unsynced.popleft()[1])

    # --- faults -----------------------------------------------------------------------------------

    def crash(self) -> int:
        """Lose a random suffix of the un-synced batches; return how many were lost."""
        batches = [changes for _, changes in self._unsynced]
        if batches and self._random.random() < 0.5:
            survivors = batches[: self._whole_after_tear(batches)]
        else:
            survivors = batches[: self._random.randint(0, len(batches))]
        for changes in survivors:
            _apply(self.durable, changes)
        self.restore(self.durable)
        return len(batches) - len(survivors)

    def _whole_after_tear(self, batches: list[Changes]) -> int:
        """Return how many batches a start reads from a log that was cut, and perhaps damaged."""
        ends = list(accumulate(_HEADER_BYTES + len(msgspec.msgpack.encode(b)) for b in batches))
        good_bytes = self._random.randint(0, ends[-1])
        self._faults["log cut at a byte"] += 1
        if good_bytes and self._random.random() < 0.3:
            self._faults["bit flipped in the log"] += 1
            good_bytes, _bit = self._random.randrange(good_bytes), self._random.randrange(8)
        return sum(end <= good_bytes for end in ends)

    def damage(self) -> None:
        """Flip a bit in a record that was on disk for long."""
        keys = sorted(self.durable)
        if keys:
            self.damaged.add(self._random.choice(keys))

    def restore(self, image: Image) -> None:
        """Hold this image and nothing else."""
        if image is not self.durable:
            self.damaged.clear()
        self.durable = dict(image)
        self.live = dict(image)
        self._keys = sorted(image)
        self._unsynced.clear()
        self._busy_until_ms = 0
        self._generation += 1


def _apply(image: Image, changes: Changes) -> None:
    for key, value in changes.items():
        if value is None:
            image.pop(key, None)
        else:
            image[key] = value
