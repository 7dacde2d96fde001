"""Inject errors into a generated application, and judge each by what the application really did.

The verdicts use the report only to learn which request had which fault, and when the proof ran its task again.
"""

import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import StrEnum

from celery import Celery

from experimento.proof.model.row import CrashOutcome, CrashRow
from tests.support import forks
from tests.support.shops.deployment import Shop, Truth
from tests.support.shops.handlers import FAILURE, HandlingSource, State
from tests.support.shops.judge import HARMFUL, find_truth
from tests.support.waiting import wait_until

_ENDS = ("SUCCESS", "FAILURE", "IGNORED", "REJECTED", "RETRY")


class Verdict(StrEnum):
    """The rows of the table in docs/errors.md, and two cases that it leaves open."""

    COMPLETE = "complete"
    REPEATED = "repeated"
    SWALLOWED = "swallowed"
    STUCK = "stuck"
    HALF_DONE = "half done"
    NOTE = "note"
    ONLY_LOCKED = "open: all the work is done, and its lock stays"
    RECORDED_PART = "open: it recorded the failure, and succeeded with a part of its effects"


HARMS = (Verdict.REPEATED, Verdict.SWALLOWED, Verdict.STUCK, Verdict.HALF_DONE)
OPEN = (Verdict.ONLY_LOCKED, Verdict.RECORDED_PART)


class Score(StrEnum):
    """How a row of the report compares with the truth."""

    SAFE = "rightly safe"
    FOUND = "true finding"
    MISNAMED = "true finding of another harm"
    OPEN = "either answer fits"
    UNDECIDED = "undecided"
    FALSE = "false finding"
    MISSED = "harm called safe"


class Aftermath:
    """What a request has left at one instant, seen from the task or the view that had the error."""

    def __init__(self, truth: Truth, owner: str, source: HandlingSource) -> None:
        effects = truth.effects.copy()
        name = owner.removeprefix("shop.")
        state = effects[f"{name}_state", 0]
        for task in source.plan.tasks:
            effects[f"{task}_state", 0] = int(effects[f"{task}_state", 0] == State.DONE)
        present = {label for label, _item in +effects} | {task for task, _id in truth.runs["started"]}
        # A claim only keeps a second run out, so it is no part of the work.
        claims = {block.label for block in source.plan.blocks if block.guard.comes_first}
        work = Counter({key: times for key, times in source.expected.items() if key[0] not in claims})

        self.ending = truth.states.get(owner, "SUCCESS")
        self.missing = {label for label, _item in work - effects}
        self.repeated = {label for label, item in effects - work if (label, item) in work}
        self.done = (present & source.labels[owner]) - claims
        self.is_recorded = FAILURE in present or state == State.FAILED
        self.is_locked = f"{name}_lock" in present
        unfinished = {block.label for block in source.plan.blocks for step in block.steps if step.label in self.missing}
        self.is_claimed = state == State.PROCESSING or bool(present & claims & unfinished & source.labels[owner])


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
        if self.row.is_undecided:
            return Score.UNDECIDED
        return self._score_finding() if self.row.outcome in HARMFUL else self._score_safe_row()

    def _score_finding(self) -> Score:
        is_repeat = self.row.outcome is CrashOutcome.EFFECT_TWICE
        if self.verdict in OPEN and not is_repeat:
            return Score.OPEN
        if self.verdict not in HARMS:
            return Score.FALSE
        return Score.FOUND if is_repeat == (self.verdict is Verdict.REPEATED) else Score.MISNAMED

    def _score_safe_row(self) -> Score:
        is_noted = self.row.outcome is CrashOutcome.NOTED
        if self.verdict is Verdict.RECORDED_PART and not is_noted:
            return Score.MISSED
        if self.verdict in OPEN:
            return Score.OPEN
        return Score.MISSED if self.verdict in HARMS else Score.SAFE


class HandlingShop(Shop):
    """A shop whose ended tasks start again only after a snapshot of the truth, which their second run would change."""

    source_class = HandlingSource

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
                return [self._score_row(row, truths) for row in rows]
            finally:
                stop.set()
                watcher.result()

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
        verdict = self._judge(row, truth, aftermath)
        return ScoredRow(row, aftermath, verdict)

    def _judge(self, row: CrashRow, truth: Truth, aftermath: Aftermath) -> Verdict:
        if aftermath.repeated:
            return Verdict.REPEATED
        if not aftermath.missing:
            return Verdict.ONLY_LOCKED if aftermath.is_locked else Verdict.COMPLETE
        is_silent = aftermath.ending in ("SUCCESS", "IGNORED")
        if is_silent and not aftermath.is_recorded:
            return Verdict.SWALLOWED
        if (aftermath.is_locked or aftermath.is_claimed) and self._run_again(row, truth).missing:
            return Verdict.STUCK
        if aftermath.done and not row.point.is_permanent:
            return Verdict.RECORDED_PART if is_silent else Verdict.HALF_DONE
        return Verdict.NOTE

    def _run_again(self, row: CrashRow, truth: Truth) -> Aftermath:
        """Run the task once more, whether or not the proof did, and return what the request has then."""
        task_id = f"again-{truth.ref}"
        with Celery(set_as_current=False) as app, app.connection_for_write(self.broker) as connection:
            app.send_task(row.point.task, [truth.ref], task_id=task_id, connection=connection)

        def has_ended() -> bool:
            runs = find_truth(row, self.read_truths()).runs
            ended = set().union(*(runs[state] for state in _ENDS))
            return (row.point.task, task_id) in ended and runs["started"] | runs["published"] <= ended

        wait_until(has_ended, 60, step=0.05)
        return Aftermath(find_truth(row, self.read_truths()), row.point.task, self.source)
