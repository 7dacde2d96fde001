"""Confirm that the commands of a `[[fault]]` broke and repaired their component."""

import socket
import time
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from comun.config.durations import spoken
from comun.errors import SuiteError
from comun.http.client import fetch
from comun.http.errors import HttpError, describe
from comun.i18n.language import _
from experimento.processes.waiting import wait_until
from experimento.system.commands import run_fault_command
from experimento.system.file.fault_tables import CommandFault

_URL_TIMEOUT = 2.0  # seconds; a paused component accepts connections and never answers
_COMMAND_TIMEOUT = 5.0  # seconds
_SETTLING = 5.0  # seconds for `inject` to take effect, as when it asks for a graceful shutdown


@dataclass(frozen=True, slots=True)
class Confirmation:
    """The `confirm_url` or `confirm_command` of a fault. Each `require_…` raises SuiteError."""

    table: CommandFault
    folder: Path

    def find_failure(self) -> str:
        """Try once, and return why the component does not work; "" if it does."""
        table = self.table
        try:
            if table.confirm_command:
                run_fault_command(table.confirm_command, self.folder, key=table.confirm_key, timeout=_COMMAND_TIMEOUT)
            elif (address := urlsplit(table.confirm_url)).scheme == "tcp":
                socket.create_connection((address.hostname, address.port or 0), _URL_TIMEOUT).close()
            else:
                status = fetch(table.confirm_url, timeout=_URL_TIMEOUT, follow=False).status
                return f"HTTP {status}" if status >= HTTPStatus.BAD_REQUEST else ""
        except TimeoutError:
            return _("no responde")
        except (SuiteError, HttpError) as exc:
            return str(exc)
        except OSError as exc:
            return describe(exc)
        return ""

    def require_working(self) -> None:
        """Before `inject`: a mistyped address always fails, and so would confirm any injection."""
        if why := self._wait_until_working(_SETTLING):
            message = _(
                "«{key}» falla antes de «inject» ({why}). Arranque el componente, o corrija esa clave.",
                key=self.table.confirm_key,
                why=why,
            )
            raise SuiteError(message)

    def require_broken(self) -> int:
        """Return the microseconds for which the component went on working, as in a graceful shutdown."""
        check_times = []

        def is_broken() -> bool:
            check_times.append(time.monotonic())
            return bool(self.find_failure())

        if not wait_until(is_broken, _SETTLING):
            message = _(
                "«inject» terminó bien, pero no rompió nada: «{key}» sigue funcionando {time} después. Pruebe «inject» "
                "a mano en esta terminal. Puede usar otro puerto, o matar solo al proceso que recarga el código.",
                key=self.table.confirm_key,
                time=spoken(_SETTLING),
            )
            raise SuiteError(message)
        return round((check_times[-1] - check_times[0]) * 1e6)

    def require_repaired(self) -> None:
        if why := self._wait_until_working(self.table.recovers):
            message = _(
                "el fallo sigue activo: «{key}» aún falla {time} después de «undo» ({why}). Corrija «undo», o aumente "
                "«recovers».",
                key=self.table.confirm_key,
                time=spoken(self.table.recovers),
                why=why,
            )
            raise SuiteError(message)

    def _wait_until_working(self, seconds: float) -> str:
        """Return the last failure, or "" as soon as there is none."""
        return "" if wait_until(lambda: not self.find_failure(), seconds) else self.find_failure()
