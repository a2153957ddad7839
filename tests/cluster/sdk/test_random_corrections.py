"""Honest officers correct a run at random, and in the end everybody on its list is paid once.

The commands run in this process, against a real node. One command interrupts another at a fixed
point, such as its question, so that a seed replays exactly. ``CORRECTION_SEEDS=100`` tries more.
"""

import os
import random
import re
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import mbi
from mbi.cli.tx.pay_run import job
from mbi.testing import Devnet
from tests.cluster.sdk.conftest import MYR, registration
from tests.cluster.sdk.lag import stopping_now
from tests.cluster.sdk.pay_runs import Office, new_office
from tests.cluster.sdk.proxy import BATCH, Incoming, Proxy, Reply
from tests.unit.mbi.commands import mbi as command

pytestmark = pytest.mark.usefixtures("terminal")

SEEDS = range(int(os.environ.get("CORRECTION_SEEDS", "1")))
STEPS = 8
PEOPLE = 6

People = dict[int, str]
"""A list: the address of each person."""


class Revision(NamedTuple):
    people: People
    height: int


class Payroll:
    def __init__(self, office: Office, proxy: Proxy, seed: int, *, has_two_machines: bool) -> None:
        self.random = random.Random(seed)
        self.office = office
        self.net = office.run.net
        self.has_two_machines = has_two_machines
        self.treasury = self.net.client.account(*office.keys.values(), address=office.treasury)
        self.owners: dict[str, int] = {}
        self.unregistered: list[mbi.Key] = []
        self.first = {person: self.new_address(person) for person in range(PEOPLE)}
        self.lists: dict[str, People] = {}
        """Each list that a command has seen, by its hash."""
        self.hooks: dict[str, list[Callable[[], None]]] = {}
        """The actions that interrupt the next command, by the point at which they do so."""
        self.held: list[Incoming] = []
        self.is_crashing = False
        self.given_up: set[str] = set()
        self.commands = 0
        self.proxy = proxy
        proxy.always(BATCH, self.on_batch)

    def new_address(self, person: int) -> str:
        key = mbi.Key.generate()
        self.owners[key.address] = person
        if self.random.random() < 0.3:
            self.net.account("issuer").send(registration(key))
        else:
            self.unregistered.append(key)
        return key.address

    def on_batch(self, request: Incoming) -> Reply:
        if self.is_crashing and b"run/" not in request.body:
            self.held.append(request)
            return Reply(401, b"The command ends here, but its payments are on their way.")
        return request.forward()

    def reach(self, point: str) -> None:
        for action in self.hooks.pop(point, []):
            action()

    def revisions(self) -> list[Revision]:
        found: list[Revision] = []
        name = f"run/{self.office.run.name}"
        while True:
            reference = f"{name}/{len(found) + 1}" if found else name
            try:
                anchor = self.net.client.get(
                    f"/v1/anchors/{self.office.treasury}", reference=reference
                )
            except mbi.ApiProblem:
                return found
            found.append(Revision(self.lists[anchor["document"]], anchor["height"]))

    def pay(self, people: People, options: str = "") -> str:
        """Run the commands of the officers, and return the last one's messages."""
        self.commands += 1
        file = Path(f"list-{self.commands}.csv")
        file.write_text("to,amount\n" + "".join(f"{to},1.00\n" for to in people.values()))
        rows = "".join(sorted(f"{to},100\n" for to in people.values()))
        self.lists[sha256(f"{MYR}\n{rows}".encode()).hexdigest()] = people

        def run(officer: str, own: str) -> str:
            line = self.office.line(officer, f"{own} {options}")
            return command(line.replace("wages.csv", file.name), None).err

        if not self.has_two_machines:
            return run("ana", "--from ben/ben.pem")
        approval = Path(f"approval-{self.commands}.json")
        messages = run("ana", f"{self.office.cosigner('ben')} --out {approval}")
        return run("ben", f"--approval {approval}") if approval.exists() else messages

    # --- The steps --------------------------------------------------------------------------------

    def repeat(self) -> None:
        """Repeat any list that was ever anchored, perhaps with its old option."""
        revisions = self.revisions()
        number = self.random.choice([len(revisions), self.random.randint(1, len(revisions))])
        self.pay(revisions[number - 1].people, self.random.choice(["", f"--revision {number}"]))

    def correct(self) -> None:
        """Replace or remove an address, even a paid one, and follow the command's advice."""
        people = dict(self.revisions()[-1].people)
        person = self.random.randrange(PEOPLE)
        if self.random.random() < 0.3 and person in people and len(people) > 1:
            del people[person]
        else:
            people[person] = self.new_address(person)
        self.revise(people)

    def revise(self, people: People) -> None:
        if number := re.search(r"--revision (\d+)", self.pay(people)):
            self.settle_held_payments(people)
            self.pay(people, number[0])

    def crash(self) -> None:
        self.register()
        self.is_crashing = True
        self.pay(self.revisions()[-1].people)
        self.is_crashing = False

    def register(self, share: float = 0.4) -> None:
        """Let some failed lines become payable, also those that were replaced or removed."""
        keys = [key for key in self.unregistered if self.random.random() < share]
        self.unregistered = [key for key in self.unregistered if key not in keys]
        if keys:
            self.net.account("issuer").send(*map(registration, keys))

    def forget_question(self) -> None:
        point = self.random.choice(
            ["question", "window"] if self.has_two_machines else ["question"]
        )
        self.hooks[point] = [self.correct, self.register]
        self.pay(self.revisions()[-1].people)

    def correct_while_another_pays(self) -> None:
        self.hooks["anchor"] = [self.register, self.repeat]
        self.correct()

    def correct_simultaneously(self) -> None:
        self.hooks[self.random.choice(["question", "anchor"])] = [self.correct]
        self.correct()

    def repeat_at_a_node_that_is_behind(self) -> None:
        """Replace an address that cannot be paid yet, and repeat the list from before that."""
        people = self.revisions()[-1].people
        failing = [key for key in self.unregistered if key.address in people.values()]
        behind = stopping_now(self.net.client)
        if failing:
            key = self.random.choice(failing)
            self.unregistered.remove(key)
            person = self.owners[key.address]
            self.revise(people | {person: self.new_address(person)})
            self.net.account("issuer").send(registration(key))
        current, self.proxy.rule = self.proxy.rule, behind
        self.pay(people)
        self.proxy.rule = current

    def settle_held_payments(self, people: People) -> None:
        """Let a crashed command's payments arrive before the next anchor, or give them up."""
        if not self.held:
            return
        if self.random.random() < 0.5:
            self.hooks.setdefault("anchor", []).insert(0, self.deliver_held_payments)
            return
        for address in self.revisions()[-1].people.values():
            if address not in people.values():
                try:
                    self.treasury.give_up(f"{self.office.run.name}/{address}")
                except mbi.IdempotencyConflict:
                    continue  # It was paid, which the revision must find out by itself.
                self.given_up.add(address)

    def deliver_held_payments(self) -> None:
        while self.held:
            request = self.held.pop()
            request.target = f"{BATCH}?wait=finalized&timeout=30"
            request.forward()

    def debits(self) -> list[Any]:
        path = f"/v1/accounts/{self.office.treasury}/statement"
        return [line for line in self.net.client.items(path) if line["amount"].startswith("-")]

    def finish(self) -> People:
        """Remove every obstacle as the command advises, pay the list, and return it."""
        people = dict(self.revisions()[-1].people)
        for person, address in people.items():
            if address in self.given_up:
                people[person] = self.new_address(person)
        people |= {self.owners[it["counterparty"]]: it["counterparty"] for it in self.debits()}
        self.register(share=1)
        self.revise(people)
        return people

    def check(self, people: People) -> None:
        debits = self.debits()
        assert sorted(line["counterparty"] for line in debits) == sorted(people.values())
        revisions = self.revisions()
        for line in debits:
            *_, in_force = (each for each in revisions if each.height < line["height"])
            assert line["counterparty"] in in_force.people.values(), "a removed line was paid"


