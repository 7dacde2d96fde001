"""Poll a URL that shows a monitor's state for one component."""

import hashlib
import json
import re
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import urlsplit

from comun.errors import ConfigurationError
from comun.http.client import HttpError, Response, fetch
from comun.i18n.language import _
from experimento.faults.observers import CERTAIN, SHOWN, Reading, State
from experimento.system.answers import at
from experimento.system.fault_tables import Monitor

TIMEOUT = 10.0  # seconds for one reading


class StateUrl:
    """The `url` of a `[monitor]` table whose placeholders have been filled in."""

    shows_up = True

    def __init__(self, monitor: Monitor) -> None:
        parts = urlsplit(monitor.url)
        self.name = parts._replace(netloc=parts.netloc.rpartition("@")[2], query="", fragment="").geturl()
        self._monitor = monitor
        self._headers = {**({"Authorization": f"Bearer {monitor.token}"} if monitor.token else {}), **monitor.headers}

    def read(self) -> list[Reading]:
        try:
            return [classify(fetch(self._monitor.url, timeout=TIMEOUT, headers=self._headers), self._monitor)]
        except TimeoutError:
            return [Reading(State.UNREADABLE, _("no responde"))]
        except (HttpError, ConfigurationError) as exc:
            return [Reading(State.UNREADABLE, str(exc))]

    def close(self) -> None:
        """Each reading has its own connection."""


def classify(response: Response, monitor: Monitor) -> Reading:
    """Return the state that a response shows."""
    status, body = response.status, response.body.decode(errors="replace").removeprefix("\ufeff")
    if status // 100 not in (2, 5) and status not in monitor.status:
        return Reading(State.UNREADABLE, f"HTTP {status}")
    reads_body = bool(monitor.where or monitor.down or monitor.up)
    if (values := _values(body, monitor.where)) is None or (reads_body and response.unread):
        return Reading(State.UNREADABLE, response.unread or _("la respuesta (HTTP {status}) no es JSON", status=status))
    excerpt = json.dumps(values, ensure_ascii=False) if values else " ".join(body[: 4 * SHOWN].split())
    text = f"HTTP {status} {excerpt}".strip()[:SHOWN]
    if _is_down(status, body, values, monitor):
        return Reading(State.DOWN, text)
    if monitor.up and re.search(monitor.up, body):
        return Reading(State.UP, text, CERTAIN)
    has_values = bool(values) and None not in values.values()
    if status >= HTTPStatus.MULTIPLE_CHOICES and not has_values:  # an error of the monitor itself
        return Reading(State.UNREADABLE, text)
    evidence = excerpt if has_values else "" if reads_body else hashlib.sha256(response.body).hexdigest()
    return Reading(State.OTHER, text) if monitor.up else Reading(State.UP, text, evidence)


def _is_down(status: int, body: str, values: Mapping[str, object], monitor: Monitor) -> bool:
    """Return whether every given condition holds. Without any, a missing `up` or else a 5xx status means down."""
    if monitor.status or monitor.where or monitor.down:
        has_status = not monitor.status or status in monitor.status
        return has_status and values == monitor.where and re.search(monitor.down, body) is not None
    return re.search(monitor.up, body) is None if monitor.up else status >= HTTPStatus.INTERNAL_SERVER_ERROR


def _values(body: str, where: Mapping[str, object]) -> dict[str, object] | None:
    """Return the response's value at each pointer; None if it is not JSON."""
    try:
        document = json.loads(body) if where else None
    except (ValueError, RecursionError):
        return None
    return {pointer: at(document, pointer) for pointer in where}
