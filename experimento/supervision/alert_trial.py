"""Send a test alert, from this process or from the running suite.

The suite sends it itself, so its channels' secrets stay in its memory, and the test meets its user, proxy and sandbox.
The request and the reply are files in VAR_DIR, which only the suite's user can write to.
"""

import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from comun import files
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.reasons import describe_error
from comun.store.retry import Loop
from experimento.supervision.running import is_alive
from observatorio.watch.alerts.channels import Deliver, channels
from observatorio.watch.alerts.failures import FAILURES, describe
from observatorio.watch.alerts.wording import build_message

REQUEST = "test-alert-{}.request"  # named after the PID that asks
TICK = 0.5  # seconds between the suite's polls
PICKUP_TIMEOUT = 30.0  # seconds; the suite may be busy with an earlier request
REPLY_TIMEOUT = 300.0  # seconds for all channels, one after the other
Delivery = tuple[str, str | None]  # a channel's name, and why it failed


def send_test_alert(alert_channels: Mapping[str, Deliver]) -> Iterator[Delivery]:
    """Try each channel once."""
    text = _("Alerta de prueba del monitor: este canal funciona.")
    alert = {"kind": "test", "status": "available", "since": time.time(), "text": text, "target": "default"}
    alert |= {"address": None, "duration": None, "resolved": False, "message": build_message(alert)}
    for name, deliver in alert_channels.items():
        try:
            deliver(alert)
        except FAILURES as exc:
            yield name, describe(exc)
        else:
            yield name, None


def ask_suite(var_dir: Path, supervisor: int, *, pickup_timeout: float = PICKUP_TIMEOUT) -> list[Delivery]:
    """Have the supervisor with this PID try its channels. Raises SuiteError if it does not reply."""
    request = var_dir / REQUEST.format(os.getpid())
    reply = request.with_suffix(".reply")
    start = time.monotonic()
    try:
        reply.unlink(missing_ok=True)
        files.replace(request, "")
        while not reply.exists():
            timeout = pickup_timeout if request.exists() else REPLY_TIMEOUT
            if time.monotonic() - start > timeout or not is_alive(supervisor):
                raise SuiteError(
                    _("La suite (PID {pid}) no responde. Si la ha actualizado, reiníciela.", pid=supervisor)
                )
            time.sleep(0.05)
        return [(name, failure) for name, failure in files.read_json(reply)]
    except OSError as exc:
        raise SuiteError(describe_error(exc)) from exc
    finally:
        with suppress(OSError):
            request.unlink(missing_ok=True)
            reply.unlink(missing_ok=True)


class AlertTrials:
    """The supervisor's companion that serves `ask_suite`."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._loop: Loop | None = None

    def start(self, say: Callable[[str], object]) -> None:
        self._loop = Loop("test-alert", self._serve, lambda: TICK).start()

    def stop(self) -> None:
        if self._loop:
            self._loop.stop()

    def _serve(self) -> None:
        with suppress(OSError):
            for request in self._settings.var_dir.glob(REQUEST.format("*")):
                request.unlink()
                deliveries = list(send_test_alert(channels(self._settings)))
                files.replace(request.with_suffix(".reply"), json.dumps(deliveries))