@pytest.mark.parametrize("has_two_machines", [False, True], ids=["one officer", "two officers"])
@pytest.mark.parametrize("seed", SEEDS)
def test_everybody_is_paid_once_and_nobody_after_his_removal(
    net: Devnet, proxy: Proxy, monkeypatch: pytest.MonkeyPatch, seed: int, has_two_machines: bool
) -> None:
    payroll = Payroll(new_office(net), proxy, seed, has_two_machines=has_two_machines)

    def interrupt(name: str, point: str) -> None:
        original = getattr(job, name)

        def interrupted(*arguments: Any, **options: Any) -> None:
            payroll.reach(point)
            original(*arguments, **options)

        monkeypatch.setattr(job, name, interrupted)

    interrupt("confirm", "question")
    interrupt("wait_for_window", "window")
    interrupt("anchor_list", "anchor")
    payroll.pay(payroll.first)
    steps = [
        payroll.repeat,
        payroll.correct,
        payroll.crash,
        payroll.register,
        payroll.forget_question,
        payroll.correct_while_another_pays,
        payroll.correct_simultaneously,
    ]
    chosen = payroll.random.choices(steps, k=STEPS - 1)
    # This step comes early, while the list still has lines that fail.
    chosen.insert(payroll.random.randrange(2), payroll.repeat_at_a_node_that_is_behind)
    for step in chosen:
        step()
        payroll.hooks.clear()
    payroll.register()
    payroll.deliver_held_payments()
    payroll.repeat()
    payroll.check(payroll.finish())
