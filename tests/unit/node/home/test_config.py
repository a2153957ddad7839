"""The configuration is read from a file and the environment, and errors name the invalid key."""

from pathlib import Path

import msgspec
import pytest

from node.errors import ConfigError
from node.home.config import (
    ConsensusConfig,
    HttpConfig,
    LogConfig,
    P2pConfig,
    PeerEntry,
    load_config,
)

NODE_ID = "ab" * 32
PEER = f'[[p2p.peers]]\nname = "com-1"\nnode_id = "{NODE_ID}"\n'
OPERATIONS = Path(__file__).parents[4] / "docs" / "operating" / "configuration.md"


def write(home: Path, text: str) -> Path:
    (home / "config.toml").write_text(text)
    return home


def test_an_empty_file_gives_loopback_defaults(tmp_path: Path) -> None:
    """By default, a node listens only on the loopback interface."""
    config = load_config(write(tmp_path, ""), {})
    assert (config.http.host, config.p2p.host) == ("127.0.0.1", "127.0.0.1")
    assert (config.http.port, config.p2p.port) == (26101, 26100)


def test_peers_are_read_with_and_without_an_address(tmp_path: Path) -> None:
    text = PEER + 'address = "10.0.0.7:26110"\n'
    text += f'[[p2p.peers]]\nname = "obs-1"\nnode_id = "{"cd" * 32}"'
    assert load_config(write(tmp_path, text), {}).p2p.peers == (
        PeerEntry("com-1", NODE_ID, "10.0.0.7:26110"),
        PeerEntry("obs-1", "cd" * 32),
    )


def test_the_environment_overrides_the_file(tmp_path: Path) -> None:
    home = write(tmp_path, "[http]\nport = 5000\n")
    config = load_config(home, {"MBI_HTTP__PORT": "6000", "MBI_LOG__LEVEL": "debug", "PATH": "/"})
    assert (config.http.port, config.log.level) == (6000, "debug")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("colour = 1", "unknown field `colour`"),
        ("[http]\nprot = 2", "unknown field `prot` - at `http`"),
        ("[http]\ncpu_percent = 0", ">= 1 - at `http.cpu_percent`"),
        (
            "[http]\ntrusted_clients = ['10.0.0.1/8']",
            "trusted_clients: 10.0.0.1/8 has host bits set",
        ),
        ("[http]\ntrusted_proxies = ['proxy']", "trusted_proxies: 'proxy' does not appear"),
        ("[http]\ntrusted_proxies = ['::ffff:10.0.0.1']", "write it as an IPv4 address"),
        ("[http]\nallowed_origins = ['https://shop.example/']", "would never match"),
        ("[http]\nallowed_origins = ['https://shop.example:443']", "would never match"),
        ("[http]\nallowed_origins = ['*']", "would never match"),
        ("[http]\nallowed_hosts = ['node.example:443']", "would never match"),
        ("[http]\nport = 65536", "<= 65535 - at `http.port`"),
        ("http = 5", "Expected `object`, got `int` - at `http`"),
        ('[log]\nlevel = "warn"', "level: 'warn' is not one of debug, info, warning, error"),
        ('[log]\nformat = "text"', "format: 'text' is not one of json, console - at `log`"),
        ("[consensus]\nmin_block_interval_ms = true", "got `bool` - at `consensus.min_block_inter"),
        ('[[p2p.peers]]\nname = "x"\nnode_id = "AB"', "at `p2p.peers[0].node_id`"),
        (PEER + 'address = "10.0.0.7"', "'10.0.0.7' must look like host:port"),
        (PEER + 'address = "10.0.0.7:65536"', "'10.0.0.7:65536' must look like host:port"),
        (PEER + PEER, "com-1 and com-1 have the same node_id"),
    ],
)
def test_an_invalid_setting_is_rejected_with_its_name(
    tmp_path: Path, text: str, expected: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config(write(tmp_path, text), {})
    assert expected in str(caught.value)


def test_an_invalid_environment_variable_is_rejected_with_its_name(tmp_path: Path) -> None:
    for name, value in (("MBI_HTTP__SPEED", "1"), ("MBI_P2P__PORT", "many")):
        with pytest.raises(ConfigError, match=f"^{name}: "):
            load_config(write(tmp_path, ""), {"MBI_LOG__LEVEL": "debug", name: value})


def test_an_invalid_setting_in_the_file_names_no_variable(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"config\.toml: .* at `http\.port`"):
        load_config(write(tmp_path, "[http]\nport = -1"), {"MBI_HTTP__HOST": "::1"})


@pytest.mark.parametrize("text", ["[http\n", "\xff"])
def test_broken_toml_is_a_config_error(tmp_path: Path, text: str) -> None:
    (tmp_path / "config.toml").write_bytes(text.encode("latin-1"))
    with pytest.raises(ConfigError, match=r"not valid TOML|saved as UTF-8"):
        load_config(tmp_path, {})


def test_a_missing_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="is this the home of a node"):
        load_config(tmp_path, {})


@pytest.mark.parametrize(
    ("section", "settings"),
    [("http", HttpConfig), ("p2p", P2pConfig), ("consensus", ConsensusConfig), ("log", LogConfig)],
)
def test_every_setting_is_documented_with_its_default(section: str, settings: type) -> None:
    rows = [row for row in OPERATIONS.read_text().splitlines() if row.startswith("|")]
    for setting in msgspec.structs.fields(settings):
        (row,) = (row for row in rows if f"`{section}.{setting.name}`" in row)
        if setting.default and setting.default is not msgspec.NODEFAULT:
            assert str(setting.default) in row.split("|")[2]
