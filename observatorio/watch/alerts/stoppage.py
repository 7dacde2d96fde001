"""Decide when the monitoring itself has stopped, and when it has resumed. Durations are in seconds."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from comun.i18n.language import use_language
from comun.store.monitoring import LIFETIME, MonitoringReport
from observatorio.watch.alerts.wording import PARTIAL, build_message, build_title, describe_stoppage

STARTUP = 60.0  # the least time that a starting suite gets to complete its first checks
SETTLING = 2.0  # of good health before a recovery
SETTLING_AFTER_CRASH_LOOP = 12.0  # such a process may be ready for 10 s and still count as crashing
NAMES_SHOWN = 5


class Facts(NamedTuple):
    """The result of one poll."""

    broker_error: str = ""  # why the broker or the store cannot be used
    report: MonitoringReport | None = None
    given_up: Sequence[str] = ()  # the suite's own processes
    file_errors: str | None = None  # why an edit of the targets file is refused; None if that cannot be read


class Stoppage(NamedTuple):
    """An alerted interruption of the monitoring. Times are epoch seconds."""

    code: str  # a key of `wording.STOPPAGES`
    detail: str
    since: float
    detected: float


class StoppageJudge:
    """Turns polls into one alert per interruption and one recovery. `now` is monotonic; `epoch` is only shown.

    Targets that cannot be checked while others can are a lesser interruption, so that they hide no later total one.
    """

    def __init__(self, patience: float, reminder: float, now: float, stoppage: Stoppage | None = None) -> None:
        """Trouble must last for `patience`. `stoppage` is one that was alerted before this process started."""
        self.stoppage = stoppage
        self.is_working = False  # whether checks complete and no alert is open
        self._patience = patience
        self._reminder = reminder
        self._first_patience = max(patience, STARTUP)
        self._alerted_at = self._reported_at = now
        self._report_time: float | None = None
        self._blind_since: float | None = None
        self._healthy_since: float | None = None
        self._late_since: dict[str, float] = {}  # by target name
        self._alerted_names: set[str] = set()

    def observe(self, facts: Facts, now: float, epoch: float) -> dict[str, Any] | None:
        """Take a poll, and return the alert to send, if any."""
        trouble = self._find_trouble(facts, now)
        report = None if trouble else facts.report
        self._blind_since = None if report else now if self._blind_since is None else self._blind_since
        self._late_since = {name: self._late_since.get(name, now) for name in (report.late_causes if report else ())}
        is_healthy = report is not None and not report.late
        self._healthy_since = (now if self._healthy_since is None else self._healthy_since) if is_healthy else None
        if report:
            self._first_patience = 0.0
        alert = self._judge_trouble(*trouble, now, epoch) if trouble else self._judge_report(report, now, epoch)
        self.is_working = report is not None and not report.is_call_center_silent and self.stoppage is None
        if alert is None and self.stoppage and 0 < self._reminder <= now - self._alerted_at:
            alert = build_alert(self.stoppage, "reminder")
        if alert:
            self._alerted_at = now
        return alert

    def _find_trouble(self, facts: Facts, now: float) -> tuple[str, str] | None:
        """Return the code and detail of what keeps all targets from being watched."""
        if facts.report and facts.report.at != self._report_time:  # its expiry would depend on the store's clock
            self._report_time = facts.report.at
            self._reported_at = now
        if facts.broker_error:
            return "broker", facts.broker_error
        if facts.given_up:
            return "given_up", ", ".join(facts.given_up)
        if facts.report is None or now - self._reported_at > LIFETIME:
            return "worker", ""
        return ("no_answers", "") if facts.report.is_stalled else None

    def _judge_trouble(self, code: str, detail: str, now: float, epoch: float) -> dict[str, Any] | None:
        lasted = now - (now if self._blind_since is None else self._blind_since)
        is_certain = code == "given_up" or lasted >= max(self._patience, self._first_patience)
        if not is_certain or (self.stoppage and self.stoppage.code != PARTIAL):
            return None
        self._alerted_names = set()
        return self._open(code, detail, epoch - lasted, epoch)

    def _judge_report(self, report: MonitoringReport | None, now: float, epoch: float) -> dict[str, Any] | None:
        names = [name for name, since in self._late_since.items() if now - since >= self._patience]
        if report and not self._alerted_names.issuperset(names):
            self._alerted_names = set(report.late_causes)  # also those that are about to follow
            return self._open(PARTIAL, _list_targets(report), epoch - self._patience, epoch)
        if self.stoppage is None or self._healthy_since is None:
            return None
        if now - self._healthy_since < (SETTLING_AFTER_CRASH_LOOP if self.stoppage.code == "given_up" else SETTLING):
            return None
        stoppage = self.stoppage
        self.stoppage = None
        self._alerted_names = set()
        return build_alert(stoppage, resumed=epoch - (now - self._healthy_since), detected=epoch)

    def _open(self, code: str, detail: str, since: float, epoch: float) -> dict[str, Any]:
        self.stoppage = Stoppage(code, detail, self.stoppage.since if self.stoppage else since, epoch)
        return build_alert(self.stoppage)


def build_alert(
    stoppage: Stoppage, kind: str = "monitoring", *, resumed: float | None = None, detected: float | None = None
) -> dict[str, Any]:
    """Return the alert of an interruption, or with `resumed` that of its end. It has the keys of a target's alert."""
    with use_language("es"):
        cause = describe_stoppage(stoppage.code, stoppage.detail)
        alert = {
            "kind": kind,
            "status": "available" if resumed else "unavailable",
            "since": resumed or stoppage.since,
            "target": None,
            "cause": {"code": stoppage.code, "detail": stoppage.detail, "text": cause},
            "first_failure": stoppage.since,
            "detected": detected or stoppage.detected,
            "address": None,
            "duration": max(0.0, resumed - stoppage.since) if resumed else None,
            "resolved": bool(resumed),
        }
        if kind == "removed":  # it ends without a recovery
            alert["status"] = kind
        text = build_title(alert) if resumed else f"{build_title(alert)}: {cause}"
    return {**alert, "text": text, "message": build_message(alert)}


def _list_targets(report: MonitoringReport) -> str:
    shown = list(report.late_causes.items())[:NAMES_SHOWN]
    names = ", ".join(f"{name}: {cause.packed}" if cause else name for name, cause in shown)
    return names + (f", +{report.late - len(shown)}" if report.late > len(shown) else "")
