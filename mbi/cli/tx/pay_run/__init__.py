"""``mbi tx send-many``, which pays a list so that each address is paid at most once.

Start reading at ``job``, which ``command`` starts. :mod:`mbi.pay_run` reads the list and holds the
lines of a run. The other modules, in the order of their use::

    options                                   who signs, and what happens to the signatures
    officers, approval, approval_file         signatures that pass from one officer to the next
    checks, revisions, memos, statement       the reasons to send nothing
    repeats                                   the same lines under another name
    preview, trial, daily_limit               what the user sees first, and --dry-run
    paying                                    sending the anchor and the payments
    report                                    the outcome of each line
"""
