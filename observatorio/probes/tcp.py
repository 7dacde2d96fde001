"""The probe of a `tcp://` target."""

from urllib.parse import urlsplit

from comun import network
from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import Target
from observatorio.probes.base import Probe
from observatorio.probes.failures import Failure, classify_network_error


class TcpProbe(Probe):
    """Available if any address of the host accepts a connection."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.host = parts.hostname or ""
        self._port = parts.port or 0

    async def run(self, check_id: str) -> Failure | None:
        try:
            sock = await network.open_socket(self.host, self._port)
        except OSError as exc:
            return Failure(classify_network_error(exc, self.host) or Cause(Code.CONNECTION), exc)
        sock.close()
        return None


def build_probe(target: Target, component: Component) -> Probe:
    return TcpProbe(component.target)
