"""The probe of a `tcp://` target."""

import asyncio
import socket
from urllib.parse import urlsplit

from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import Target
from comun.reasons import DURING_LOOKUP
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure, classify_network_error


class TcpProbe(Probe):
    """Available if any address of the host accepts a connection."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.host = parts.hostname or ""
        self._port = parts.port or 0

    async def run(self, check_id: str) -> Failure | None:
        loop = asyncio.get_running_loop()
        try:
            addresses = await loop.getaddrinfo(self.host, self._port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as exc:  # UnicodeError: a label of the name is empty or too long
            return Failure(classify_network_error(exc, self.host) or Cause(Code.DNS, self.host), exc)
        except asyncio.CancelledError as exc:
            exc.add_note(DURING_LOOKUP)
            raise
        failures = []
        for family, kind, protocol, _name, address in addresses:
            try:
                with socket.socket(family, kind, protocol) as sock:
                    sock.setblocking(False)
                    await loop.sock_connect(sock, address)
            except OSError as exc:
                failures.append(Failure(classify_network_error(exc, self.host) or Cause(Code.CONNECTION), exc))
            else:
                return None
        # A refusal says more about the service than an address family that this machine cannot reach.
        return min(failures, key=lambda failure: failure.cause.code is not Code.REFUSED)


def build_probe(target: Target, component: Component) -> Probe:
    return TcpProbe(component.target)
