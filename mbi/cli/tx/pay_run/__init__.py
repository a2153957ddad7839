"""``mbi tx send-many``, which pays a list so that each address is paid at most once.

Start reading at ``job``, which ``command`` starts. The other modules, in the order of their use::

    options                                   who signs, and what happens to the signatures
    payment_list, written_amounts             reading the CSV file
    columns, statuses                         the columns that may contradict its payments
    run, anchor                               the lines of a run, and what the ledger knows of them
    officers, approval, approval_file         signatures that pass from one officer to the next
    checks, revisions, memos, statement       the reasons to send nothing
    preview, trial, daily_limit               what the user sees first, and --dry-run
    paying                                    sending the anchor and the payments
    report, sheet                             the outcome of each line
"""
