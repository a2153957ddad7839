"""A reference implementation of Ed25519 in plain integers, written from protocol section 1.3.

It is far too slow for production. Tests compare the libraries' results with it, and use it to build
signatures that no correct signer would produce.
"""

from hashlib import sha512

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
ROOT_OF_MINUS_ONE = pow(2, (P - 1) // 4, P)

Point = tuple[int, int, int, int]
"""X, Y, Z, T with x = X/Z, y = Y/Z and xy = T/Z, so that adding needs no division."""


def add(a: Point, b: Point) -> Point:
    """Return the sum of two points of -x² + y² = 1 + dx²y² (RFC 8032, 5.1.4)."""
    (x1, y1, z1, t1), (x2, y2, z2, t2) = a, b
    low, high = (y1 - x1) * (y2 - x2) % P, (y1 + x1) * (y2 + x2) % P
    cross, both = 2 * t1 * t2 * D % P, 2 * z1 * z2 % P
    e, f, g, h = high - low, both - cross, both + cross, high + low
    return e * f % P, g * h % P, f * g % P, e * h % P


def is_same(a: Point, b: Point) -> bool:
    """Return whether two points are equal."""
    return (a[0] * b[2] - b[0] * a[2]) % P == 0 == (a[1] * b[2] - b[1] * a[2]) % P


def multiply(factor: int, point: Point) -> Point:
    """Return [factor]point."""
    result = IDENTITY
    while factor:
        if factor & 1:
            result = add(result, point)
        point = add(point, point)
        factor >>= 1
    return result


def read_point(encoded: bytes) -> Point | None:
    """Decode a point from any 32-byte encoding, or return None if it is not on the curve."""
    number = int.from_bytes(encoded, "little")
    sign, y = number >> 255, number % 2**255 % P
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * ROOT_OF_MINUS_ONE % P
    if x * x % P != square:
        return None
    x = x if x % 2 == sign else -x % P
    return x, y, 1, x * y % P


def write_point(point: Point) -> bytes:
    """Return the canonical encoding."""
    inverse = pow(point[2], -1, P)
    x, y = point[0] * inverse % P, point[1] * inverse % P
    return (y | (x % 2) << 255).to_bytes(32, "little")


def challenge(r: bytes, key: bytes, message: bytes) -> int:
    """Return the scalar k of RFC 8032: the hash of R, the key and the message."""
    return int.from_bytes(sha512(r + key + message).digest(), "little") % L


def verify(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether a signature is valid according to ZIP 215."""
    if len(key) != 32 or len(signature) != 64:
        return False
    r, s = signature[:32], int.from_bytes(signature[32:], "little")
    key_point, r_point = read_point(key), read_point(r)
    if s >= L or key_point is None or r_point is None:
        return False
    right = add(r_point, multiply(challenge(r, key, message), key_point))
    return is_same(multiply(8 * s, BASE), multiply(8, right))


def sign(secret: int, message: bytes, torsion_r: Point, torsion_key: Point) -> tuple[bytes, bytes]:
    """Return key and signature of a secret number, with a low-order point added to A and to R."""
    nonce = int.from_bytes(sha512(secret.to_bytes(32, "little") + message).digest(), "little") % L
    key = write_point(add(multiply(secret, BASE), torsion_key))
    r = write_point(add(multiply(nonce, BASE), torsion_r))
    s = (nonce + challenge(r, key, message) * secret) % L
    return key, r + s.to_bytes(32, "little")


def sign_differently(seed: bytes, message: bytes) -> bytes:
    """Return a valid signature of an ordinary key that is not the one of RFC 8032."""
    hashed = int.from_bytes(sha512(seed).digest()[:32], "little")
    secret = hashed % 2**254 // 8 * 8 + 2**254  # RFC 8032, section 5.1.5.
    _, signature = sign(secret, message, IDENTITY, IDENTITY)
    return signature


IDENTITY: Point = (0, 1, 1, 0)


def _read(encoded: bytes) -> Point:
    point = read_point(encoded)
    assert point is not None
    return point


BASE = _read((4 * pow(5, -1, P) % P).to_bytes(32, "little"))

ORDER_8 = _read(bytes.fromhex("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05"))
TORSION = [multiply(number, ORDER_8) for number in range(8)]
"""The eight points whose order divides 8; the first is the identity."""


def _low_order_encodings() -> list[bytes]:
    canonical = {int.from_bytes(write_point(point), "little") % 2**255 for point in TORSION}
    ys = sorted(canonical | {P, P + 1})
    return [(y | sign << 255).to_bytes(32, "little") for y in ys for sign in (0, 1)]


LOW_ORDER_ENCODINGS = _low_order_encodings()
"""All encodings of these points, canonical or not: seven values of y with either sign."""
