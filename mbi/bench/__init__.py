"""The benchmark behind ``mbi bench``, which measures throughput and latency to finality.

* :mod:`~mbi.bench.target` describes the network under test.
* :mod:`~mbi.bench.funds` creates and funds the accounts.
* :mod:`~mbi.bench.load` defines the workloads and signs the transactions.
* :mod:`~mbi.bench.run` runs one stage after another, and :mod:`~mbi.bench.search` chooses the
  stages that find the knee of the curve.
* :mod:`~mbi.bench.generator` sends the load of one stage, using :mod:`~mbi.bench.http`, and fills a
  :mod:`~mbi.bench.recording` with the outcomes that :mod:`~mbi.bench.reader` finds in the blocks.
* :mod:`~mbi.bench.usage` samples the CPU time, and :mod:`~mbi.bench.bottleneck` uses the samples
  to decide what limited the throughput.
* :mod:`~mbi.bench.latency_target` decides whether a stage met the target of ``--p99``.
* :mod:`~mbi.bench.integrity` verifies afterwards that the nodes agree and the balances are right.
* :mod:`~mbi.bench.verdict` decides the run's verdict and exit code.
* :mod:`~mbi.bench.result` writes the result and the HTML report.
* :mod:`~mbi.bench.saved` reads results again, :mod:`~mbi.bench.comparison` puts them side by side,
  and :mod:`~mbi.bench.comparison_page` draws them.
"""
