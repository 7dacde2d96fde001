"""Inject errors into a generated application, and score each row of the report against the oracle.

The verdicts use the report only to learn which request had which fault, and when the proof ran its task again.
"""

import json
import re
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import StrEnum

import redis
from celery import Celery

from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.tests.support.shops.deployment import Shop, Truth
from celery_proof.tests.support.shops.handlers import FAILURE
from celery_proof.tests.support.shops.judge import HARMFUL, find_truth
from celery_proof.tests.support.shops.oracle import DOUBTFUL, HARMS, OPEN, Aftermath, Oracle, Verdict
from celery_proof.tests.support.shops.patterns import FINISHED, LEASE, STARTED
from celery_proof.tests.support.shops.recoveries import RecoverySource
from celery_proof.tests.support.shops.tracers import Tracer
from tests.support import forks
from tests.support.waiting import wait_until

_ENDS = ("SUCCESS", "FAILURE", "IGNORED", "REJECTED", "RETRY")


class Score(StrEnum):
    """How a row of the report compares with the truth."""

    SAFE = "rightly safe"
    FOUND = "true finding"
    MISNAMED = "true finding of another harm"
    OPEN = "either answer fits"
    DOUBTED = "rightly undecided"
    UNDECIDED = "undecided"
    FALSE = "false finding"
    MISSED = "harm called safe"


RIGHT = (Score.SAFE, Score.FOUND, Score.OPEN, Score.DOUBTED)


@dataclass
class ScoredRow:
    """A row of the report, and the truth about it."""

    row: CrashRow
    aftermath: Aftermath
    verdict: Verdict

    def __str__(self) -> str:
        row, point = self.row, self.row.point
        place = point.effect and f"{point.effect.kind} {point.effect.where}"
        named = [f"{effect.deviation} {effect.kind} {effect.where}" for effect in row.effects]
        facts = {name: value for name, value in vars(self.aftermath).items() if value}
        return (
            f"{self.score}: {point.fault} {'always' if point.is_permanent else 'once'} at {place} ({row.request[:8]})\n"
            f"    truth: {self.verdict} {facts}\n"
            f"    report: {row.outcome} {row.error and row.error.outcome} {named} {row.why}"
        )

    @property
    def score(self) -> Score:
        if self.row.outcome is CrashOutcome.UNKNOWN:
            return Score.DOUBTED if self.verdict in DOUBTFUL else Score.UNDECIDED
        return self._score_finding() if self.row.outcome in HARMFUL else self._score_safe_row()

    def _score_finding(self) -> Score:
        is_repeat = self.row.outcome is CrashOutcome.EFFECT_TWICE
        if self.verdict in OPEN and not is_repeat:
            return Score.OPEN
        if self.verdict not in HARMS:
            return Score.FALSE
        if self.verdict is Verdict.DOUBTFUL_HARM:
            return Score.FOUND
        was_repeated = self.verdict in (Verdict.REPEATED, Verdict.REPEATED_BY_FALLBACK)
        return Score.FOUND if is_repeat == was_repeated else Score.MISNAMED

    def _score_safe_row(self) -> Score:
        is_noted = self.row.outcome is CrashOutcome.NOTED
        if self.verdict is Verdict.RECORDED_PART and not is_noted:
            return Score.MISSED
        if self.verdict in OPEN:
            return Score.OPEN
        return Score.MISSED if self.verdict in (*HARMS, Verdict.UNDECIDABLE) else Score.SAFE


def list_wrong_handlers(rows: Iterable[ScoredRow], source: RecoverySource) -> Iterator[str]:
    """Yield each finding that does not name a faulty handler that failed, or names one that did not fail."""
    for scored in rows:
        row = scored.row
        if not (row.error and row.outcome in HARMFUL):
            continue
        is_named = row.error.failed_handler in source.handler_places
        if is_named != scored.aftermath.has_handler_failed:
            yield f"the failed handler is given as {row.error.failed_handler!r} in a {scored}"


