"""Whole nodes on virtual time, a hostile network and crashing disks.

One seed is one run, in one thread, with one random source: it expands to options (how many
validators, which faults, who is Byzantine, whether the set changes), runs a network of nodes
through a phase of any faults and a phase of healing, and checks the invariants listed in
:mod:`tests.simulation.checker` at every event. Equal seeds give equal runs, event by event.

Where to look: ``options`` what a seed may be; ``simulation`` how a run goes; ``world`` who is in
it, ``universe`` what there is before the first block; ``process`` and ``ledger`` when a node does
what production code tells it; ``workload`` what people do; ``hardware`` and ``faults`` what goes
wrong; ``byzantine``, ``puppets`` and ``forgery`` who does wrong; ``checker`` what must hold;
``test_scenarios`` runs told by hand; ``mutants`` defences removed on purpose, to see that the
checker notices. What it does not cover: ``CONTRIBUTING.md``, Campaigns.
"""
