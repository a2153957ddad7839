"""Accepts and dials TCP connections, and performs their TLS handshakes.

:func:`accept_connections` handles inbound connections, and :func:`dial` opens an outbound one. Each
connection that completes the TLS handshake becomes a :class:`p2p.channel.Channel`.
"""

import asyncio
import errno
import socket
import ssl
import sys
import time
from contextlib import suppress
from threading import Thread
from typing import TYPE_CHECKING, Final

from p2p.addresses import join_host_port
from p2p.channel import Channel, ChannelOwner
from p2p.errors import ChannelError
from p2p.handshakes import choose_eviction, source_of

if TYPE_CHECKING:
    from p2p.identity import Identity
    from p2p.peers import Peer

TCP_NOTSENT_LOWAT: Final = 0x201 if sys.platform == "darwin" else 25
"""The number of this socket option. Some builds of Python, such as conda-forge's, lack its name."""

UNSENT_BYTES_MAX: Final = 128 * 1024
"""Limit on unsent data in the kernel (TCP_NOTSENT_LOWAT). It is small because an urgent message,
such as a vote, has to wait behind that data. Data that is sent but unacknowledged does not count,
so links with high latency keep their throughput."""

ACCEPT_RETRY_DELAY_S: Final = 0.1
"""Delay before accepting again after the process has run out of file descriptors or memory."""

_OUT_OF_RESOURCES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


# --- Inbound connections --------------------------------------------------------------------------


async def accept_connections(
    owner: ChannelOwner, listener: socket.socket, identity: Identity
) -> None:
    """Accept connections and run their TLS handshakes until the task is cancelled.

    An attacker can cheaply start handshakes and leave them incomplete. Their rate and their number
    are therefore limited (see :mod:`p2p.handshakes`). The node processes no data from a client
    before TLS has verified the client's certificate.

    Args:
        owner: Owner of the new channels. It also counts the failed handshakes.
        listener: A non-blocking socket that is already listening.
        identity: The source of the TLS context for the peers that are currently allowed.
    """
    loop = asyncio.get_running_loop()
    # The running handshakes, oldest first, each with the client's source (see `source_of`).
    handshakes: dict[asyncio.Task[None], str] = {}
    async with asyncio.TaskGroup() as group:
        while True:
            # sock_accept returns without suspending while clients are waiting. Without this sleep,
            # a flood of connections could block the event loop.
            await asyncio.sleep(0)
            try:
                sock, remote = await loop.sock_accept(listener)
            except OSError as error:
                # Wait only if this process is out of resources. Any other error concerns a single
                # client, such as one that has already disconnected.
                if error.errno in _OUT_OF_RESOURCES:
                    owner.count_rejection("out_of_resources", "listener")
                    await asyncio.sleep(ACCEPT_RETRY_DELAY_S)
                continue
            address = join_host_port(remote[0], remote[1])
            source = source_of(remote[0])
            if not owner.handshake_limiter.admit(source, time.monotonic()):
                sock.close()
                owner.count_rejection("tls_handshake_rate_limited", address)
                continue
            if len(handshakes) + _count_unestablished(owner) >= owner.limits.handshakes_max:
                # A faulty peer could otherwise fill every place by delaying its shutdowns.
                if closing := [each for each in owner.channels if each.is_closed]:
                    closing[0].end_shutdown()
                elif handshakes:
                    evicted = choose_eviction(handshakes)
                    del handshakes[evicted]
                    evicted.cancel()
                else:
                    sock.close()
                    owner.count_rejection("out_of_resources", address)
                    continue
            task = group.create_task(_accept_tls(owner, sock, address, identity))
            handshakes[task] = source
            task.add_done_callback(lambda done: handshakes.pop(done, None))


def _count_unestablished(owner: ChannelOwner) -> int:
    """Count the channels that wait for a Hello or are closing. Each still has a file descriptor."""
    return sum(each.peer is None or each.peer.channel is not each for each in owner.channels)


async def _accept_tls(
    owner: ChannelOwner, sock: socket.socket, address: str, identity: Identity
) -> None:
    try:
        _set_socket_options(sock)
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: Channel(owner, address),
            sock,
            ssl=identity.server_context(),
            ssl_handshake_timeout=owner.limits.tls_handshake_s,
            ssl_shutdown_timeout=owner.limits.tls_close_s,
        )
    except ssl.SSLCertVerificationError:
        sock.close()
        owner.count_rejection("unknown_peer", address)
    except OSError as error:
        sock.close()
        code = "tls_handshake_timeout" if _is_timeout(error) else "tls_handshake_failed"
        owner.count_rejection(code, address)
    except Exception as error:
        sock.close()
        _count_unexpected_error(owner, error, address)
    except asyncio.CancelledError:
        owner.count_rejection("tls_handshake_evicted", address)
        raise


# --- Outbound connections -------------------------------------------------------------------------


