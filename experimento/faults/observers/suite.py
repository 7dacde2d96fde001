"""Poll the state that this suite's monitor reports for one of its targets."""

from comun.errors import SuiteError
from comun.http.client import HttpError
from comun.i18n.language import _
from experimento.faults.observers import CERTAIN, Reading, State
from experimento.system.monitor_api import MonitorApi, NotFound

_TICK = 1.0  # seconds between two evaluations of the monitor's alerts


class SuiteTarget:
    """A target of the suite's monitor. It is down from the moment at which the monitor opens an incident."""

    shows_up = True

    def __init__(self, api: MonitorApi, name: str) -> None:
        self.name, self._api = name, api

    def period(self) -> float:
        """Return the seconds between two checks of this target, or between its heartbeats. Raises SuiteError."""
        try:
            target = self._api.target(self.name)
        except NotFound as exc:
            raise SuiteError(_("El monitor de la suite no tiene ningún destino «{name}».", name=self.name)) from exc
        except HttpError as exc:
            raise SuiteError(_("no se pudo leer el monitor: {detail}", detail=exc)) from exc
        return max(_TICK, *(float(target.get(key) or 0) for key in ("interval", "period")))

    def read(self) -> list[Reading]:
        try:
            target = self._api.target(self.name)
        except HttpError as exc:
            return [Reading(State.UNREADABLE, str(exc))]
        if target.get("state") == "up":
            return [Reading(State.UP, self.name, CERTAIN)]
        if target.get("state") == "down":
            return [Reading(State.DOWN, self.name)]
        return [Reading(State.UNREADABLE, _("aún no conoce el estado de «{name}»", name=self.name))]

    def close(self) -> None:
        """Each reading has its own connection."""
