"""The click options and arguments of the commands that work on a node's home directory."""

from collections.abc import Callable

import click

from mbi.cli.common.base import EXISTING_DIRECTORY, PATH

members_argument = click.argument("member_files", nargs=-1, type=PATH, metavar="[MEMBER.toml]...")
home_option = click.option(
    "--home",
    type=EXISTING_DIRECTORY,
    required=True,
    help="The node's home directory, with its configuration, keys and database.",
)
force_option = click.option(
    "--force",
    is_flag=True,
    help="Continue although the known validator set has no quorum without this validator.",
)


def setup_options[Command: Callable[..., None]](command: Command) -> Command:
    """Add ``--home``, ``--genesis``, ``--chain-id`` and the member files to a command."""
    options = [
        home_option,
        click.option(
            "--genesis",
            "genesis_file",
            type=PATH,
            help="The genesis file to copy into the home, unless it is already there.",
        ),
        click.option(
            "--chain-id", metavar="HEX", help="Fail unless the genesis has this chain id."
        ),
        members_argument,
    ]
    # Decorators apply from the bottom up, so reversing keeps this order in the help.
    for option in reversed(options):
        command = option(command)
    return command
