"""Node URLs, and the credentials that a proxy in front of a node may require.

Credentials are separated from a URL as soon as it is parsed. The SDK's error messages and
``repr`` texts use only the rest of the URL, so they never reveal a password.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from typing import Final, cast
from urllib.parse import SplitResult, quote, unquote_to_bytes, urlencode, urlsplit

from msgspec import Struct

from ledger.errors import hide_secrets
from mbi.errors import UsageError

Query = Mapping[str, str | int | None]
"""The parameters of a query string. Those that are None are left out."""

_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
_HEADER_VALUE: Final = re.compile(r"[ -~]*")  # Printable ASCII.
_PATH: Final = re.compile(r"[A-Za-z0-9/._~%+-]*")
"""The path of a node URL. It excludes @ to catch a password with a slash: ``user:12/34@node``
would otherwise be read as the host ``user``, the port 12 and the path ``/34@node``."""
_HOST: Final = re.compile(r"[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*\.?|[0-9a-f:.]*:[0-9a-f:.]*")
"""A host name or an IPv4 address, or else an IPv6 address."""


def plain_text[T](value: T) -> T:
    """Return an instance of a subclass of ``str`` as a plain ``str``, and other values unchanged.

    The encoders reject subclasses, and formatting a member of an ``Enum`` gives its name.
    """
    return cast("T", str.__str__(value)) if isinstance(value, str) else value


class NodeUrl(Struct, frozen=True, eq=False):
    """The address of a node's HTTP API, and the headers to send to it."""

    base: str
    """The URL without credentials and without a trailing slash. It may have a path."""
    headers: Mapping[str, str]

    def __repr__(self) -> str:
        return self.base


def parse_node_url(text: str, headers: Mapping[str, str] | None = None) -> NodeUrl:
    """Parse a URL such as ``https://user:password@node.example/mbi``.

    The default scheme is ``http``. A user and password are sent with HTTP basic authentication, in
    addition to ``headers``.

    Raises:
        UsageError: The URL or a header is malformed.
    """
    if not isinstance(text, str):
        raise UsageError(f"expected each node URL as a separate string, got {type(text).__name__}")
    text = plain_text(text)
    parts = _split(text if "://" in text else f"http://{text}")
    if parts is None or not text.isprintable():
        advice = "; percent-encode special characters in credentials" if "@" in text else ""
        raise UsageError(
            f"node URL {_redact(text)!r} must look like http://127.0.0.1:26101{advice}"
        )
    all_headers = {plain_text(name): plain_text(value) for name, value in (headers or {}).items()}
    # The HTTP libraries would reject a malformed header too, but their error messages show its
    # value, which may be a secret.
    for name, value in all_headers.items():
        if not _HEADER_NAME.fullmatch(name) or not _HEADER_VALUE.fullmatch(value):
            raise UsageError("a header must have a plain name and one line of ASCII as its value")
    credentials, _, host_and_port = parts.netloc.rpartition("@")
    if credentials:
        user_and_password = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
        all_headers["Authorization"] = f"Basic {b64encode(user_and_password).decode()}"
    path = parts.path.rstrip("/")
    return NodeUrl(base=f"{parts.scheme}://{host_and_port}{path}", headers=all_headers)


def _split(url: str) -> SplitResult | None:
    """Return the parts of a usable URL, or None."""
    try:
        parts = urlsplit(url)
        # Reading `port` raises ValueError if the port is not a number or is out of range.
        has_address = _HOST.fullmatch(parts.hostname or "") and parts.port != 0
    except ValueError:
        return None
    has_extra_parts = parts.query or parts.fragment or not _PATH.fullmatch(parts.path)
    if parts.scheme not in ("http", "https") or not has_address or has_extra_parts:
        return None
    return parts


def _redact(text: str) -> str:
    """Replace the credentials and the query string of a malformed URL by asterisks."""
    text = re.sub(r"(?s)^(\w+://)?.*@", r"\1***@", text)  # From the scheme to the last @.
    text = re.sub(r"(?s)\?.*", "?***", text)  # Everything after the first question mark.
    text = hide_secrets(text)
    # The colons in an IPv6 address start no password.
    ipv6_host = re.match(r"(\w+://)?(\*\*\*@)?\[[0-9A-Fa-f:.]+\]", text)
    start = ipv6_host.end() if ipv6_host else 0
    # Hide whatever cannot be a port: the text may be "user:password" without its "@host". White
    # space after a port is shown, because it is then the mistake.
    return text[:start] + re.sub(r"(?s):(?!//|\d{1,5}(/|\s*$)).*", ":***", text[start:])


def request_target(path: str, query: Query) -> str:
    """Return the percent-encoded path, followed by the query string.

    ``path`` may already be percent-encoded, and may already have query parameters of its own.
    """
    if not path.startswith("/"):
        raise UsageError(f"expected a path such as /v1/status, got {_redact(path)!r}")
    target = quote(path, safe="/:%?=&,+")
    parameters = {name: plain_text(value) for name, value in query.items() if value is not None}
    if not parameters:
        return target
    separator = "&" if "?" in target else "?"
    return target + separator + urlencode(parameters)
