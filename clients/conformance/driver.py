"""The runner's side of the line protocol: a driver process that executes calls concurrently."""

import asyncio
import itertools
import json
import subprocess
import time
from collections.abc import Sequence
from typing import Any

Json = dict[str, Any]
PROBE_SECONDS = 0.1


class Driver:
    """One client implementation."""

    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self.name = name
        self.features: list[str] = []
        """The optional parts of the protocol that the driver implements."""
        self._process = process
        self._ids = itertools.count(1)
        self._calls: dict[int, asyncio.Future[Json]] = {}
        self._delays: list[tuple[float, float]] = []
        """When each probe was answered, and how late."""
        self._probe_due = float("inf")
        """When the current probe should be answered."""
        self._reading = asyncio.ensure_future(self._read())
        self._probing = asyncio.ensure_future(self._probe())

    @classmethod
    async def start(cls, name: str, command: Sequence[str]) -> Driver:
        process = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, limit=1 << 24)
        driver = cls(name, process)
        driver.features = (await driver.call({"do": "ping"})).get("result") or []
        return driver

    def call(self, request: Json) -> asyncio.Future[Json]:
        """Sends a request. The future resolves to the reply, which has either `result` or `error`."""
        assert self._process.stdin
        call, reply = next(self._ids), asyncio.get_running_loop().create_future()
        if self._reading.done():
            reply.set_result({"crash": "the driver exited"})
        else:
            self._calls[call] = reply
            self._process.stdin.write(json.dumps({**request, "id": call}).encode() + b"\n")
        return reply

    def delay_max(self, since: float) -> float:
        """The longest time in seconds for which the driver or the runner was not scheduled."""
        # Include the current probe, because a scenario can fail right after a stall, before the probe has recorded the stall.
        return max([0.0, time.monotonic() - self._probe_due, *(delay for at, delay in self._delays if at >= since)])

    async def stop(self) -> None:
        self._probing.cancel()
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        await self._reading

    async def _read(self) -> None:
        assert self._process.stdout
        try:
            while line := await self._process.stdout.readline():
                reply = json.loads(line)
                call = self._calls.pop(reply.pop("id"))
                if not call.done():
                    call.set_result(reply)
        finally:
            for call in self._calls.values():
                if not call.done():
                    call.set_result({"crash": "the driver exited"})

    async def _probe(self) -> None:
        await self.call({"do": "ping"})  # Starting up is not a stall.
        while True:
            self._probe_due = time.monotonic() + PROBE_SECONDS
            await asyncio.sleep(PROBE_SECONDS)
            await self.call({"do": "ping"})
            self._delays.append((time.monotonic(), time.monotonic() - self._probe_due))
