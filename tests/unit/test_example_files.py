"""The examples explain a missing or malformed file, before they contact a node."""

import runpy
from pathlib import Path
from typing import Final

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

import mbi

EXAMPLES: Final = Path(__file__).parents[2] / "examples"


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("pay.py URL missing.pem TO 1 a", "nothing was sent.*missing.pem cannot be read"),
        ("pay.py URL text.pem TO 1 a", "nothing was sent.*not an unencrypted PEM key"),
        ("pay.py URL encrypted.pem TO 1 a", "nothing was sent.*not an unencrypted PEM key"),
        ("pay.py http://user:secret@node key.pem TO 1 a", "nothing was sent.*no password in URL"),
        ("credentials.py .", "is not empty"),
        ("watcher.py", "Usage: watcher.py"),
    ],
)
def test_unusable_file_ends_an_example_with_a_message(
    command: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    mbi.Key.generate().save("key.pem")
    encrypted_key = Ed25519PrivateKey.generate().private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"sesame"),
    )
    Path("encrypted.pem").write_bytes(encrypted_key)
    Path("text.pem").write_text("no key")

    arguments = command.split()
    monkeypatch.setattr("sys.argv", arguments)
    with pytest.raises(SystemExit, match=message):
        runpy.run_path(str(EXAMPLES / arguments[0]), run_name="__main__")
