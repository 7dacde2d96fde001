"""Probes for a real component behind the receptor: HTTP, TCP, Redis or a Python function.

A probe (`Ask`) is called once per check with the check's id, and returns whether the component is available. It raises
TimeoutError for a late answer and any other exception for an invalid one. Both count as unavailable.
"""

import importlib
import logging
import socket
import sys
from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

import redis

from comun.config.receptor_model import WEB, Component
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.installation import WORK_DIR

Ask = Callable[[str], bool]
LARGEST = 65_536  # maximum bytes read from a response body, whose content is ignored
_MOST_LOGGED = 20  # maximum distinct errors logged, each once
log = logging.getLogger(__name__)


def connect(component: Component, timeout: float, headers: Mapping[str, str]) -> Ask:
    """Return the probe for a component. `timeout` (seconds) applies unless the component has its own.

    Raises ConfigurationError for a missing function, or an invalid proxy or certificate variable.
    """
    timeout = component.timeout or timeout
    if component.kind in WEB:
        return _web(component, timeout, headers)
    if component.kind == "tcp":
        return _tcp(component.target, timeout)
    if component.kind == "python":
        return _function(component.target)
    return _redis(component.target, timeout)


def _web(component: Component, timeout: float, headers: Mapping[str, str]) -> Ask:
    from comun.http import client as http_client  # noqa: PLC0415 aiohttp takes 0.2 s to import
    from comun.http.connection import Route  # noqa: PLC0415

    Route(http_client.parse_url(component.target))  # fail at startup on an invalid proxy or certificate variable
    request_headers = {"User-Agent": "availability-experiment", "Accept": "*/*", "Connection": "close", **headers}
    follow = component.expect not in http_client.REDIRECTS
    logged: set[str] = set()

    def ask(check_id: str) -> bool:
        try:
            response = http_client.fetch(
                component.target, timeout=timeout, headers=request_headers, follow=follow, limit=LARGEST
            )
            if response.diverted and response.status == component.expect:  # a login page answers 200, too
                raise http_client.ClientLimit(_("no juzga la página a la que se redirige ({to})", to=response.diverted))
        except http_client.HttpError as exc:
            if str(exc) not in logged and len(logged) < _MOST_LOGGED:
                logged.add(str(exc))
                log.warning("El componente cuenta como no disponible: %s", exc)
            if isinstance(exc, http_client.ClientLimit):
                raise
            return False
        return response.status == component.expect

    return ask


def _tcp(target: str, timeout: float) -> Ask:
    parts = urlsplit(target)
    address = (parts.hostname or "", parts.port or 0)

    def ask(check_id: str) -> bool:
        try:
            socket.create_connection(address, timeout).close()
        except TimeoutError:
            raise
        except OSError:  # connection refused, unknown host or no route
            return False
        return True

    return ask


def _redis(target: str, timeout: float) -> Ask:
    client = redis.Redis.from_url(target, socket_timeout=timeout, socket_connect_timeout=timeout)

    def ask(check_id: str) -> bool:
        try:
            return bool(client.ping())
        except redis.TimeoutError as exc:
            raise TimeoutError from exc
        except redis.ConnectionError:
            return False

    return ask


def _function(target: str) -> Ask:
    module, name = target.split(":")
    if str(WORK_DIR) not in sys.path:  # last, so that a folder of the user's cannot shadow a package
        sys.path.append(str(WORK_DIR))
    try:
        function = getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError) as exc:
        raise ConfigurationError(
            _("RECEPTOR_MODEL=python:{target}: no se encuentra esa función ({why})", target=target, why=exc)
        ) from exc
    if not callable(function):
        raise ConfigurationError(_("RECEPTOR_MODEL=python:{target}: no es una función", target=target))

    def ask(check_id: str) -> bool:
        result = function(check_id)
        if not isinstance(result, bool):
            raise TypeError(f"{target} returned {type(result).__name__}, not bool")
        return result

    return ask
