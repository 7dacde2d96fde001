"""The watched targets: the named ones and the call center, each with the rules that apply to it."""

from dataclasses import dataclass
from math import inf

from comun.config.receptor_model import Model
from comun.config.settings import Settings
from comun.config.targets import DEFAULT, NO_TARGETS, Job, Target, Targets
from comun.ids import DEFAULT_KEY
from observatorio.watch.targets.state import TargetState, Thresholds
from observatorio.watch.targets.window import compute_window_size

MISSED_CHECKS = 3  # a target is unobserved once this many scheduled checks in a row have brought no answer
PATH_TIME = 2.0  # seconds that a check may spend in the queues of a healthy suite


@dataclass(frozen=True, slots=True)
class WatchedTarget:
    """A target as the watcher and the dashboard see it. It holds no secrets. Durations are in seconds."""

    name: str
    key: str
    kind: str
    address: str
    interval: float | None  # None: checked only on request
    thresholds: Thresholds
    objective: float  # required availability, from 0 to 1
    longest_gap: float  # between two answers of an observed target
    is_simulated: bool = False
    period: float | None = None  # of a job
    grace: float = 0.0  # likewise
    cron: str | None = None  # likewise, with its time zone
    normal_gap: float = inf  # between two answers, if no check is missed
    maintenance_until: float | None = None  # epoch seconds; only the dashboard fills it in

    @property
    def is_default(self) -> bool:
        return self.key == DEFAULT_KEY

    def is_stale(self, state: TargetState, now: float) -> bool:
        """Return whether scheduled checks have stopped getting answers that say anything about the target."""
        if not self.interval:
            return False
        return now - state.checked / 1e6 > self.longest_gap if state.checked else bool(state.failed)


def build_roster(settings: Settings, targets: Targets = NO_TARGETS) -> dict[str, WatchedTarget]:
    """Return the watched targets by name, in file order, with the call center last."""
    receptor = settings.receptor
    default = WatchedTarget(
        name=DEFAULT,
        key=DEFAULT_KEY,
        kind=receptor.kind,
        address=receptor.shown,
        interval=settings.monitor_interval or None,
        thresholds=Thresholds(settings.alert_failures, settings.alert_successes),
        objective=settings.monitor_target,
        # An overdue check counts as a failure only after the deadline, so the state lags by that much.
        longest_gap=MISSED_CHECKS * settings.monitor_interval + settings.check_deadline + settings.receptor_timeout,
        is_simulated=isinstance(receptor, Model),
        normal_gap=settings.monitor_interval + settings.receptor_timeout + PATH_TIME,
    )
    return {watched.name: watched for watched in (*(_watch_named(target, settings) for target in targets), default)}


def _watch_named(target: Target, settings: Settings) -> WatchedTarget:
    job = target.probe if isinstance(target.probe, Job) else None
    # A model fails at random on purpose, and a job's checks only repeat the result of its last run.
    window = 0 if isinstance(target.probe, Model | Job) else compute_window_size(target.failures)
    return WatchedTarget(
        name=target.name,
        key=target.key,
        kind=target.kind,
        address=target.shown,
        interval=target.interval or None,
        thresholds=Thresholds(target.failures, target.successes, window),
        objective=settings.monitor_target if target.objective is None else target.objective,
        longest_gap=max(MISSED_CHECKS * target.interval, settings.check_deadline) + target.timeout,
        is_simulated=isinstance(target.probe, Model),
        period=job.period if job else None,
        grace=job.grace if job else 0.0,
        cron=str(job.cron) if job and job.cron else None,
        normal_gap=target.interval + target.timeout + PATH_TIME,
    )
