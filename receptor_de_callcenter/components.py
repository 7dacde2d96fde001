"""A component of somebody's own behind the receptor: each is asked once a check, within a bounded time and size.

What asks one is called with the id and returns whether the component is available. It raises TimeoutError for an
answer that does not come in time and anything else for one that is none; both count as not available.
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
LARGEST = 65_536  # bytes of an answer's body that are read; nothing in them counts
_MOST_LOGGED = 20  # different reasons, each logged once
log = logging.getLogger(__name__)


def connect(component: Component, timeout: float, headers: Mapping[str, str]) -> Ask:
    """Return what asks a component; a call takes about `timeout` seconds at the most.

    Raises ConfigurationError for a function that is not there, or a bad proxy or certificate variable.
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
    from comun.http import client as http_client  # noqa: PLC0415 aiohttp takes a fifth of a second to import
    from comun.http.connection import Route  # noqa: PLC0415

    Route(http_client.parse_url(component.target))  # a bad proxy or certificate variable stops the worker's start
    sent = {"User-Agent": "availability-experiment", "Accept": "*/*", "Connection": "close", **headers}
    follow = component.expect not in http_client.REDIRECTS
    logged: set[str] = set()

    def ask(check_id: str) -> bool:
        try:
            response = http_client.fetch(component.target, timeout=timeout, headers=sent, follow=follow, limit=LARGEST)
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
        except OSError:  # refused, or no such host or way to it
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
        found = function(check_id)
        if not isinstance(found, bool):
            raise TypeError(f"{target} returned {type(found).__name__}, not bool")
        return found

    return ask
