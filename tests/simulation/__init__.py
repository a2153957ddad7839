"""A deterministic simulator that runs whole networks of real nodes under injected faults.

A seed determines the size of the network, its faults, its Byzantine validators and every random
choice, so a failing seed can be replayed exactly. A run injects faults, then heals the network and
requires progress. The invariants in :mod:`tests.simulation.checker` are checked throughout.

* **Real**: everything from ``node.node.Node`` down, including its asyncio tasks, admission, gossip,
  the fetcher, the connections' queues, Ed25519, the signer marker and LevelDB.
* **Replaced**, by :mod:`tests.testbed`: the clocks, the random source, worker threads, TCP and TLS.
  Failed writes and damaged records are raised in front of LevelDB.
* **Not seen**: CPU budgets and overload, because computation takes no virtual time. Nor HTTP, races
  between real threads, torn writes, pruning or snapshots.

Modules:

* ``options`` derives a run's parameters from its seed, and ``simulation`` drives its phases.
* ``universe`` builds the genesis, ``world`` assembles the network, and ``machine`` is one node.
* ``observer`` connects a running node to the ``checker``, and ``liveness`` checks for progress.
* ``timed_runs`` times payments during mild faults. ``long_runs`` lets nodes fall behind the small
  ``limits``.
* ``workload`` submits transfers and governance changes.
* ``edge`` loses, repeats and reorders messages, ``disk`` fails, and ``faults`` decides when.
* ``leaders`` makes a validator slow, distant or otherwise a bad leader while it stays connected.
* ``byzantine``, ``twins``, ``puppets`` and ``forgery`` implement the Byzantine validators.
* The tests script situations that random runs rarely reach, each in a ``scenario``.
* ``mutants`` injects known bugs, to confirm that the simulator detects them.
* ``logs`` adds the nodes' logs to the trace.
* ``workers`` has the functions that the command runs in its worker processes.

A failure prints the command that replays it. Turn a failing seed into a scenario or a unit test,
because the run of a seed changes with the code.
"""
