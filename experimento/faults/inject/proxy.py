"""A fault-injecting TCP proxy for the broker: `python -m experimento.faults.inject.proxy PORT TO CONTROL`.

The proxy polls the JSON file CONTROL for its mode. Unlike netem, it needs no privileges or kernel modules.
"""

import asyncio
import json
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from comun import files

PASS = {"mode": "pass"}
_POLL_INTERVAL = 0.02  # seconds between polls of the control file
_CHUNK = 65_536  # bytes


def get_ack_path(control: Path) -> Path:
    """Return the file in which the proxy acknowledges its current mode."""
    return control.with_suffix(".taken")


class FaultProxy:
    """Forward bytes between clients and the server, applying the mode in the control file."""

    def __init__(self, target: int, control: Path) -> None:
        self._target = target
        self._control = control
        self._mode: Mapping[str, Any] = PASS
        self._open: set[_ConnectionPair] = set()
        self._passing = asyncio.Event()
        self._passing.set()

    async def serve(self, port: int) -> None:
        async with await asyncio.start_server(self._accept, "127.0.0.1", port):
            while True:
                self._poll_control()
                await asyncio.sleep(_POLL_INTERVAL)

    def _poll_control(self) -> None:
        try:
            mode = files.read_json(self._control)
        except OSError, ValueError:
            mode = PASS
        if mode == self._mode:
            return
        self._mode = mode
        files.replace(get_ack_path(self._control), json.dumps(mode))
        if mode["mode"] == "reset":
            for pair in tuple(self._open):
                pair.reset()
        if mode["mode"] == "half-open":
            for pair in tuple(self._open):
                pair.forget_server()
        if mode["mode"] == "blackhole":
            self._passing.clear()
        else:
            self._passing.set()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._passing.wait()
        if self._mode["mode"] == "reset":
            _reset(writer)
            return
        try:
            server = await asyncio.open_connection("127.0.0.1", self._target)
        except OSError:
            _reset(writer)
            return
        pair = _ConnectionPair(writer, server[1])
        self._open.add(pair)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._pump(reader, pair, lambda: pair.server))
                tasks.create_task(self._pump(server[0], pair, lambda: pair.client))
        finally:
            self._open.discard(pair)
            pair.close()

    async def _pump(
        self,
        reader: asyncio.StreamReader,
        pair: _ConnectionPair,
        get_writer: Callable[[], asyncio.StreamWriter | None],
    ) -> None:
        """Forward one direction of a connection. On a half-open connection, the client's data is read and discarded."""
        with suppress(OSError):
            while chunk := await reader.read(_CHUNK):
                if self._mode["mode"] == "latency":
                    await asyncio.sleep(self._mode["delay"])
                await self._passing.wait()
                pair.passed += len(chunk)
                if self._mode["mode"] == "cut" and pair.passed >= self._mode["after"]:
                    pair.reset()
                    return
                if (writer := get_writer()) is not None:
                    writer.write(chunk)
                    await writer.drain()
        if pair.server is not None:
            pair.close()


class _ConnectionPair:
    """A client connection and its matching server connection."""

    def __init__(self, client: asyncio.StreamWriter, server: asyncio.StreamWriter) -> None:
        self.client = client
        self.server: asyncio.StreamWriter | None = server
        self.passed = 0  # bytes, both ways

    def reset(self) -> None:
        _reset(self.client)
        if self.server is not None:
            _reset(self.server)

    def forget_server(self) -> None:
        """Abort the server connection without notifying the client."""
        if self.server is not None:
            server = self.server
            self.server = None
            _reset(server)

    def close(self) -> None:
        self.client.close()
        if self.server is not None:
            self.server.close()


def _reset(writer: asyncio.StreamWriter) -> None:
    with suppress(OSError, RuntimeError):
        writer.transport.abort()  # RST if data is pending, else FIN; either disconnects the peer


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(FaultProxy(int(sys.argv[2]), Path(sys.argv[3])).serve(int(sys.argv[1])))
