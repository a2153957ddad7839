"""A search for the strategy with which faulty validators delay a payment the longest.

The validators are as many as the set tolerates. They send only valid messages, so nothing penalizes
them. The honest validators are connected, keep up with the load, and have correct clocks. Some
runs begin after an outage, with the longer timeouts that it leaves. The simulator
(:mod:`tests.simulation`) covers lies, crashes, slow links and load.

* ``strategy`` lists what a faulty validator can choose, and changes such choices at random.
* ``adversary`` plays one strategy on the test bed, and times the payments.
* ``search`` climbs from random strategies to worse ones.
* ``strategies/`` has the worst ones that were found, which the tests replay.

The search samples, so it proves no bound. ``python -m tests.testbed.delays --help`` explains it.
"""
