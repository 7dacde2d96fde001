"""Route each check of a named target to its probe, or answer it at once."""

import importlib
import logging
import math
import threading
import time
from collections.abc import Iterable, Sequence

import redis

from comun.causes import Cause, Code
from comun.checks import Check, with_answer
from comun.config.receptor_model import Component, Model
from comun.config.settings import Settings
from comun.config.targets import NO_TARGETS, Target, Targets
from comun.errors import ConfigurationError, exit_if_misconfigured
from comun.i18n.language import _
from comun.ids import get_key
from comun.simulation import simulate_response
from comun.store.retry import retry_with_backoff
from comun.store.target_calls import TargetCalls
from observatorio.probes import build_probe
from observatorio.probes.base import Probe
from observatorio.probes.cause_log import CauseLog
from observatorio.probes.failures import Failure
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.probes.simulated import SimulatedProbe

log = logging.getLogger(__name__)
SHARE_AFTER = 2.0  # seconds of waiting for a probe after which a target's checks share one


class NamedTargets:
    """The receptor's view of the targets file. It is false if there are no targets."""

    def __init__(self, targets: Iterable[Target], client: redis.Redis, settings: Settings) -> None:
        """Raises ConfigurationError if a target's probe cannot be set up, unless a supervisor has accepted the file."""
        self._source = targets if isinstance(targets, Targets) else Targets(targets)
        self._client = client
        self._calls = TargetCalls(client)
        self._concurrency = settings.receptor_concurrency
        self._since = time.time()  # the start of simulated schedules
        self._lock = threading.Lock()
        self._targets = NO_TARGETS
        self._logs: dict[str, CauseLog] = {}
        self._queues: dict[str, ProbeQueue] = {}
        self._errors: dict[str, Cause] = {}  # key → why its probe could not be set up
        self._has_warned = False
        self._adopt(self._source.current())

    @classmethod
    def make_or_exit(cls, targets: Iterable[Target], client: redis.Redis, settings: Settings) -> NamedTargets:
        """Set up the probes, or exit with a one-line message."""
        with exit_if_misconfigured():
            return cls(targets, client, settings)

    def __len__(self) -> int:
        return len(self._source)

    def split(self, checks: Sequence[Check]) -> tuple[list[Check], list[tuple[Check, ProbeQueue]]]:
        """Return the answers that need no probe, and the other checks with their queues.

        Blocks while the store, which has the jobs' calls, is down.
        """
        with self._lock:  # a pool of threads runs several tasks at once
            current = self._source.current()
            if not all(current.with_key(get_key(check.id)) for check in checks):
                current = self._source.wait_for_edit()  # the monitor may have read an edit sooner
            if current is not self._targets:
                importlib.invalidate_caches()  # the module of a new `python:` target may be new too
                self._adopt(current)
            return self._route(checks)

    def close(self) -> None:
        """Release what the probes hold, at shutdown."""
        _close_queues(list(self._queues.values()))

    def _adopt(self, targets: Targets) -> None:
        """Take a version of the targets. An unchanged target keeps its probe, and running probes finish."""
        kept = {target.key for target in targets if target == self._targets.with_key(target.key)} - self._errors.keys()
        self._logs = {
            target.key: self._logs[target.key] if target.key in kept else CauseLog(target) for target in targets
        }
        if retired := [queue for key, queue in self._queues.items() if key not in kept]:
            threading.Thread(target=_close_queues, args=(retired,), name="close-probes", daemon=True).start()
        self._queues = {key: queue for key, queue in self._queues.items() if key in kept}
        self._errors = {}
        for target in targets:
            try:
                if target.key not in kept and (queue := self._build_queue(target, self._concurrency)):
                    self._queues[target.key] = queue
            except ConfigurationError as exc:
                if self._source is targets:
                    raise
                self._errors[target.key] = Cause(Code.CLIENT, str(exc))
        self._targets = targets

    def _route(self, checks: Sequence[Check]) -> tuple[list[Check], list[tuple[Check, ProbeQueue]]]:
        answers = []
        probes = []
        jobs = []
        for check in checks:
            target = self._targets.with_key(key := get_key(check.id))
            if target is None:
                answers.append(with_answer(check, self._report_unknown(key)))
            elif queue := self._queues.get(key):
                probes.append((check, queue))
            elif key in self._errors:
                answers.append(self._log_and_answer(check, self._errors[key]))
            elif isinstance(target.probe, Model):
                response = simulate_response(target.probe, check.id, time.time(), self._since)
                answers.append(self._log_and_answer(check, response.cause))
            else:
                jobs.append((check, target))
        if jobs:
            causes = retry_with_backoff(lambda: self._calls.causes([target for _check, target in jobs]))
            answers += [
                self._log_and_answer(check, cause) for (check, _target), cause in zip(jobs, causes, strict=True)
            ]
        return answers, probes

    def _log_and_answer(self, check: Check, cause: Cause | None) -> Check:
        self._logs[get_key(check.id)].observe(Failure(cause) if cause else None)
        return with_answer(check, cause)

    def _report_unknown(self, key: str) -> Cause:
        if not self._has_warned:
            self._has_warned = True
            log.warning(_("Llegan consultas de un destino que este receptor no conoce; revise su variable TARGETS"))
        return Cause(Code.UNKNOWN_TARGET, key)

    def _build_queue(self, target: Target, concurrency: int) -> ProbeQueue | None:
        probe: Probe
        if isinstance(target.probe, Component):
            probe = build_probe(target, target.probe, self._client)
        elif isinstance(target.probe, Model) and target.probe.takes_time:
            probe = SimulatedProbe(target.probe, self._since)
        else:
            return None
        # Scheduled checks never wait for one another, even if every one of them hangs.
        at_once = max(concurrency, math.ceil(target.timeout / target.interval) + 1)
        observe = self._logs[target.key].observe
        return ProbeQueue(target, probe, at_once=at_once, share_after=SHARE_AFTER, observe=observe)


def _close_queues(queues: Iterable[ProbeQueue]) -> None:
    for queue in queues:
        queue.close()
