"""Confirm that the commands of a `[[fault]]` broke and repaired their component."""

from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Self
from urllib.parse import SplitResult, urlsplit

from comun import network
from comun.config.durations import spoken
from comun.errors import SuiteError
from comun.http.client import fetch
from comun.http.errors import HttpError, describe
from comun.i18n.language import N_, _
from comun.reasons import SILENT_DNS, is_lookup_timeout
from experimento.processes.waiting import wait_until
from experimento.system.commands import run_fault_command
from experimento.system.file.fault_tables import CommandFault
from experimento.system.reading import System

_URL_TIMEOUT = 2.0  # seconds; a paused component accepts connections and never answers
_COMMAND_TIMEOUT = 5.0  # seconds
_SETTLING = 5.0  # seconds for a component that is starting


@dataclass(frozen=True, slots=True)
class Confirmation:
    """The `confirm_url` or `confirm_command` of a fault. Each `require_…` raises SuiteError."""

    table: CommandFault
    folder: Path

    @classmethod
    def of(cls, system: System, fault: str, recovers: float) -> Self | None:
        """Return the key of a system's fault; None if it has none."""
        tables = (table for table in system.tables.fault if table.name == fault and table.confirm_key)
        return next((cls(table.model_copy(update={"recovers": recovers}), system.folder) for table in tables), None)

    def find_failure(self) -> str:
        """Try once, and return why the component does not work; "" if it does."""
        table = self.table
        try:
            if table.confirm_command:
                run_fault_command(table.confirm_command, self.folder, key=table.confirm_key, timeout=_COMMAND_TIMEOUT)
            elif (address := urlsplit(table.confirm_url)).scheme == "tcp":
                network.connect(address.hostname or "", address.port or 0, _URL_TIMEOUT).close()
            else:
                status = fetch(table.confirm_url, timeout=_URL_TIMEOUT, follow=False).status
                return _describe_status(status, address)
        except TimeoutError as exc:
            return _(SILENT_DNS) if is_lookup_timeout(exc) else _("no responde")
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

    def explain_unbroken(self, *, has_alarm: bool) -> str:
        """Say that the component still works `recovers` after `inject`."""
        message = N_(
            "«inject» terminó bien, pero no rompió nada: «{key}» sigue funcionando {time} después. Pruebe «inject» a "
            "mano en esta terminal. Puede usar otro puerto, o matar solo al proceso que recarga el código. Si el "
            "componente tarda más en pararse, aumente «recovers»."
        )
        if has_alarm:
            message = N_(
                "el monitor sí avisó del fallo, pero «{key}» sigue funcionando {time} después de «inject». Quite esa "
                "clave: solo sirve para un fallo que detiene lo que ella comprueba, y la alarma basta."
            )
        return _(message, key=self.table.confirm_key, time=spoken(self.table.recovers))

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


def _describe_status(status: int, address: SplitResult) -> str:
    """Return "" for a success. A 404 or a 401 comes from a server that works, so its port may serve instead."""
    if status < HTTPStatus.BAD_REQUEST:
        return ""
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return f"HTTP {status}"
    host = address.netloc.rpartition("@")[2] + ("" if address.port else ":443" if address.scheme == "https" else ":80")
    return _(
        'HTTP {status}; el servidor responde, así que puede usar confirm_url = "tcp://{host}"', status=status, host=host
    )
