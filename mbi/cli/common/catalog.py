"""The catalog of top-level commands.

``mbi --help`` is printed from these tables alone, so it does not have to import the commands and
their dependencies.
"""

from typing import Final, NamedTuple


class CommandEntry(NamedTuple):
    """A top-level command."""

    module: str
    """Module that defines the command, in a function with the command's name. The commands in
    ``RECORD_COMMANDS`` are built by the module's ``make_record_group`` instead."""
    summary: str
    """One-line description for ``mbi --help``."""


class RecordCommand(NamedTuple):
    """A kind of ledger record that has the commands ``mbi KIND list`` and ``mbi KIND show``."""

    summary: str
    lookup_field: str
    """Field of the record that ``show`` takes as its argument. A key's name can stand for an
    address."""
    example: str
    """Example value of that field, for the help text."""


# This table is not derived from the ledger's record classes: importing them would slow down
# `mbi --help`, and some record types are internal and need no command.
RECORD_COMMANDS: Final = {
    "account": RecordCommand("Create accounts; show their balances and statements.", "id", "alice"),
    "asset": RecordCommand("Show assets, such as money, and their holders.", "id", "issuer/MYR"),
    "organisation": RecordCommand("Show the member organisations.", "id", "issuer"),
    "licence": RecordCommand("Show the licences that organisations hold.", "holder", "issuer"),
    "title": RecordCommand(
        "Show titles to unique property, such as land.", "id", "gov-2/LAND:GRN-1024"
    ),
    "settlement": RecordCommand("Show settlements (atomic exchanges of assets).", "id", "5f0c..."),
    "order": RecordCommand("Show the holds that enforcement agencies ordered.", "id", "5f0c..."),
    "anchor": RecordCommand(
        "Show document hashes recorded on the chain.", "reference", "invoice-17"
    ),
}

SECTIONS: Final = {
    "Run a local network": {
        "dev": CommandEntry("mbi.cli.dev", "Run a local network until Ctrl-C."),
        "localnet": CommandEntry(
            "mbi.cli.localnet", "Create and run a local network in the background."
        ),
    },
    "Submit transactions": {
        "tx": CommandEntry("mbi.cli.tx.commands", "Build, sign, submit and track transactions."),
        "account": CommandEntry("mbi.cli.queries", RECORD_COMMANDS["account"].summary),
        "keys": CommandEntry("mbi.cli.keys", "Create and manage key files."),
    },
    "Benchmark": {
        "bench": CommandEntry("mbi.cli.bench", "Measure throughput and latency."),
    },
    "Read the ledger": {
        **{
            name: CommandEntry("mbi.cli.queries", record.summary)
            for name, record in RECORD_COMMANDS.items()
            if name != "account"
        },
        "attestation": CommandEntry("mbi.cli.queries", "Show who has attested a document."),
        "block": CommandEntry("mbi.cli.queries", "Show blocks."),
        "audit": CommandEntry(
            "mbi.cli.operator.audit", "Verify the chain and proofs without trusting a node."
        ),
    },
    "Operate a network": {
        "status": CommandEntry("mbi.cli.status", "Show the height, role and readiness of a node."),
        "wait": CommandEntry(
            "mbi.cli.status", "Wait until a node is ready or reaches a block height."
        ),
        "validators": CommandEntry("mbi.cli.queries", "List the current validators."),
        "member": CommandEntry(
            "mbi.cli.operator.member", "Create an organisation's keys, nodes and member file."
        ),
        "genesis": CommandEntry("mbi.cli.operator.genesis", "Create and validate genesis files."),
        "node": CommandEntry("mbi.cli.operator.node", "Set up and run a single node."),
        "network": CommandEntry(
            "mbi.cli.operator.network", "Change validators, parameters or organisation settings."
        ),
        "version": CommandEntry(
            "mbi.cli.status", "Print the versions of mbi and its dependencies."
        ),
    },
}
"""The commands that ``mbi --help`` lists, by heading and name."""

COMMANDS: Final = {
    **{name: entry for section in SECTIONS.values() for name, entry in section.items()},
    # Only the Helm chart runs this command, so it is in no section.
    "pod": CommandEntry("mbi.pods.command", "Prepare and stop nodes on Kubernetes."),
}
"""All top-level commands by name."""
