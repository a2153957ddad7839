"""Schedules the faults of a run's first phase, and heals the network afterwards.

Each kind of fault is a recurring event at random intervals. :meth:`Faults.heal` stops these events
and repairs the *core*, the nodes that must then make progress: it reconnects and restarts them, and
gives them good clocks and disks. Validators outside the core stay crashed, isolated or faulty.
"""

from collections.abc import Callable
from typing import Final

from ledger.validators import RoundNumber
from ledger.values import Epoch, View
from storage.schema import SIGN_FLOOR_KEY, decode_round
from tests.simulation.disk import Image
from tests.simulation.leaders import FaultyLeader
from tests.simulation.machine import Machine
from tests.simulation.options import has_quorum_without
from tests.simulation.workload import Governance
from tests.simulation.world import World
from tests.testbed.loop import JOB_S_MAX

DOWN_MS: Final = (10, 200, 3_000, 12_000)
"""Upper bounds for the downtime of a crashed node. Each crash picks one bound at random."""

HOUR_MS: Final = 3_600_000

HEALED_CLOCK_MS: Final = 200
"""Maximum clock error after healing. Rule V2 tolerates a difference of 500 ms."""

HEALED_EXECUTION_MS: Final = 5
"""Maximum time to execute a block after healing, so that any backlog clears."""


