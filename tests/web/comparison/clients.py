"""Makes a script's call with each client, through its public interface."""

import asyncio
import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import msgpack

import mbi
from tests.unit.mbi.virtual_time import run_in_virtual_time
from tests.web.comparison.node import CHAIN_ID, ScriptedNode
from tests.web.comparison.script import Script

KEY = mbi.Key.generate()


@dataclass(frozen=True, kw_only=True)
class Result:
    verdict: str
    signatures: int
    message: str
    log: list[str]


class CountingSigner:
    public_key = KEY.public_key
    signatures = 0

    def sign(self, message: bytes) -> bytes:
        self.signatures += 1
        return KEY.sign(message)


def call_in_python(script: Script, seed: int) -> Result:
    node = ScriptedNode(script, shows_doubt=True)
    signer = CountingSigner()
    start_s = 0.0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            length = re.search(r"Content-Length: (\d+)", head)
            wires = msgpack.unpackb(await reader.readexactly(int(length[1]))) if length else []
            reply = node.respond(head.split()[1], wires, time.monotonic() - start_s)
            if reply.connection == "silent":
                await reader.read()
            if reply.connection is not None:
                return
            await asyncio.sleep(reply.delay_s)
            headers = reply.headers | {"Content-Length": len(reply.body)}
            lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            writer.write(f"HTTP/1.1 {reply.status} X\r\n{lines}\r\n{reply.body}".encode())

    async def call() -> mbi.Receipt:
        nonlocal start_s
        start_s = time.monotonic()
        url = "http://127.0.0.1:1"  # The loop connects every address to ``serve``.
        async with mbi.AsyncClient(url, chain_id=CHAIN_ID, timeout=script.timeout_s) as client:
            account = client.account(signer)
            if script.call == "give up":
                return await account.give_up("invoice-1")
            key = "invoice-1" if script.call == "pay with key" else None
            amount = mbi.MinorUnits(1)
            return await account.pay(account.address, amount, "issuer/MYR", idempotency_key=key)

    try:
        receipt = run_in_virtual_time(call(), serve, seed=seed)
        verdict, message = "replayed" if receipt.replayed else "paid", ""
    except mbi.MbiError as error:
        verdicts = {mbi.OutcomeUnknown: "unknown", mbi.IdempotencyConflict: "conflict"}
        verdict, message = verdicts.get(type(error), "no effect"), str(error)
    return Result(verdict=verdict, signatures=signer.signatures, message=message, log=node.log)


class JavaScript:
    """The process of ``client.js``, which makes one call after another."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def call(self, script: Script) -> Result:
        node = ScriptedNode(script, shows_doubt=False)
        order = {"call": script.call, "chainId": CHAIN_ID, "timeoutMs": 1000 * script.timeout_s}
        line = self._exchange(order)
        while "verdict" not in line:
            wires = [bytes.fromhex(wire) for wire in line["wires"]]
            line = self._exchange(asdict(node.respond(line["target"], wires, line["nowMs"] / 1000)))
        return Result(**line, log=node.log)

    def _exchange(self, line: object) -> Any:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(line) + "\n")
        self._process.stdin.flush()
        return json.loads(self._process.stdout.readline())


@contextmanager
def start_javascript() -> Iterator[JavaScript]:
    command = ["node", str(Path(__file__).with_name("client.js"))]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        yield JavaScript(process)
