"""A TCP proxy that limits the rate of all its connections together, like a slow network link."""

import asyncio
import threading
import time
from contextlib import suppress

CHUNK_BYTES = 4096
BURST_SECONDS = 0.05
"""How much unused time the link can make up for, because timers fire late."""


class Direction:
    def __init__(self, bytes_per_second: float) -> None:
        self.carried_bytes = 0
        self._rate = bytes_per_second
        self._free_at = 0.0

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                self._free_at = max(self._free_at, time.monotonic() - BURST_SECONDS) + len(chunk) / self._rate
                await asyncio.sleep(self._free_at - time.monotonic())
                self.carried_bytes += len(chunk)
                writer.write(chunk)
                await writer.drain()


class Link:
    """Forwards `endpoint` to `target` in a background thread. Each direction has the full rate."""

    def __init__(self, target: str, bits_per_second: float) -> None:
        self.up, self.down = Direction(bits_per_second / 8), Direction(bits_per_second / 8)
        self._target = target
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._server = asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result()
        self.endpoint = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def starved_seconds(self) -> float:
        """How long the link's thread has waited for a processor so far."""
        with open(f"/proc/self/task/{self._thread.native_id}/schedstat") as statistics:
            return int(statistics.read().split()[1]) / 1e9

    def close(self) -> None:
        asyncio.run_coroutine_threadsafe(self._disconnect(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _listen(self) -> asyncio.Server:
        return await asyncio.start_server(self._serve, "127.0.0.1", 0, backlog=1024)

    async def _disconnect(self) -> None:
        self._server.close()
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, _, port = self._target.rpartition(":")
        writers, pumps = [writer], []
        with suppress(OSError, asyncio.CancelledError):
            node_reader, node_writer = await asyncio.open_connection(host, int(port))
            writers.append(node_writer)
            pumps = [asyncio.ensure_future(self.up.carry(reader, node_writer)), asyncio.ensure_future(self.down.carry(node_reader, writer))]
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        for pump in pumps:
            pump.cancel()
        for each in writers:
            each.transport.abort()
