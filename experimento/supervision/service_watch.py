"""Follow the state of the user's services, for the panel, `status` and the test."""

from collections.abc import Iterable

from comun.store.service_states import ServiceReport, ServiceState
from experimento.output.terminal import shorten_path
from experimento.supervision.child import Child
from experimento.supervision.paused import is_paused
from experimento.supervision.running import Process


class ServiceWatch:
    """Keeps a report on each service among the supervisor's children."""

    def __init__(self, children: Iterable[Child]) -> None:
        self._children = {child.spec.name: child for child in children if child.spec.is_service}
        self._reports = {
            name: ServiceReport(name, ServiceState.STARTING, str(shorten_path(child.log_path)), 0.0)
            for name, child in self._children.items()
        }

    def note_exit(self, name: str, now: float) -> None:
        """Record an exit that the supervisor did not ask for. The replacement may be ready before the next poll."""
        if name in self._reports:
            self._reports[name] = self._reports[name].enter(ServiceState.DOWN, now)

    def poll(self, now: float) -> list[ServiceReport]:
        for name, report in self._reports.items():
            self._reports[name] = report.enter(_read_state(self._children[name], report.state), now)
        return list(self._reports.values())

    def mark_paused(self, processes: dict[str, Process]) -> dict[str, Process]:
        """Return the rows of the process table, with the paused services as unresponsive."""
        paused = [name for name, report in self._reports.items() if report.state is ServiceState.PAUSED]
        return processes | {name: processes[name]._replace(state="unresponsive") for name in paused}


def _read_state(child: Child, previous: ServiceState) -> ServiceState:
    if child.pid and is_paused(child.pid):
        return ServiceState.PAUSED
    if child.ready.is_set():
        return ServiceState.READY
    return ServiceState.DOWN if previous is ServiceState.DOWN else ServiceState.STARTING
