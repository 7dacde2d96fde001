"""Whether a system can be asked at all."""

import socket
import ssl

from comun.errors import StoreUnavailable, SuiteError
from comun.http.client import parse_url
from comun.http.connection import Route
from comun.http.errors import describe
from comun.i18n.language import _
from experimento.judgement.wording import duration
from experimento.system.reading import System


class Unreachable(SuiteError):
    """Raised when nobody listens at the address that is to be put under load."""


def check_reachable(system: System, timeout: float) -> None:
    """Open a connection and close it: no request is made. Raises Unreachable or ConfigurationError."""
    if system.tables.put.task:
        _check_broker(system, timeout)
    if not system.tables.put.url:
        return  # the first request of a command will tell
    url = parse_url(system.tables.put.url)
    route = Route(url)
    first_hop = route.proxy or url
    host = first_hop.raw_host or ""
    try:
        with socket.create_connection((host, first_hop.port), timeout) as connection:
            if first_hop.scheme == "https" and route.tls is not None:
                _check_certificate(connection, route.tls, host)
    except OSError as exc:
        why = describe(exc)
        if isinstance(exc, TimeoutError):
            why = _("sin respuesta en {time}", time=duration(timeout * 1e6))
        if route.proxy is not None:
            why = _("no se llega al proxy: {why}", why=why)
        if system.is_suite and route.proxy is None and not isinstance(exc, ssl.SSLError):
            told = _(
                "No se puede conectar con {url}: {why}. "
                "¿Está en marcha el monitor? Se arranca con: python -m experimento up",
                url=system.shown_url,
                why=why,
            )
        else:
            told = _("No se puede conectar con {url}: {why}.", url=system.shown_url, why=why)
        raise Unreachable(told) from exc


def _check_broker(system: System, timeout: float) -> None:
    from experimento.account.brokers.connection import connected  # noqa: PLC0415 kombu is slow to import

    try:
        with connected(system.broker, timeout):
            pass
    except StoreUnavailable as exc:
        raise Unreachable(str(exc)) from exc


def _check_certificate(connection: socket.socket, context: ssl.SSLContext, host: str) -> None:
    """Raise the error of an untrusted certificate, which would fail every request whatever the service does."""
    try:
        context.wrap_socket(connection, server_hostname=host.rstrip(".")).close()
    except ssl.SSLCertVerificationError:
        raise
    except OSError:
        pass  # a handshake that hangs or breaks is a failure for the load to measure