async def dial(owner: ChannelOwner, peer: Peer, identity: Identity) -> Channel:
    """Connect to a peer's configured address.

    Args:
        owner: Owner of the new channel.
        peer: The peer to dial. Its configuration must include a port.
        identity: The source of the TLS context.

    Returns:
        A channel whose TLS handshake is complete. The exchange of Hellos is still to come.

    Raises:
        ChannelError: The connection failed. The message tells an operator the likely cause.
    """
    assert peer.config.port is not None
    address = join_host_port(peer.config.host, peer.config.port)
    try:
        context = identity.client_context()
        sock = await _connect_tcp(peer, owner.limits.dial_s)
        # The handshake has its own task, which is never cancelled. If uvloop's `create_connection`
        # is cancelled at the wrong moment, it closes the socket without calling `connection_lost`.
        handshake = asyncio.create_task(_connect_tls(owner, sock, address, peer, context))
        try:
            await asyncio.wait([handshake])
        except asyncio.CancelledError:
            await _abandon_handshake(handshake, sock)
            raise
        else:
            return handshake.result()
        finally:
            # The task's exception refers to this frame. That cycle would keep the TLS buffers.
            del handshake
    except ssl.SSLCertVerificationError as error:
        detail = (
            f"the node at {address} does not have the key {peer.peer_id.hex()}; check the address "
            "and the key in its member file or in p2p.peers"
        )
        raise ChannelError("identity_mismatch", detail) from error
    except OSError as error:
        detail = _describe_dial_error(error, peer.config.host, address)
        raise ChannelError("dial_failed", detail) from error


async def _connect_tls(
    owner: ChannelOwner, sock: socket.socket, address: str, peer: Peer, context: ssl.SSLContext
) -> Channel:
    try:
        _, channel = await asyncio.get_running_loop().create_connection(
            lambda: Channel(owner, address, peer),
            sock=sock,
            ssl=context,
            server_hostname="",  # A peer is identified by its key, not by a host name.
            ssl_handshake_timeout=owner.limits.tls_handshake_s,
            ssl_shutdown_timeout=owner.limits.tls_close_s,
        )
    except OSError:
        # uvloop closes the descriptor, but does not tell `sock` if the first write has failed.
        # `sock` would later close the same number again, which may then belong to another file.
        sock.detach()
        raise
    except Exception as error:
        sock.detach()
        _count_unexpected_error(owner, error, address)
        detail = f"TLS handshake with {address} failed with an unexpected {type(error).__name__}"
        raise ChannelError("dial_failed", detail) from error
    return channel


async def _abandon_handshake(handshake: asyncio.Task[Channel], sock: socket.socket) -> None:
    """End a handshake without cancelling it, and close its channel if it has succeeded."""
    with suppress(OSError):  # The connection may have ended already.
        sock.shutdown(socket.SHUT_RD)  # The handshake fails instead of waiting for the peer.
    while not handshake.done():
        with suppress(asyncio.CancelledError):  # A stop can cancel the dial a second time.
            await asyncio.wait([handshake])
    with suppress(OSError, ChannelError):
        handshake.result().close(ChannelError("shutting_down", "the dial was cancelled"))


async def _connect_tcp(peer: Peer, timeout_s: float) -> socket.socket:
    """Open a TCP connection to the first reachable address of the peer's host.

    A DNS lookup cannot be cancelled and may block for half a minute. In asyncio's default executor
    it would delay the exit of the process for that long, so it runs in a daemon thread instead.
    """
    host = peer.config.host
    port = peer.config.port
    loop = asyncio.get_running_loop()
    future: asyncio.Future[socket.socket] = loop.create_future()

    def complete(outcome: socket.socket | OSError) -> None:
        if isinstance(outcome, OSError):
            if not future.cancelled():
                future.set_exception(outcome)
        elif future.cancelled():
            outcome.close()
        else:
            future.set_result(outcome)

    def connect() -> None:
        outcome: socket.socket | OSError
        try:
            outcome = socket.create_connection((host, port), timeout=timeout_s)
            _set_socket_options(outcome)
        except OSError as error:
            outcome = error
        with suppress(RuntimeError):  # The event loop may have closed in the meantime.
            loop.call_soon_threadsafe(complete, outcome)

    Thread(target=connect, name=f"dial {host}", daemon=True).start()
    # The timeout does not cover the DNS lookup, so report a slow lookup while it is still running.
    slow_lookup = ChannelError(
        "dial_failed", f"the DNS lookup of {host} has not finished; check the name server"
    )
    slow_lookup_timer = loop.call_later(2 * timeout_s, peer.record_failure, slow_lookup)
    try:
        return await future
    finally:
        slow_lookup_timer.cancel()


def _describe_dial_error(error: OSError, host: str, address: str) -> str:
    """Explain a failed connection attempt to an operator."""
    match error:
        case socket.gaierror():
            return (
                f"cannot resolve {host} ({error.strerror}); check the address and the name server"
            )
        case ConnectionRefusedError():
            return f"connection refused by {address}; check that the node is running on this port"
        case TimeoutError():
            return f"no response from {address}; check that the host is up and not firewalled"
        case ssl.SSLError() | ConnectionError():
            reason = "timed out" if _is_timeout(error) else (error.strerror or str(error))
            return f"TLS handshake with {address} failed ({reason}); check that it is a p2p port"
        case _:
            return f"cannot reach {address}: {error.strerror or error}"


# --- Shared helpers -------------------------------------------------------------------------------


def _set_socket_options(sock: socket.socket) -> None:
    """Configure a socket for low latency: no Nagle delay, and a small backlog of unsent data."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)


def _count_unexpected_error(owner: ChannelOwner, error: Exception, address: str) -> None:
    """Count a TLS handshake that raised something other than OSError, under the error's type.

    The other end may have caused the error, so it must not stop the node. The errors of a channel
    do stop it: they go to ``owner.run_callback``, and never reach the handshake.
    """
    owner.count_rejection(f"tls_handshake_failed ({type(error).__name__})", address)


def _is_timeout(error: OSError) -> bool:
    # asyncio reports a TLS handshake timeout as ConnectionAbortedError.
    return isinstance(error, ConnectionAbortedError | TimeoutError)
