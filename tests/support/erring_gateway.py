"""Draws gateways whose replica errs at random, and watches their real logs on a simulated clock.

The replica logs each error, the gateway retries, and a monitor logs the errors that a client sees. The gateway keeps
its own record of what happened.
"""

import random
from dataclasses import dataclass, field
from math import inf
from pathlib import Path

from comun.config.settings import Settings
from experimento.faults.detect.own_faults import Recorder, open_logs
from experimento.faults.detect.request_faults import FaultCounter, open_fault_lines
from experimento.faults.plan import RepeatPlan
from experimento.faults.target import find_target
from experimento.judgement.summary import summarize
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import START
from tests.support.self_failing import POLL, SECOND

PLAN = {"experiment": "drawn", "hops": [], "evidence": False, "model": "open"}


@dataclass
class Gateway:
    """Times are seconds."""

    rate: float = 20
    requests: int = 1_500
    errs: float = 0.25  # the share of the replica's attempts
    attempts: int = 9
    gives_up_from: float = inf  # from then on it makes one attempt
    fails_alone: float = 0.0  # the share of requests that fail without an error of the replica
    hangs: float = 0.0  # the share of failed requests that take `timeout`
    timeout: float = 2.0
    client_limits: float = 0.0  # the share of requests that a limit of the client ends; the monitor logs them
    marks_errors: bool = False  # a failure is a 200 with `{"ok": false}`
    answers_with_id: bool = False  # so a failed request has none
    restarts_every: int = 0  # requests, after which those ids begin at 1 again
    garbles_last_error: bool = False  # its line has a comma after the id
    buffers: bool = False
    silent_from: float = inf  # the replica logs nothing from then on
    empties_every: float = 0.0  # its log is emptied this often, just after a write
    lag: float = 0.01  # from a response to its alarm; None: the alarm comes when the request does
    misses: float = 0.0
    cries: float = 0.0  # the share of served requests with an alarm
    alarms_have_ids: bool = False
    seed: int = 0
    # Its own record.
    records: list[Record] = field(default_factory=list)
    errors: list[int] = field(default_factory=list)  # of each request
    lags: list[float | None] = field(default_factory=list)  # of each failed request; None for a miss
    false_alarms: int = 0

    @property
    def met(self):
        """Whether each request that met an error was served."""
        pairs = zip(self.records, self.errors, strict=True)
        return [record.outcome is RequestOutcome.ACCEPTED for record, errors in pairs if errors]

    def _draw_lines(self):
        """Yield the time, log and text of each line, and keep the record."""
        draw = random.Random(self.seed)
        self.records, self.errors, self.lags, self.false_alarms = [], [], [], 0
        for number in range(self.requests):
            sent = 1 + number / self.rate
            name = str(number % (self.restarts_every or self.requests)) if self.answers_with_id else f"r{number:08}"
            attempts = 1 if sent >= self.gives_up_from else self.attempts
            errors = next((attempt for attempt in range(attempts) if draw.random() >= self.errs), attempts)
            is_limited = draw.random() < self.client_limits
            has_failed = errors == attempts or draw.random() < self.fails_alone or is_limited
            done = sent + (self.timeout if has_failed and draw.random() < self.hangs else 0.002 * (errors + 1))
            for attempt in range(errors if sent < self.silent_from else 0):
                comma = "," * (self.garbles_last_error and attempt == attempts - 1)
                yield sent + 0.002 * attempt, "replica.log", f"error {name}{comma} en la réplica"
            is_alarmed = draw.random() >= self.misses if has_failed else draw.random() < self.cries
            lag = sent - done if self.lag is None else self.lag * draw.uniform(0.9, 1.1)
            if is_alarmed:
                yield done + lag, "errors.log", f"ERROR {name}"
            self.lags += [lag if is_alarmed else None] * (has_failed and not is_limited)
            self.false_alarms += is_alarmed and not has_failed
            self.errors.append(errors)
            self.records.append(self._make_record(name, sent, done, has_failed=has_failed, is_limited=is_limited))

    def _make_record(self, name, sent, done, *, has_failed, is_limited):
        times = [START + round(time * SECOND) for time in (sent, sent, done)]
        if not has_failed:
            return Record(name, *times, RequestOutcome.ACCEPTED, 200)
        if self.marks_errors:
            return Record(name, *times, RequestOutcome.ACCEPTED, 200, "no replica", success_if='"/ok" = true')
        known_id = None if self.answers_with_id else name
        return Record(known_id, *times, RequestOutcome.REFUSED, 502, "502", client_limit=is_limited)

    def _open_target(self, folder, tables):
        folder.mkdir(exist_ok=True)
        put = 'request.id.json = "/id"\nput.url = "http://a/"' if self.answers_with_id else 'put.url = "http://a/{id}"'
        (folder / "experiment.toml").write_text(f'name = "drawn"\n{put}\n{tables}', encoding="utf-8")
        for log, text in (("replica.log", "error 7 de ayer\n"), ("errors.log", "ERROR 7\n")):
            (folder / log).write_text(text, encoding="utf-8")
        self._now = START
        target = find_target(Settings.load(), str(folder / "experiment.toml"))
        return target, target.find_fault("error")

    def _play(self, folder, log, poll):
        """Write one log, and read it around each write."""
        pending = b""
        emptied_at = 0.0
        for at, _log, text in sorted(line for line in self._draw_lines() if line[1] == log):
            pending += f"{text}\n".encode()
            size = 4_096 if self.buffers else len(pending)
            if len(pending) < size:
                continue
            if (moment := START + round(at * SECOND)) > self._now:
                poll()
                self._now = max(self._now, moment // POLL * POLL)
                poll()
                self._now += POLL
            with (folder / log).open("ab") as file:
                file.write(pending[:size])
            pending = pending[size:]
            if self.empties_every and at > emptied_at + self.empties_every:
                emptied_at = at
                (folder / log).write_bytes(b"")
        poll()
        end = max(record.done for record in self.records)
        self._now = max(self._now, end) + 12 * SECOND
        poll()
        return end

    def count_faults(self, folder: Path, line=r"error (?P<id>\S+)", keys="") -> Run:
        """Run the experiment that asks whether the replica's errors reached a client."""
        target, fault = self._open_target(
            folder, f"[[fault]]\nname = 'error'\nlog = 'replica.log'\nline = '{line}'\n{keys}"
        )
        with open_fault_lines(target.system, fault, lambda: self._now) as lines:
            self._play(folder, "replica.log", lines.observer.poll)
            faults = FaultCounter(target.system.tables, fault, lines, START).count(self.records)
        return Run("run", self.records, plan=PLAN, request_faults=faults)

    def watch_monitor(self, folder: Path, limit=None) -> Run:
        """Run the experiment that asks whether the monitor recorded each error that a client saw."""
        down = r"ERROR (?P<id>\S+)" if self.alarms_have_ids else "ERROR"
        tables = f"[[fault]]\nname = 'error'\nunserved = true\n[monitor]\nlog = 'errors.log'\ndown = '{down}'"
        target, fault = self._open_target(folder, tables)
        with open_logs(target, fault, lambda: self._now, lambda: self.records) as logs:
            end = self._play(folder, "errors.log", logs.poll)
            observations, _is_settled = Recorder(logs, fault, RepeatPlan(limit=limit)).observe(START, end, self._now)
        return Run("run", self.records, plan=PLAN, observations=observations)


def judge(run: Run, *texts):
    return summarize(run, [parse_requirement(text) for text in texts])


def draw_retrying_gateway(seed: int, *, is_sound: bool) -> Gateway:
    """Draw a gateway that masks its replica's errors, or that lets many through."""
    draw = random.Random(f"{seed} {is_sound}")
    gateway = Gateway(rate=draw.choice([5, 20, 200]), requests=800, errs=draw.choice([0.2, 0.3]), seed=seed)
    seconds = gateway.requests / gateway.rate
    if not is_sound:
        gateway.gives_up_from = seconds * draw.choice([0, 0.5, 0.8])
    gateway.fails_alone = draw.choice([0, 0, 0.1])
    gateway.hangs = draw.choice([0, 0.5])
    trouble = draw.choice(["", "", "answers", "restarts", "garbles", "buffers", "silent", "emptied"])
    gateway.answers_with_id = trouble in ("answers", "restarts")
    gateway.restarts_every = 500 if trouble == "restarts" else 0
    gateway.garbles_last_error = trouble == "garbles"
    gateway.buffers = trouble == "buffers"
    gateway.silent_from = seconds * draw.uniform(0.5, 0.8) if trouble == "silent" else inf
    gateway.empties_every = seconds / 5 if trouble == "emptied" else 0
    return gateway


def draw_watched_gateway(seed: int, monitor: str) -> Gateway:
    """Draw a gateway with some hundred failures, and a monitor that is "sound", "weak", "slow" or "random"."""
    draw = random.Random(f"{seed} {monitor}")
    errs = draw.choice([0.05, 0.15, 0.5])
    gateway = Gateway(rate=draw.choice([2, 10, 50]), requests=round(120 / errs), errs=errs, attempts=1, seed=seed)
    gateway.alarms_have_ids = draw.random() < 0.4
    gateway.answers_with_id = draw.random() < 0.2
    gateway.hangs = draw.choice([0, 0, 0.2, 1])
    gateway.client_limits = draw.choice([0, 0, 0, 0.01])
    gateway.buffers = draw.random() < 0.1
    gateway.lag = draw.choice([None, -0.001, 0.01, 0.2])
    if monitor == "weak":
        flaw = draw.choice(["misses", "cries", "both"])
        gateway.misses = draw.uniform(0.25, 0.6) if flaw != "cries" else 0.0
        gateway.cries = draw.uniform(0.02, 0.05) if flaw != "misses" else 0.0
    elif monitor == "slow":
        gateway.lag = draw.choice([1.5, 3.0])
    elif monitor == "random":  # a failure makes an alarm no more likely
        gateway.cries = draw.choice([0.1, 0.5, 0.9, 1.0])
        gateway.misses = 1 - gateway.cries
    return gateway
