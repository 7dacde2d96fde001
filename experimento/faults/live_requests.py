"""Judge a load's requests while it runs, as the client saw them. Times are microseconds since the epoch."""

import os
from itertools import takewhile
from math import inf
from pathlib import Path
from typing import Any

from experimento.faults.report.outcome import SPAN
from experimento.judgement.fault_signs import list_signs, was_held_longer
from experimento.judgement.judging import judge_requirements
from experimento.judgement.masking import select_requests
from experimento.judgement.measures import flag_unjudged, measure_run
from experimento.judgement.models import RequirementResult
from experimento.judgement.time_without_service import measure_outages
from experimento.reports.judge_folder import read_requirements
from experimento.runs import detection, records
from experimento.runs.detection import Observations
from experimento.runs.models import RunPlan
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.verdict import PLAIN_FAILURE

_GROWTH = 1.1  # of the records between two judgements, which keeps their total cost linear
_TOLERANCE = 2  # times the share of failures before the first fault that still counts as normal service


class LiveRequests:
    """The requests that have ended so far, as the client saw them."""

    def __init__(self, folder: Path) -> None:
        """Raises UnreadableRun."""
        self._path = folder / records.RECORDS
        self._plan = records.read_plan(folder)
        self.requirements = read_requirements(Run("", [], plan=self._plan))
        self._records: list[Record] = []  # in order of completion
        self._position = self._judged = 0
        self._folder = folder
        self._inode: int | None = None

    def __len__(self) -> int:
        self._read()
        return len(self._records)

    def list_records(self) -> list[Record]:
        """Return the requests in order of completion."""
        self._read()
        return self._records

    def make_run(self, **fault_fields: Any) -> Run:
        """Return the run so far, with these fields of `Run` about its faults."""
        plan: RunPlan = {**self._plan, "planned": len(self), "abandoned": False}
        return Run("", self._records, plan=plan, signs=detection.read_signs(self._folder), **fault_fields)

    def is_serving(self, observations: Observations, since: int) -> bool | None:
        """Return whether the latest requests fared as those before the first fault.

        Return None if none that began after `since` (microseconds) has ended.
        """
        if self._plan.get("no_load"):
            return True
        self._read()
        if not self._records or self._records[-1].intended < since:
            return None
        latest = _get_end_time(self._records[-1])
        injected = observations["repetitions"][0]["failure"]["start"]
        recent = list(takewhile(lambda record: _get_end_time(record) > latest - SPAN, reversed(self._records)))
        before = list(takewhile(lambda record: _get_end_time(record) < injected, self._records))
        return _compute_failure_share(recent) <= _TOLERANCE * _compute_failure_share(before)

    def has_failed(self, observations: Observations, progress: float) -> bool:
        """Return whether a requirement on the requests fails even if the rest of the run is flawless.

        `progress` is the share of the run that is over. Later evidence can only turn accepted requests into failures.
        """
        self._read()
        if len(self._records) <= _GROWTH * self._judged or all(
            requirement.of_monitor for requirement in self.requirements
        ):
            return False
        self._judged = len(self._records)
        run = self.make_run(observations=observations)
        return not was_held_longer(run) and any(
            item["refutes"] and _exceeds_whole_run(item, requirement.share, progress)
            for requirement, item in zip(
                self.requirements, judge_requirements(run, measure_run(run), None, self.requirements), strict=True
            )
            if not requirement.of_monitor
        )

    def lacks_masked_requests(self, run: Run) -> bool:
        """Return whether only more injections would prove `masked`.

        After a failed request, or an injection that nothing showed, further ones would only dilute the earlier ones.
        """
        measures = measure_run(run)
        failures = select_requests(run, measures).counted & ~measures.served & ~flag_unjudged(run, measures)
        if failures.any() or not all(list_signs(run, measures)):
            return False
        masked = [requirement for requirement in self.requirements if requirement.of_masking]
        return any(item["more"] or item["observed"] is None for item in judge_requirements(run, measures, None, masked))

    def find_outage_start(self, run: Run, now: int) -> float | None:
        """Return when the outage that clients are in began; None if they are served. Hung requests have no record."""
        outages = measure_outages(run, measure_run(run))
        if outages and outages[-1].duration == inf:
            return outages[-1].start
        last_end = _get_end_time(self._records[-1]) if self._records else now
        return last_end if now - last_end > SPAN else None

    def _read(self) -> None:
        with self._path.open("rb") as file:
            if (inode := os.fstat(file.fileno()).st_ino) != self._inode:  # a load that ends may revise its records
                self._inode = inode
                self._records = []
                self._position = 0
            file.seek(self._position)
            lines = [line for line in file if line.endswith(b"\n")]  # the last one may be half written
        self._position += sum(map(len, lines))
        self._records += [Record.from_line(line.decode()) for line in lines]


def _exceeds_whole_run(item: RequirementResult, target: float, progress: float) -> bool:
    """Return whether the failures so far are too many for the whole run, by their interval or as a plain failure."""
    is_plain = item.get("spent", 0) * progress >= PLAIN_FAILURE
    return is_plain or (item["high"] is not None and (1 - item["high"]) * progress > 1 - target)


def _get_end_time(record: Record) -> int:
    return record.done or record.intended


def _compute_failure_share(requests: list[Record]) -> float:
    failed = sum(record.outcome is not RequestOutcome.ACCEPTED and not record.client_limit for record in requests)
    return failed / max(1, len(requests))
