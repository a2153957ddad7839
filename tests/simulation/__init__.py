"""A deterministic simulator that runs whole networks with virtual time and injected faults.

The simulated nodes run the production consensus engine, ledger, block handling and storage code.
Time, the network and the disks are simulated, in a single thread. A seed determines the size of the
network, its faults, its Byzantine validators and every random choice, so a failing seed can be
replayed event by event. A run injects faults, then heals the network and requires progress. The
invariants in :mod:`tests.simulation.checker` are checked throughout.

Modules:

* ``options`` derives a run's parameters from its seed, and ``simulation`` drives its phases.
* ``liveness`` checks for progress. ``long_runs`` lets nodes fall behind the small ``limits``.
* ``universe`` builds the keys and the genesis, and ``world`` assembles the network.
* ``process`` and ``components`` connect the production components of one node to the simulator.
* ``workload`` submits transfers and governance changes.
* ``hardware`` simulates time, links and disks, and ``faults`` decides when they fail.
* ``leaders`` makes a validator slow, distant or otherwise a bad leader while it stays connected.
* ``byzantine``, ``puppets`` and ``forgery`` implement the Byzantine validators.
* ``test_scenarios``, ``test_stalling``, ``test_catching_up`` and ``test_joiners`` script situations
  that random runs rarely reach.
* ``mutants`` injects known bugs, to confirm that the simulator detects them.
* ``workers`` has the functions that the command runs in its worker processes.

Some Byzantine validators send only true data, but late, in small pages or without a certificate,
and the time for which they can delay finality is bounded. About a fifth of the seeds are long runs.

A failure prints the command that replays it. Turn a failing seed into a scenario or a unit test,
because the run of a seed changes with the code.

The simulator does not cover asyncio tasks, threads, TLS, LevelDB, HTTP or the bandwidth of links.
"""