class HandlingShop(Shop):
    """A shop whose ended tasks start again only after a snapshot of the truth, which their second run would change."""

    source_class = RecoverySource

    def start(self) -> None:
        super().start()
        self._progress: list[dict[str, str]] = []
        self._progress_lock = threading.Lock()  # snapshots read the subscription from another thread
        self._subscription = redis.Redis.from_url(self._store).pubsub()
        self._subscription.subscribe("progress")

    def score_errors(self) -> list[ScoredRow]:
        """Run `diagnose --errors`, and return its rows."""
        self._snapshots: dict[str, list[Truth]] = {}  # by their time
        (self.folder / "snapshots").mkdir()
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(self._take_snapshots, stop)
            try:
                argv = self.make_command("diagnose", "--errors")
                done = forks.run(argv, cwd=self.folder, env=self.environment, timeout=1_200)
                (self.folder / "proof.log").write_text(done.stdout + done.stderr)
                report = self.read_report()
                rows = [row for row in report.crashes if row.point.fault] if report else []
                assert rows, done.stdout + done.stderr
                truths = self.read_truths()
                self.check_replay()
                assert bool(self._sinks.exports) == (self.plan.tracer is not Tracer.NONE)
                return [self._score_row(row, truths) for row in rows]
            finally:
                stop.set()
                watcher.result()

    def _read_database(self) -> Iterator[tuple]:
        yield from super()._read_database()
        if not self.plan.design:
            return
        labels = {None: [], STARTED: [STARTED], FINISHED: [STARTED, FINISHED], "failed": [FAILURE]}
        query = "SELECT ref, coalesce(status, details ->> 'state'), leased_until FROM orders"
        with self._connect() as database:
            for ref, status, leased_until in database.execute(query).fetchall():
                yield from ((ref, label, 0, 1) for label in labels[status])
                yield ref, LEASE, 0, int(leased_until is not None)

    def _read_store(self) -> Iterator[tuple]:
        yield from super()._read_store()
        with self._progress_lock:
            while message := self._subscription.get_message():
                if message["type"] == "message":
                    self._progress.append(json.loads(message["data"]))
        for progress in self._progress:
            yield progress["ref"], FAILURE if progress["state"] == "failed" else progress["state"], 0, 1

    def _take_snapshots(self, stop: threading.Event) -> None:
        while not stop.wait(0.02):
            for time in re.findall(r" (\S+) waiting", (self.folder / "history.log").read_text()):
                if time not in self._snapshots:
                    self._snapshots[time] = self.read_truths()
                    (self.folder / "snapshots" / time).touch()

    def _score_row(self, row: CrashRow, truths: list[Truth]) -> ScoredRow:
        if row.error and row.error.rerun_at:
            later = [time for time in list(self._snapshots) if float(time) >= row.error.rerun_at]
            truths = self._snapshots[later[0]] if later else truths
        truth = find_truth(row, truths)
        aftermath = Aftermath(truth, row.point.task, self.source)
        verdict = Oracle(row.point, aftermath, self.source, lambda: self._run_again(row, truth)).judge()
        return ScoredRow(row, aftermath, verdict)

    def _run_again(self, row: CrashRow, truth: Truth) -> Aftermath:
        """Run the task once more, whether or not the proof did, and return what the request has then."""
        task_id = f"again-{truth.ref}"
        with Celery(set_as_current=False) as app, app.connection_for_write(self.broker) as connection:
            app.send_task(row.point.task, [truth.ref], task_id=task_id, connection=connection)

        def has_ended() -> bool:
            runs = find_truth(row, self.read_truths()).runs
            ended = set().union(*(runs[state] for state in _ENDS))
            new_runs = (runs["started"] | runs["published"]) - truth.runs["started"]  # a killed run never ends
            return (row.point.task, task_id) in ended and new_runs <= ended

        wait_until(has_ended, 60, step=0.05)
        return Aftermath(find_truth(row, self.read_truths()), row.point.task, self.source)
