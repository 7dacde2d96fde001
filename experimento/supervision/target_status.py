"""Describe the targets' state for the terminal of `up` and for `status`."""

from collections.abc import Iterator, Mapping
from itertools import islice

import redis

from comun.causes import Cause
from comun.errors import StoreUnavailable
from comun.i18n.figures import count, list_names
from comun.i18n.language import _
from comun.store import monitoring
from comun.store.monitoring import MonitoringReport

LINES_SHOWN = 20


class TargetNotices:
    """Polls the monitor's report, and gives a message when the set of unavailable targets changes."""

    def __init__(self) -> None:
        self.summary = "—"
        self._down: Mapping[str, Cause | None] = {}
        self._has_versions = False
        self._is_incomplete = False  # the last message counted targets that were not checked yet

    def poll(self, client: redis.Redis) -> Iterator[str]:
        try:
            report = monitoring.read_report(client)
        except StoreUnavailable:
            report = None
        self.summary = summarize(report)
        if report is None:
            return
        if report.down_causes.keys() != self._down.keys() or (self._is_incomplete and not report.unchecked):
            self._is_incomplete = bool(report.unchecked)
            new = {name: cause for name, cause in report.down_causes.items() if name not in self._down}
            yield "\n".join([_("Destinos: {summary}", summary=self.summary), *_list_causes(new)])
        if report.versions and not self._has_versions:
            yield monitoring.describe_versions(report.versions)
        self._down = report.down_causes
        self._has_versions = bool(report.versions)


def describe_targets(client: redis.Redis, *, has_file: bool) -> list[str]:
    """Return the lines of `status`; none for a suite without targets. Raises StoreUnavailable."""
    report = monitoring.read_report(client)
    has_targets = report.total if report else has_file
    lines = [_("Destinos: {summary}", summary=summarize(report))] if has_targets else []
    if report:
        causes = {**report.late_causes, **report.down_causes}
        lines += _list_causes({name: cause for name, cause in causes.items() if name not in report.maintenance_causes})
        lines += _list_other_targets(report)
        lines += _list_maintenance(report, causes)
    return lines + monitoring.list_notices(monitoring.read_refusal(client), report.versions if report else {})


def summarize(report: MonitoringReport | None) -> str:
    """Return the targets' state in one line, with the unavailable ones first."""
    if report is None:
        return _("no se sabe: ningún trabajador del monitor los está evaluando")
    late_names = [name for name in report.late_causes if name not in report.unchecked_names]
    unchecked = report.unchecked - len(report.down_causes.keys() & report.unchecked_names)
    available = _("{up} de {total} disponibles", up=count(report.up), total=count(report.total))
    parts = [
        report.down and _("no disponibles: {names}", names=list_names(report.down_causes, report.down)),
        late_names and _("sin datos recientes: {names}", names=list_names(late_names, report.late - report.unchecked)),
        (report.up or not unchecked) and available,
        unchecked and _("{n} de {total} aún sin consultar", n=count(unchecked), total=count(report.total)),
        report.in_maintenance and _("{n} en mantenimiento", n=count(report.in_maintenance)),
    ]
    return "; ".join(part for part in parts if isinstance(part, str))


def _list_other_targets(report: MonitoringReport) -> list[str]:
    """Return a line for each group of targets that the summary does not name."""
    groups = (
        (report.awaiting_heartbeat_names, report.awaiting_heartbeat, _("a la espera de un latido")),
        (report.unconfirmed_names, report.unconfirmed, _("aún sin consultas suficientes")),
    )
    return [f"  {list_names(names, total, LINES_SHOWN)}: {state}" for names, total, state in groups if names]


def _list_maintenance(report: MonitoringReport, known_causes: Mapping[str, Cause | None]) -> list[str]:
    """Return a line for each target that fails during maintenance, and one for the rest."""
    label = _("en mantenimiento")
    lines: list[str] = []
    other_names = []
    for name, last_cause in report.maintenance_causes.items():
        cause = known_causes.get(name) or last_cause
        if cause and len(lines) < LINES_SHOWN:
            lines.append(f"  {name}: {label}; {cause.describe()}")
        else:
            other_names.append(name)
    if other_names:
        names = list_names(other_names, report.in_maintenance - len(lines), LINES_SHOWN)
        lines.append(f"  {names}: {label}")
    return lines


def _list_causes(causes: Mapping[str, Cause | None]) -> list[str]:
    return [f"  {name}: {cause.describe()}" for name, cause in islice(causes.items(), LINES_SHOWN) if cause]
