"""The parts of a pay run that know nothing of the command line. This package is private.

* ``payment_list`` and ``written_amounts`` read the CSV file.
* ``columns`` and ``statuses`` find the columns that may contradict its payments.
* ``run`` and ``anchor`` hold the lines of a run, and what the ledger knows of them.
* ``twins`` finds other runs that have the same list, or have paid its lines.
* ``sheet`` saves the outcome of each line.

The command that uses them is in :mod:`mbi.cli.tx.pay_run`.
"""
