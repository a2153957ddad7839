"""The benchmark behind ``mbi bench run``, which measures throughput and latency to finality.

* :mod:`~mbi.bench.load` defines the workloads, funds accounts and signs the transactions.
* :mod:`~mbi.bench.run` sends them, using :mod:`~mbi.bench.http`, and records when they finalize.
* :mod:`~mbi.bench.integrity` verifies afterwards that the nodes agree and the balances are right.
* :mod:`~mbi.bench.result` computes the statistics and renders the HTML report.
"""
