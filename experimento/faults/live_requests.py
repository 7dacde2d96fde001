"""Follow the records of a running load, to pace the repetitions of a fault and to stop them early."""

from itertools import takewhile
from pathlib import Path

from experimento.faults.outcome import SPAN
from experimento.judgement.judging import judge_requirements
from experimento.judgement.measures import measure_run
from experimento.reports.judge_folder import read_requirements
from experimento.runs import records
from experimento.runs.detection import Observations
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run

_GROWTH = 1.1  # of the records between two judgements, which keeps their total cost linear
_TOLERANCE = 2  # times the share of failures before the first fault that still counts as normal service


class LiveRequests:
    """The requests that have ended so far, as the client saw them."""

    def __init__(self, folder: Path) -> None:
        """Raises UnreadableRun."""
        self._path, self._plan = folder / records.RECORDS, records.read_plan(folder)
        self.requirements = read_requirements(Run("", [], plan=self._plan))
        self._records: list[Record] = []  # in order of completion
        self._position = self._judged = 0

    def is_serving(self, observations: Observations, since: int) -> bool | None:
        """Return whether the latest requests fared as those before the first fault.

        Return None if none that began after `since` (microseconds) has ended.
        """
        self._read()
        if not self._records or self._records[-1].intended < since:
            return None
        latest, injected = _get_end_time(self._records[-1]), observations["repetitions"][0]["failure"]["start"]
        recent = list(takewhile(lambda record: _get_end_time(record) > latest - SPAN, reversed(self._records)))
        before = list(takewhile(lambda record: _get_end_time(record) < injected, self._records))
        return _compute_failure_share(recent) <= _TOLERANCE * _compute_failure_share(before)

    def has_failed(self, observations: Observations, progress: float) -> bool:
        """Return whether a requirement on the requests fails even if the rest of the run is flawless.

        `progress` is the share of the run that is over. Later evidence can only turn accepted requests into failures.
        """
        self._read()
        if len(self._records) <= _GROWTH * self._judged or all(each.of_monitor for each in self.requirements):
            return False
        self._judged = len(self._records)
        run = Run("", self._records, plan=self._plan, observations=observations)
        return any(
            item["refutes"] and item["high"] is not None and (1 - item["high"]) * progress > 1 - requirement.share
            for requirement, item in zip(
                self.requirements, judge_requirements(run, measure_run(run), None, self.requirements), strict=True
            )
            if not requirement.of_monitor
        )

    def _read(self) -> None:
        with self._path.open("rb") as file:
            file.seek(self._position)
            lines = [line for line in file if line.endswith(b"\n")]  # the last one may be half written
        self._position += sum(map(len, lines))
        self._records += [Record.from_line(line.decode()) for line in lines]


def _get_end_time(record: Record) -> int:
    return record.done or record.intended


def _compute_failure_share(requests: list[Record]) -> float:
    failed = sum(record.outcome is not RequestOutcome.ACCEPTED and not record.client_limit for record in requests)
    return failed / max(1, len(requests))
