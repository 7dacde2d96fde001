"""Check that a system accepts connections before sending load to it."""

import socket
import ssl
import time

from comun import network
from comun.config.settings import Settings
from comun.errors import StoreUnavailable, SuiteError
from comun.http.client import parse_url
from comun.http.connection import Route
from comun.http.errors import describe
from comun.i18n.language import _
from comun.messages import Role
from comun.store.role_errors import describe_errors
from experimento.stats.formatting import format_duration
from experimento.supervision import external_workers, running
from experimento.supervision.last_run import advise_start
from experimento.system.reading import System
from experimento.system.suite_address import describe_stopped_api, is_local_url, is_own_suite

_LONGEST_START = 20.0  # seconds
_OWN_FAULT_WAIT = 10.0  # seconds for which a system's own fault may explain a refused connection or a failed login


class Unreachable(SuiteError):
    """Raised when the system under test cannot be connected to."""


def check_reachable(system: System, timeout: float, wait: float | None = None) -> None:
    """Open and close a connection, then run the set-up steps. Raises Unreachable or ConfigurationError.

    It tries again for `wait` seconds. By default it does so only for a system that makes its own faults.
    """
    if wait is None:
        wait = _OWN_FAULT_WAIT if system.tables.own_faults else 0.0
    end = time.monotonic() + wait
    while True:
        try:
            return _connect_and_log_in(system, timeout)
        except Unreachable:
            if time.monotonic() >= end:
                raise
        time.sleep(0.2)


def _connect_and_log_in(system: System, timeout: float) -> None:
    if system.is_suite:
        _wait_for_starting_roles(system.tables.put.url)
    _check_connection(system, timeout)
    try:
        system.session.open()
    except StoreUnavailable as exc:
        raise Unreachable(str(exc)) from exc


def _wait_for_starting_roles(url: str) -> None:
    """Wait for a reload to end. A test that follows a save would find no API, or measure the old code."""
    settings = Settings.load()
    deadline = time.monotonic() + _LONGEST_START
    while time.monotonic() < deadline and (suite := running.read_supervised(settings.var_dir)):
        roles = [suite.processes[role.id] for role in Role if role.id in suite.processes]
        is_starting = any(role.state == "starting" and not role.failure for role in roles)
        if not (is_starting and is_own_suite(url, settings)):
            return
        time.sleep(0.1)


def _check_connection(system: System, timeout: float) -> None:
    if system.tables.put.task:
        _check_broker(system, timeout)
    if not system.tables.put.url:
        return  # a command can only be tested by running it
    url = parse_url(system.tables.put.url)
    route = Route(url, verify=not system.tables.put.insecure)
    first_hop = route.proxy or url
    host = first_hop.raw_host or ""
    try:
        with network.connect(host, first_hop.port or 0, timeout) as connection:
            if first_hop.scheme == "https" and route.tls is not None:
                _check_certificate(connection, route.tls, host)
    except OSError as exc:
        why = describe(exc)
        if isinstance(exc, TimeoutError):
            why = _("sin respuesta en {time}", time=format_duration(timeout * 1e6))
        if route.proxy is not None:
            why = _("no se llega al proxy: {why}", why=why)
        if system.is_suite and route.proxy is None and not isinstance(exc, ssl.SSLError):
            message = _(
                "No se puede conectar con {url}: {why}. ¿Está en marcha el monitor? {advice}",
                advice=advise_start(Settings.load().var_dir, needs_api=True),
                url=system.shown_url,
                why=why,
            )
            if is_local_url(system.tables.put.url) and _lacks_only_api():
                message = describe_stopped_api(system.tables.put.url)
            if errors := _describe_role_errors(system.tables.put.url):
                message = "\n".join(
                    [_("No se puede conectar con {url}: {why}.", url=system.shown_url, why=why), *errors]
                )
        else:
            message = _("No se puede conectar con {url}: {why}.", url=system.shown_url, why=why)
        raise Unreachable(message) from exc


def _describe_role_errors(url: str) -> list[str]:
    """Return the errors that may keep the API that `up` runs at this URL from starting."""
    settings = Settings.load()
    suite = running.find(settings)
    if Role.API.id not in suite.processes or not is_own_suite(url, settings):
        return []
    errors = external_workers.read_errors(suite)
    return describe_errors(errors, suite.processes, external_workers.read_services(suite)) if errors else []


def _lacks_only_api() -> bool:
    """Return whether workers run without an API. `up` would then start a second set of them."""
    suite = running.find(Settings.load())
    has_workers = any(consumers.workers for consumers in external_workers.read_consumers(suite))
    return has_workers and external_workers.find_monitor_url(suite) is None


def _check_broker(system: System, timeout: float) -> None:
    from comun.brokers.connection import connect  # noqa: PLC0415 kombu is slow to import

    try:
        with connect(system.broker, timeout):
            pass
    except StoreUnavailable as exc:
        raise Unreachable(str(exc)) from exc


def _check_certificate(connection: socket.socket, context: ssl.SSLContext, host: str) -> None:
    """Raise if the certificate is untrusted, which would fail every request regardless of the service."""
    try:
        context.wrap_socket(connection, server_hostname=host.rstrip(".")).close()
    except ssl.SSLCertVerificationError:
        raise
    except OSError:
        pass  # a handshake that hangs or breaks is a failure for the load to measure
