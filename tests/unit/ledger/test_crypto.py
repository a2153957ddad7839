"""Ed25519 verification according to ZIP 215, key validation, and protection of secrets."""

import pickle
import subprocess
import sys
import threading
from functools import cache

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from hypothesis import given
from hypothesis import strategies as st

from ledger import crypto
from ledger.crypto import (
    IS_NATIVE,
    SignatureItem,
    SigningKey,
    validate_public_key,
    verify,
    verify_each,
    verify_many,
)
from ledger.errors import InvariantViolation, WeakPublicKey
from tests.support import zip215
from tests.support.genesis import make_key

secrets = st.integers(min_value=1, max_value=zip215.L - 1)
torsion = st.sampled_from(zip215.TORSION)

DEADLINE_S = 20.0


def cofactorless_verify(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Verify as OpenSSL does, without the cofactor."""
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True


@given(secret=secrets, message=st.binary(max_size=99), in_r=torsion, in_key=torsion)
def test_a_signature_with_a_low_order_component_is_valid(
    secret: int, message: bytes, in_r: zip215.Point, in_key: zip215.Point
) -> None:
    """Batch verification cannot reliably detect such components, so the rule accepts them."""
    public_key, signature = zip215.sign(secret, message, in_r, in_key)
    assert verify(public_key, message, signature)
    assert not verify(public_key, message + b"x", signature)
    if in_key is not zip215.TORSION[0]:
        with pytest.raises(WeakPublicKey):
            validate_public_key(public_key)


@given(data=st.data())
def test_verification_agrees_with_the_reference_implementation(data: st.DataObject) -> None:
    """The key and R are non-canonical encodings or random bytes, and S is near its limits."""
    point = st.sampled_from(zip215.LOW_ORDER_ENCODINGS) | st.binary(min_size=32, max_size=32)
    number = st.sampled_from([0, 1, zip215.L - 1, zip215.L, zip215.L + 1, 2**256 - 1])
    public_key, r = data.draw(point), data.draw(point)
    signature = r + data.draw(number).to_bytes(32, "little")
    assert verify(public_key, b"", signature) is zip215.verify(public_key, b"", signature)


@pytest.mark.parametrize("encoding", zip215.LOW_ORDER_ENCODINGS, ids=bytes.hex)
def test_low_order_keys_are_rejected(encoding: bytes) -> None:
    """With such a key, a signature with S = 0 is valid for every message."""
    assert verify(encoding, b"any message", encoding + bytes(32))
    with pytest.raises(WeakPublicKey):
        validate_public_key(encoding)


@given(public_key=st.binary(max_size=99), signature=st.binary(max_size=99))
def test_inputs_of_the_wrong_length_fail_verification_without_raising(
    public_key: bytes, signature: bytes
) -> None:
    """Bytes also cannot be moved between the signature and the message."""
    key = make_key("alice")
    assert not verify(key.public_key, b"", signature)
    assert not verify(public_key, b"", key.sign(b""))
    assert not verify(key.public_key, signature, key.sign(b"m" + signature) + b"m")
    with pytest.raises(WeakPublicKey):
        validate_public_key(public_key)


@given(seed=st.binary(min_size=32, max_size=32), message=st.binary(max_size=300))
def test_two_libraries_agree_on_honest_signatures(seed: bytes, message: bytes) -> None:
    ours = SigningKey(seed)
    theirs = Ed25519PrivateKey.from_private_bytes(seed)
    signature = ours.sign(message)
    assert theirs.public_key().public_bytes_raw() == ours.public_key
    assert theirs.sign(message) == signature
    assert verify(ours.public_key, message, signature)
    assert not verify(ours.public_key, message + b"x", signature)
    validate_public_key(ours.public_key)


sign = cache(zip215.sign)
"""The reference implementation takes milliseconds per signature, so its results are cached."""


@st.composite
def items(draw: st.DrawFn) -> SignatureItem:
    """Generate valid signatures with and without torsion, corrupted ones and random bytes."""
    message = draw(st.sampled_from([b"", b"message"]))
    in_r, in_key = draw(torsion), draw(torsion)
    public_key, signature = sign(draw(st.integers(1, 2)), message, in_r, in_key)
    corrupted = st.binary(max_size=70) | st.just(signature[:32] + b"\xff" * 32)
    return (
        draw(st.just(public_key) | st.sampled_from(zip215.LOW_ORDER_ENCODINGS)),
        draw(st.just(message) | st.binary(max_size=2)),
        draw(st.just(signature) | corrupted),
    )


@given(batch=st.lists(items(), max_size=12))
def test_batch_verification_agrees_with_single_verification(batch: list[SignatureItem]) -> None:
    """Nodes form different batches, so a single disagreement would fork the network."""
    single_results = [verify(*item) for item in batch]
    assert verify_each(batch) == single_results
    assert verify_many(batch) == single_results
    assert all(
        verify_many(
            [item for item, is_valid in zip(batch, single_results, strict=True) if is_valid]
        )
    )


@pytest.mark.skipif(not IS_NATIVE, reason="native/ is not installed: needs Rust")
def test_batch_verification_releases_the_gil() -> None:
    key = make_key("alice")
    batch = [(key.public_key, b"", key.sign(b""))] * 20_000
    checking = threading.Thread(target=verify_many, args=[batch])
    interval = sys.getswitchinterval()
    sys.setswitchinterval(DEADLINE_S)  # Disables forced switches between threads.
    try:
        checking.start()
        assert checking.is_alive()
    finally:
        sys.setswitchinterval(interval)
        checking.join()


def test_the_self_test_passes_without_the_native_extension() -> None:
    program = (
        "import sys; sys.modules['mbi_signatures'] = None\n"
        "from ledger import crypto\n"
        "crypto.self_test()\n"
        "print(crypto.IS_NATIVE)\n"
    )
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert run.stdout == "False\n"


def test_the_self_test_detects_a_library_with_a_different_rule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node that rejects signatures that others accept would fork, so it must not start."""
    crypto.self_test()
    monkeypatch.setattr(crypto, "verify", cofactorless_verify)
    with pytest.raises(InvariantViolation, match="ed25519_rule"):
        crypto.self_test()


def test_a_signing_key_does_not_reveal_its_secret_in_repr_or_pickle() -> None:
    seed = b"canary-canary-canary-canary-0123"
    key = SigningKey(seed)
    shown = repr(key) + str(key) + f"{key}"
    assert seed.hex() not in shown
    assert "canary" not in shown
    with pytest.raises(TypeError):
        pickle.dumps(key)
