"""Reads and writes TOML files with settings, for nodes and for the ``mbi`` command.

Every command imports this module, so the module must not import anything that is slow to load.
"""

import tomllib
from pathlib import Path
from typing import Any, Final

import msgspec
import tomli_w

from ledger.errors import TooLarge, hide_secrets
from node.errors import ConfigError
from storage.files import read_file

TOML_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit on a file with settings. A real one has a few kilobytes."""


def read_toml(path: Path) -> dict[str, Any]:
    """Read a TOML file.

    Raises:
        ConfigError: The file is missing, too large, or not valid TOML.
    """
    try:
        return tomllib.loads(read_file(path, TOML_BYTES_MAX).decode("utf-8-sig"))
    except TooLarge as error:
        raise ConfigError(f"{path}: {error}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"{path}: the file must be saved as UTF-8") from error
    except FileNotFoundError as error:
        raise ConfigError(f"{path}: file not found; is this the home of a node?") from error
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{path}: not valid TOML: {error}") from error


def format_toml(document: dict[str, Any]) -> str:
    """Return a document as TOML text. Settings that are None are omitted, as TOML has no null."""
    return tomli_w.dumps(_without_nulls(document))


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    if isinstance(value, list | tuple):
        return [_without_nulls(item) for item in value]
    return value


def parse_settings[T](document: dict[str, Any], kind: type[T], source: str) -> T:
    """Validate raw settings and convert them to a typed record.

    Args:
        document: The settings as read from TOML or the environment.
        kind: The ``msgspec`` struct type that describes the settings.
        source: The origin of the settings, such as a file name, for the error message.

    Returns:
        An instance of ``kind``.

    Raises:
        ConfigError: A setting is unknown, missing or invalid.
    """
    try:
        # The conversion is not strict, because numbers from the environment arrive as strings.
        return msgspec.convert(document, kind, strict=False)
    except msgspec.ValidationError as error:
        # msgspec names a setting as "$.http.port". Show it as "http.port".
        reason = hide_secrets(str(error).replace("$.", ""))
        raise ConfigError(f"{source}: {reason}") from None
