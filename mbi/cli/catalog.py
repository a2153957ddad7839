"""The list of top-level commands."""

RECORD_COMMANDS = {
    "account": ("Make accounts, show them and what they did.", "id", "alice"),
    "asset": ("Show assets.", "id", "issuer/MYR"),
    "organisation": ("Show members of the network.", "id", "issuer"),
    "licence": ("Show licences of organisations.", "holder", "issuer"),
    "title": ("Show titles to unique things.", "id", "land/LOTS:GRN-48213"),
    "settlement": ("Show settlements.", "id", "5f0c..."),
    "order": ("Show orders of agencies.", "id", "5f0c..."),
    "anchor": ("Show anchored documents.", "reference", "invoice-17"),
}
"""What has ``mbi NAME list`` and ``show``: purpose, the field that ``show`` takes, and an example.
Not taken from the classes: help would have to load the ledger, and not each is meant for people."""

COMMANDS = {
    "dev": ("mbi.cli.localnet", "Run a local network until Ctrl-C."),
    "localnet": ("mbi.cli.localnet", "Make and run a network on this machine, in the background."),
    "node": ("mbi.cli.node", "Run and inspect one node."),
    "genesis": ("mbi.cli.genesis", "Make and check genesis files."),
    "keys": ("mbi.cli.keys", "Make and look after key files."),
    **{name: ("mbi.cli.queries", purpose) for name, (purpose, _, _) in RECORD_COMMANDS.items()},
    "block": ("mbi.cli.queries", "Show blocks."),
    "validators": ("mbi.cli.queries", "List who votes, and who can be reached."),
    "tx": ("mbi.cli.tx", "Build, sign, send and follow transactions."),
    "network": ("mbi.cli.network", "Change validators, parameters, or what organisations may do."),
    "bench": ("mbi.cli.bench", "Measure throughput and latency to finality."),
    "audit": ("mbi.cli.audit", "Verify instead of trusting."),
    "wait": ("mbi.cli.tools", "Wait until a node is ready, or has reached a height."),
    "doctor": ("mbi.cli.tools", "Look for what could stop a node from working."),
    "version": ("mbi.cli.tools", "Print the versions of this software and of what it runs on."),
    "completions": ("mbi.cli.tools", "Print a completion script for your shell."),
}
"""Module and purpose of each command, which has the name of its function."""
