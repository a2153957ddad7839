"""The options that describe a new network for ``mbi dev``, ``localnet init`` and ``compose``."""

from dataclasses import dataclass
from typing import Final

import click
from click.core import ParameterSource

from mbi.errors import UsageError
from mbi.localnet.genesis import DEV_ACCOUNTS, KeySource
from mbi.localnet.members import plan_named_nodes
from mbi.localnet.network import PORT_DEFAULT, LocalNetwork, NodeEntry, plan_nodes
from mbi.localnet.ports import ANY_PORT
from storage.files import path_exists

VALIDATORS_DEFAULT: Final = 4


def _count_or_names(text: str) -> int | list[str]:
    try:
        return int(text)
    except ValueError:
        return [name.strip() for name in text.split(",")]


NETWORK_OPTIONS: Final = (
    click.Option(
        ["--validators"],
        type=int,
        help=f"Number of validators.  [default: {VALIDATORS_DEFAULT}, or one for each name]",
    ),
    click.Option(
        ["--government"],
        type=_count_or_names,
        metavar="NAMES|COUNT",
        help="Members of the government chamber, such as mof,lhdn,jpn. Each gets an organisation "
        "and a validator with its name. Without names, the number of validators in that chamber.  "
        "[default: half, rounded up]",
    ),
    click.Option(
        ["--commercial"],
        type=_count_or_names,
        metavar="NAMES",
        help="Members of the commercial chamber, such as bank-a,bank-b.",
    ),
    click.Option(
        ["--observers"], default=1, help="Number of nodes that follow the chain without voting."
    ),
    click.Option(
        ["--port"],
        default=PORT_DEFAULT,
        help="Port of the first node. Nodes are ten ports apart. With 0, `mbi dev` chooses free "
        "ports.",
    ),
    click.Option(
        ["--seed"],
        help="Derive all keys from this text, so that keys and chain id are reproducible.",
    ),
)


@dataclass(frozen=True)
class NetworkOptions:
    """The values of :data:`NETWORK_OPTIONS`, whose help describes them."""

    validators: int | None
    government: int | list[str] | None
    commercial: int | list[str] | None
    observers: int
    port: int
    seed: str | None

    def plan_nodes(self, port: int, *, in_containers: bool = False) -> tuple[NodeEntry, ...]:
        """Return the nodes, given their first port. Invalid options raise :class:`UsageError`."""
        government, commercial = self.government, self.commercial
        if commercial is None and not isinstance(government, list):
            validators = VALIDATORS_DEFAULT if self.validators is None else self.validators
            return plan_nodes(
                validators, self.observers, port, government, in_containers=in_containers
            )
        if not isinstance(government, list) or not isinstance(commercial, list):
            raise UsageError(
                "give names for both chambers, as in --government mof,jpn --commercial "
                "bank-a,bank-b, or only numbers, as in --validators 5 --government 3"
            )
        nodes = plan_named_nodes(
            government, commercial, self.observers, port, in_containers=in_containers
        )
        members = len(government) + len(commercial)
        if self.validators not in (None, members):
            raise UsageError(
                f"--validators {self.validators} contradicts the {members} names; leave it out"
            )
        return nodes

    def require_match(self, network: LocalNetwork) -> None:
        """Raise :class:`UsageError` if an option that was given contradicts an existing network."""
        government = [node.name for node in network.nodes if node.chamber == "government"]
        commercial = [node.name for node in network.nodes if node.chamber == "commercial"]
        # An observer with a consensus key comes from `mbi localnet node add`, and not from options.
        observers = [
            node
            for node in network.nodes
            if node.role == "observer" and not path_exists(node.home_path / "keys/validator.pem")
        ]
        existing: dict[str, int | list[str]] = {
            "validators": len(government) + len(commercial),
            "government": len(government) if isinstance(self.government, int) else government,
            "commercial": commercial,
            "observers": len(observers),
            "port": ANY_PORT if self.port == ANY_PORT else network.nodes[0].ports[0],
        }
        problem = f"the network in {network.directory} was created with"
        advice = "leave that option out to resume it, or choose another --dir for a new network"
        for name, value in existing.items():
            source = click.get_current_context().get_parameter_source(name)
            if source is ParameterSource.COMMANDLINE and getattr(self, name) != value:
                text = ",".join(value or ["(none)"]) if isinstance(value, list) else value
                raise UsageError(f"{problem} --{name} {text}; {advice}")
        if self.seed is not None:
            first_key = KeySource(self.seed).seed(DEV_ACCOUNTS[0].label).hex()
            if all(account.private_key != first_key for account in network.accounts):
                raise UsageError(f"{problem} another --seed, or with none; {advice}")
