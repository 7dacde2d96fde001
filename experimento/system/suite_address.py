"""What a URL says about a monitor: whether it is on this machine, is this suite's own, or is stopped."""

import ipaddress
from urllib.parse import urlsplit

from comun import network
from comun.config.settings import Settings
from comun.consumers import format_api_command
from comun.i18n.language import _
from experimento.supervision import running

SILENCE = 5.0  # seconds without a sign of life; Windows takes two to refuse a connection


def is_own_suite(url: str, settings: Settings) -> bool:
    """Return whether a URL points to the locally running suite or, if none runs, to the configured address."""
    own_url = running.find(settings).url
    return (urlsplit(own_url).scheme, *get_host_and_port(own_url)) == (urlsplit(url).scheme, *get_host_and_port(url))


def describe_stopped_api(url: str) -> str:
    """Say that the monitor's API does not listen at a local URL, and how to start it by hand."""
    _host, port = get_host_and_port(url)
    return _(
        "La API del monitor no escucha en el puerto {port}. Arránquela desde la raíz del proyecto con: {command}",
        port=port,
        command=format_api_command(port),
    )


def get_host_and_port(url: str) -> tuple[str, int]:
    """Return a URL's address in comparable form: `http://localhost/` gives 127.0.0.1 and 80."""
    parts = urlsplit(url)
    host = "127.0.0.1" if parts.hostname == "localhost" else parts.hostname or ""
    return host, parts.port or (443 if parts.scheme == "https" else 80)


def is_local_url(url: str) -> bool:
    """Return whether a URL has a loopback address."""
    try:
        return ipaddress.ip_address(get_host_and_port(url)[0]).is_loopback
    except ValueError:
        return False


def is_closed_local_port(url: str) -> bool:
    """Return whether a URL names a port of this machine that refuses connections."""
    if not is_local_url(url):
        return False
    try:
        network.connect(*get_host_and_port(url), SILENCE).close()
    except OSError as exc:
        return isinstance(exc, ConnectionRefusedError)
    return False
