"""A network link with latency, for clusters across sites."""

import asyncio
import time
from contextlib import suppress


class Link:
    """A TCP proxy that delays both directions. While it is cut, it holds all data, and closes no connection."""

    def __init__(self, host: str, delay_s: float) -> None:
        self._host, self._delay_s = host, delay_s
        self.is_up = asyncio.Event()
        self.is_up.set()

    async def listen(self, port: int) -> str:
        """Returns a new address that leads to `port` over this link."""
        server = await asyncio.start_server(lambda reader, writer: self.forward(reader, writer, port), self._host, 0)
        return f"{self._host}:{server.sockets[0].getsockname()[1]}"

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int) -> None:
        """Carries an accepted connection to `port`."""
        with suppress(OSError, asyncio.CancelledError):
            node_reader, node_writer = await asyncio.open_connection(self._host, port)
            await asyncio.gather(self._carry(reader, node_writer), self._carry(node_reader, writer))
        writer.close()

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def receive() -> None:
            with suppress(OSError):
                while chunk := await reader.read(1 << 16):
                    chunks.put_nowait((time.monotonic() + self._delay_s, chunk))
            chunks.put_nowait((time.monotonic() + self._delay_s, b""))

        async def deliver() -> None:
            while True:
                due, chunk = await chunks.get()
                await asyncio.sleep(due - time.monotonic())
                await self.is_up.wait()
                if not chunk or writer.is_closing():
                    return writer.close()
                writer.write(chunk)

        await asyncio.gather(receive(), deliver())
