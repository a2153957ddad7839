"""Measures each way in which an application pays, as a share of the benchmark's throughput.

    python -m tools.measure.clients
    python -m tools.measure.clients --seconds 20 send_many tasks

Four validators run on this machine. Every payment has an idempotency key, and the payee's balance
is checked after each way. The reference is the mean of two runs of ``mbi bench run`` with keyed
payments in batches, on the same network, before and after the clients. ``javascript`` needs
Node.js.

Run nothing else on the machine. Shares vary by a fifth between runs, so take the median of three.
"""

import asyncio
import json
import re
import secrets
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from urllib.request import urlopen

import click

import mbi
from mbi import AsyncClient  # Importing it on first use would count against `tasks`.
from mbi.localnet.genesis import DEV_ASSET
from mbi.testing import Devnet
from node.home.keyfiles import read_key

TASKS: Final = 1000
"""The concurrent calls of ``tasks`` and ``javascript``."""
THREADS: Final = 32
LIST_PAYMENTS_PER_S: Final = 3000
"""The length of the list for ``send_many``, for each second that the other ways run."""
BENCHMARK_LOAD: Final = "--workload keyed --closed 4000 --batch 250 --accounts 1000"
AMOUNT: Final = mbi.MinorUnits(1)
_REQUESTS: Final = re.compile(r'^mbi_http_requests_total\{.*route="/v1/.*\} (\S+)$', re.MULTILINE)


class Payer:
    """Lets Alice pay Bob through one node. Each way returns the number of its payments."""

    def __init__(self, devnet: Devnet, seconds: int) -> None:
        self.url = devnet.urls[0]
        self.payee = devnet.key("bob").address
        self._key_file = devnet.network.accounts_directory / "alice.pem"
        self._key = devnet.key("alice")
        self._seconds = seconds

    def send_many(self) -> int:
        """Send one long list."""
        transfer = mbi.ops.Transfer(to=self.payee, asset=DEV_ASSET, amount=AMOUNT)
        count = LIST_PAYMENTS_PER_S * self._seconds
        requests = (mbi.Request(transfer, idempotency_key=_new_key()) for _ in range(count))
        with mbi.Client(self.url) as client:
            return len(client.account(self._key).send_many(requests))

    def tasks(self) -> int:
        """Call ``pay`` from many asyncio tasks."""
        end_s = time.monotonic() + self._seconds

        async def pay_repeatedly(account: mbi.AsyncAccount) -> int:
            count = 0
            while time.monotonic() < end_s:
                await account.pay(self.payee, AMOUNT, DEV_ASSET, idempotency_key=_new_key())
                count += 1
            return count

        async def pay_concurrently() -> int:
            async with AsyncClient(self.url) as client:
                account = client.account(self._key)
                return sum(await asyncio.gather(*(pay_repeatedly(account) for _ in range(TASKS))))

        return asyncio.run(pay_concurrently())

    def javascript(self) -> int:
        """Make many concurrent calls of the JavaScript client's ``send``."""
        job = {
            "url": self.url,
            "secret": read_key(self._key_file, None).hex(),
            "transfer": {"type": "transfer", "to": self.payee, "asset": DEV_ASSET, "amount": "1"},
            "calls": TASKS,
            "seconds": self._seconds,
        }
        command = ["node", str(Path(__file__).with_suffix(".mjs"))]
        return int(subprocess.check_output(command, input=json.dumps(job), text=True))

    def threads(self, count: int = THREADS) -> int:
        """Call ``pay`` from threads that share a client."""
        end_s = time.monotonic() + self._seconds

        def pay_repeatedly(account: mbi.Account) -> int:
            paid = 0
            while time.monotonic() < end_s:
                account.pay(self.payee, AMOUNT, DEV_ASSET, idempotency_key=_new_key())
                paid += 1
            return paid

        with mbi.Client(self.url) as client, ThreadPoolExecutor(count) as threads:
            return sum(threads.map(pay_repeatedly, [client.account(self._key)] * count))

    def loop(self) -> int:
        """Make each payment only after the previous one is final."""
        return self.threads(count=1)


WAYS: Final[dict[str, Callable[[Payer], int]]] = {
    way.__name__: way
    for way in (Payer.send_many, Payer.tasks, Payer.javascript, Payer.threads, Payer.loop)
}


def _new_key() -> str:
    return secrets.token_hex(16)


def _benchmark(devnet: Devnet, seconds: int) -> float:
    """Return the benchmark's throughput on the network, in payments per second."""
    command = [sys.executable, "-m", "mbi", "bench", "run", *BENCHMARK_LOAD.split(), "--json"]
    command += ["--duration", str(seconds), "--key-dir", str(devnet.network.accounts_directory)]
    for url in devnet.urls:
        command += ["--url", url]
    with TemporaryDirectory() as directory:  # The report goes there.
        result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if result.returncode:
        raise click.ClickException(f"the benchmark has failed:\n{result.stderr}")
    return float(json.loads(result.stdout)["throughput_per_s"])


def _request_count(url: str) -> float:
    with urlopen(f"{url}/metrics") as response:
        return sum(map(float, _REQUESTS.findall(response.read().decode())))


def _balance(payer: Payer) -> Decimal:
    with mbi.Client(payer.url) as client:  # Only this node is sure to have all the payments.
        return client.balance(payer.payee, DEV_ASSET)


def _measure(way: str, payer: Payer) -> tuple[float, float]:
    """Return a way's payments per second, and its HTTP requests for each payment."""
    balance = _balance(payer)
    requests = _request_count(payer.url)
    start_s = time.monotonic()
    count = WAYS[way](payer)
    elapsed_s = time.monotonic() - start_s
    requests = _request_count(payer.url) - requests
    received = _balance(payer) - balance
    if received * 100 != count:
        raise click.ClickException(f"{way} reported {count} payments, but paid {received}")
    return count / elapsed_s, requests / count


@click.command(help=__doc__)
@click.argument("ways", nargs=-1, type=click.Choice(list(WAYS)))
@click.option("--seconds", default=10, type=click.IntRange(1), help="The duration of each way.")
def main(ways: tuple[str, ...], seconds: int) -> None:
    """Print one line for the benchmark, and one for each way."""
    with Devnet(validators=4) as devnet:
        payer = Payer(devnet, seconds)
        before = _benchmark(devnet, seconds)
        results = {way: _measure(way, payer) for way in ways or WAYS}
        reference = (before + _benchmark(devnet, seconds)) / 2
    click.echo(f"{'benchmark':12}{reference:6.0f} payments a second")
    for way, (rate, requests) in results.items():
        share = rate / reference
        click.echo(
            f"{way:12}{rate:6.0f} payments a second, {share:4.0%}, {requests:.3f} requests each"
        )


if __name__ == "__main__":
    main()
