"""Read the state of one of the suite's own processes from `/api/state`, which is what its panel shows."""

from collections.abc import Mapping
from typing import Any

from comun.http.errors import HttpError
from comun.i18n.language import _
from comun.messages import Role
from comun.store import heartbeat
from comun.store.entries import DECODE_ERRORS
from experimento.faults.observers import CERTAIN, MonitorReport, ReportedState
from experimento.faults.observers.url import TIMEOUT
from experimento.system.evidence.monitor_api import MonitorApi

_LONGEST_CACHE = 5.0  # seconds by which the states of two API processes may differ in age


class SuitePanel:
    """A role, the broker or a service, as the panel shows it.

    A role is down while it has fewer workers than at the first reading, so a dead receptor counts even beside a spare.
    """

    shows_up = True

    def __init__(self, api: MonitorApi, name: str) -> None:
        """`name` is that of a supervised process."""
        self.name = name
        self._api = api
        self._usual_workers = 0
        self._newest: Mapping[str, Any] = {"now": 0.0}

    def period(self) -> float:
        """Return the seconds between two heartbeats."""
        return heartbeat.PERIOD

    def read(self) -> list[MonitorReport]:
        try:
            return [self._classify(self._fetch_newest())]
        except HttpError as exc:
            return [MonitorReport(ReportedState.UNREADABLE, str(exc))]
        except DECODE_ERRORS:
            return [self._describe_unknown()]

    def close(self) -> None:
        """Each reading has its own connection."""

    def _fetch_newest(self) -> Mapping[str, Any]:
        """Each API process has its own cache. An older state after a newer one would look like a false alarm."""
        state = self._api.fetch_json("/api/state", TIMEOUT)
        if not 0 < self._newest["now"] - state["now"] < _LONGEST_CACHE:
            self._newest = state
        return self._newest

    def _classify(self, state: Mapping[str, Any]) -> MonitorReport:
        has_broker = state["broker"]["ok"]
        if self.name == "broker":
            return self._describe(is_up=has_broker)
        if not has_broker:  # the rest of the state is stale
            return self._describe_unknown()
        for service in state.get("services", ()):
            if service["name"] == self.name:
                return self._describe(is_up=service["state"] == "ready")
        if (workers := self._count_workers(state)) is None:
            return self._describe_unknown()
        self._usual_workers = self._usual_workers or workers
        return self._describe(is_up=workers >= max(1, self._usual_workers))

    def _count_workers(self, state: Mapping[str, Any]) -> int | None:
        """Return the workers of the process's role, such as `callcenter` for `callcenter-2`; None if it has none."""
        role, _dash, number = self.name.partition("-")
        if number and not (role == Role.CALLCENTER.id and number.isdecimal()):
            return None
        stations = [station for station in state["stations"] if (station["queue"] or station["id"]) == role]
        return int(stations[0]["workers"]) if stations else None

    def _describe(self, *, is_up: bool) -> MonitorReport:
        return (
            MonitorReport(ReportedState.UP, self.name, CERTAIN)
            if is_up
            else MonitorReport(ReportedState.DOWN, self.name)
        )

    def _describe_unknown(self) -> MonitorReport:
        return MonitorReport(ReportedState.UNREADABLE, _("aún no conoce el estado de «{name}»", name=self.name))