class Faults:
    """The fault schedule of one run."""

    def __init__(self, world: World, governance: Governance) -> None:
        self.world = world
        self._governance = governance
        self.is_stopped = False
        self.core: tuple[int, ...] = ()
        """Indexes of the nodes that must make progress after healing."""
        self._random = world.random
        self._options = world.options
        self._old_image: Image | None = None
        self._has_lost_disk = False
        self._latest_clock_ms = 0
        self._faulty_leaders: dict[int, FaultyLeader] = {}

    def start(self) -> None:
        """Schedule the first fault of each kind."""
        options = self._options
        for every_ms, inject in (
            (options.partition_every_ms, self._partition),
            (options.clog_every_ms, self._clog),
            (options.crash_every_ms, self._crash),
            (3_000 if options.disk_loss else 0, self._lose_disk),
            (4_000 if options.disk_loss and options.disk_damage else 0, self._damage_disk),
            (4_000 if options.chamber_stops else 0, self._stop_chamber),
            (2_000 if options.disk_slow_ms else 0, self._slow_disk),
            (2_500 if options.sync_errors else 0, self._fail_next_sync),
            (3_000 if options.clock_skew_ms else 0, self._skew_clock),
            (3_000 if options.execution_ms else 0, self._slow_execution),
            (4_000 if options.hours_jump else 0, self._jump_an_hour),
        ):
            if every_ms:
                self._repeat(every_ms, inject)
        for machine in self.world.honest.values():
            machine.validation_ms = options.validation_ms
            self._set_clock(machine, options.clock_skew_ms)
        if options.slow_link_mbit:
            machine = self._random_machine()
            link = self._random.choice((machine.uplink, machine.downlink))
            link.bits_per_s = options.slow_link_mbit * 1e6
        for name, fault in options.faulty_leaders:
            index = self.world.names[name]
            self._faulty_leaders[index] = FaultyLeader(self.world, index, fault)

    def heal(self) -> None:
        """Stop injecting faults, choose the core, and repair its nodes."""
        self.is_stopped = True
        world = self.world
        # Move the clocks to the latest time that a block may have, or no new block would be valid.
        world.clock_ms = self._latest_clock_ms
        for machine in world.honest.values():
            self._repair(machine)
        outside = self._choose_outside() if self._options.outside_core else []
        self.core = tuple(index for index in world.honest if index not in outside)
        connected = [index for index in world.node_indexes if index not in outside]
        for index, faulty_leader in self._faulty_leaders.items():
            if index in self.core:
                faulty_leader.recover()
        world.bed.mend()
        world.edge.heal(connected, self._options.delta_ms)
        for index in outside:
            if index in self._faulty_leaders:
                world.count("faulty leader after healing", index)
            else:
                self._disable_permanently(world.honest[index])
        for index in self.core:
            machine = world.honest[index]
            machine.hardware.job_s_max = JOB_S_MAX
            machine.disk.fails_next_write = False
            machine.execution_ms = min(machine.execution_ms, HEALED_EXECUTION_MS)
            machine.validation_ms = min(machine.validation_ms, HEALED_EXECUTION_MS)
            self._set_clock(machine, HEALED_CLOCK_MS)
            machine.crash_after = None
            machine.boot()
        world.record(f"healed: core {self.core}, outside {outside}")

    def _choose_outside(self) -> list[int]:
        """Choose as many honest validators as the quorum of every possible set can do without."""
        world = self.world
        names = list(world.names)
        sets = self._governance.possible_sets()
        failed = {names[index] for index in world.byzantine}
        honest = [index for index in world.honest if index < len(names)]
        failed |= {names[index] for index in honest if self._is_unable_to_vote(index)}
        outside: list[int] = []
        for index in self._random.sample(honest, len(honest)):
            failed_with_node = failed | {names[index]}
            may_fail = names[index] not in failed and names[index] != self._options.gateway
            if may_fail and all(has_quorum_without(each, failed_with_node) for each in sets):
                failed = failed_with_node
                outside.append(index)
        return outside

    def _is_unable_to_vote(self, index: int) -> bool:
        """Return whether a node is in quarantine, or the network has not passed its sign floor."""
        machine = self.world.honest[index]
        floor = machine.read(SIGN_FLOOR_KEY)
        rounds = [
            RoundNumber(node.replica.epoch, node.replica.view)
            for node in self.world.running().values()
        ]
        highest = max(rounds, default=RoundNumber(Epoch(0), View(0)))
        return machine.is_quarantined or (floor is not None and decode_round(floor) >= highest)

    def _disable_permanently(self, machine: Machine) -> None:
        if self._random.random() < 0.5:
            machine.kill("permanently")
        else:
            self.world.edge.isolate(machine.index)
            self.world.count("isolated permanently", machine.index)

    # --- Individual faults ------------------------------------------------------------------------

    def _schedule(self, delay_ms: int, action: Callable[..., None], *arguments: object) -> None:
        """Schedule an action that is skipped if the network has healed by then."""
        self.world.after(delay_ms, lambda: None if self.is_stopped else action(*arguments))

    def _repeat(self, every_ms: int, inject: Callable[[], None]) -> None:
        def recur() -> None:
            inject()
            self._repeat(every_ms, inject)

        self._schedule(self._random.randint(every_ms // 4, 2 * every_ms), recur)

    def _random_machine(self) -> Machine:
        return self.world.honest[self._random.choice(tuple(self.world.honest))]

    def _partition(self) -> None:
        world = self.world
        random = self._random
        world.bed.mend()
        pairs = tuple(world.edge.routes)
        shape = random.choice(("none", "split", "one-way", "isolate", "isolate one-way"))
        side = {index for index in world.node_indexes if random.random() < 0.5}
        isolated = random.choice(world.node_indexes)
        is_cut: Callable[[tuple[int, int]], bool] = {
            "none": lambda pair: False,
            "split": lambda pair: (pair[0] in side) != (pair[1] in side),
            "one-way": lambda pair: random.random() < 0.3,
            "isolate": lambda pair: isolated in pair,
            "isolate one-way": lambda pair: pair[0] == isolated,
        }[shape]
        chosen = {pair for pair in pairs if is_cut(pair)}
        world.edge.cut(chosen)
        world.count(f"partition: {shape}", *sorted(chosen))
        if shape in ("split", "isolate") and random.random() < 0.5:
            world.count("disconnection")
            for pair in sorted(chosen):
                world.set_connected(*pair, connected=False)

    def _clog(self) -> None:
        routes = list(self.world.edge.routes.items())
        for pair, route in self._random.sample(routes, self._random.randint(1, 4)):
            route.clogged_until_s = self.world.bed.now_s + self._random.uniform(0.1, 4)
            self.world.count("clogged route", pair)

    def _crash(self) -> None:
        machines = [self._random_machine()]
        if self._options.crash_all and self._random.random() < 0.25:
            machines = list(self.world.honest.values())
            self.world.count("crash of all nodes")
        down_ms = self._random.randint(1, self._random.choice(DOWN_MS))
        for machine in machines:
            if machine.is_up and self._random.random() < 0.7:
                machine.crash_after = self._random.randint(1, 8)
                self._schedule(1_000, self._crash_now, machine, machine.process)
            else:
                machine.kill("between events")
            self._schedule(1_000 + down_ms + self._random.randint(0, 50), machine.boot)

    def _crash_now(self, machine: Machine, process: object) -> None:
        """Crash a process that has not yet produced enough effects to reach its planned crash."""
        if machine.process is process:
            machine.kill("between events")

    def _lose_disk(self) -> None:
        machine = self.world.honest[self.world.names[self._options.disk_loss]]
        if self._old_image is None or (self._has_lost_disk and machine.is_quarantined):
            self._old_image = machine.image()
            return
        machine.kill("and loses its disk")
        if self._random.random() < 0.5:
            self.world.count("disk wiped", machine.index)
            machine.lose_disk()
        else:
            self.world.count("old disk image restored", machine.index)
            machine.lose_disk(self._old_image)
        self._has_lost_disk = True
        self._schedule(self._random.randint(1, 2_000), machine.boot)

    def _damage_disk(self) -> None:
        """Corrupt a record that the node will soon read. It would rarely read a random one."""
        machine = self.world.honest[self.world.names[self._options.disk_loss]]
        if self._has_lost_disk and machine.is_quarantined:
            return
        machine.disk.intact_reads = self._random.randrange(30)
        self._has_lost_disk = True
        self.world.count("record will be damaged", machine.index)
        if self._random.random() < 0.3:
            machine.kill("before it reads a damaged record")
            machine.boot()
        self._schedule(self._random.randint(500, 3_000), self._repair, machine)

    def _repair(self, machine: Machine) -> None:
        """Replace a node's disk if it is still corrupt, as an operator would."""
        machine.disk.intact_reads = None
        if machine.disk.damaged:
            machine.replace_disk()

    def _stop_chamber(self) -> None:
        """Stop all nodes of one chamber. The chain halts until they return."""
        world = self.world
        world.count("chamber stopped")
        down_ms = self._random.choice((2_000, 10_000, 60_000))
        for name, index in world.names.items():
            if name[0] == self._options.chamber_stops and (machine := world.honest.get(index)):
                machine.kill("with its chamber")
                self._schedule(down_ms + self._random.randint(0, 50), machine.boot)

    def _slow_disk(self) -> None:
        longest_ms = self._random.randint(1, self._options.disk_slow_ms)
        machine = self._random_machine()
        machine.hardware.job_s_max = longest_ms / 1000
        self.world.count("disk slow", machine.index)

    def _fail_next_sync(self) -> None:
        machine = self._random_machine()
        if machine.is_up:
            machine.disk.fails_next_write = True
            self.world.after(
                self._random.randint(500, 3_000), self._restart_after_sync_error, machine
            )

    def _restart_after_sync_error(self, machine: Machine) -> None:
        machine.disk.fails_next_write = False
        if not self.is_stopped:
            machine.boot()

    def _skew_clock(self) -> None:
        machine = self._random_machine()
        self._set_clock(machine, self._options.clock_skew_ms)
        self.world.count("clock jump", machine.index)

    def _jump_an_hour(self) -> None:
        """Move the clock of one node, or the clocks of all nodes, by an hour."""
        jump_ms = self._random.choice((-HOUR_MS, HOUR_MS))
        if self._random.random() < 0.5:
            machine = self._random_machine()
            machine.hardware.clock_offset_s = jump_ms / 1000
            # Nodes with fast clocks may form a quorum with a Byzantine node and finalize blocks
            # with future timestamps.
            self._latest_clock_ms = max(self._latest_clock_ms, self.world.clock_ms + jump_ms)
            self.world.count("one clock jumps an hour", machine.index)
        else:
            self.world.clock_ms += jump_ms
            self._latest_clock_ms = max(self._latest_clock_ms, self.world.clock_ms)
            self.world.count("all clocks jump an hour")

    def _set_clock(self, machine: Machine, skew_ms: int) -> None:
        machine.hardware.clock_offset_s = self._random.randint(-skew_ms, skew_ms) / 1000

    def _slow_execution(self) -> None:
        execution_ms = self._random.randint(0, self._options.execution_ms)
        machine = self._random_machine()
        machine.execution_ms = execution_ms
        self.world.count("execution slow", machine.index)
