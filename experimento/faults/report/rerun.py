"""Choose the options with which another run would decide an inconclusive fault."""

from collections.abc import Iterator, Sequence
from math import ceil

from experimento.exits import Exit
from experimento.faults.catalogue import DEFAULT_DURATION
from experimento.faults.plan import FaultLoad, compute_excused_window
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import FaultResult, is_unobserved
from experimento.faults.report.verdict_text import count_deciding_repetitions, list_further_faults
from experimento.judgement.added_answers import PLANNED_BASELINE, SHORTEST_BASELINE
from experimento.judgement.detection_verdicts import estimate_watch_seconds
from experimento.judgement.models import UnavailableAnswers
from experimento.judgement.own_masking import count_deciding_requests
from experimento.limits import MOST_REPETITIONS
from experimento.reports.requirements import size_masking_hold
from experimento.stats.metrics import Metric, find_metric
from experimento.stats.verdict import Verdict

_MARGIN = 1.2  # of a sample's size
_AFTER_INJECTION = 0.7  # share of the load that follows the injection
_SHORTEST_PAUSE = 0.01  # seconds between a user's requests
_MOST_ADVISED = {"--repeat": MOST_REPETITIONS, "--duration": 3_600, "--rate": 1_000, "--threads": 1_000}


def choose_deciding_options(fault_runs: Sequence[FaultRun], load: FaultLoad) -> dict[str, str | None]:
    """Return the new value of each option, or None to remove it. Empty if no feasible sample would decide."""
    if "--shape" in load.options or "--replay" in load.options:
        return {}
    sizes: dict[str, int] = {}
    if repetitions := count_deciding_repetitions(fault_runs):
        sizes["--repeat"] = repetitions
    for fault_run in fault_runs:
        if fault_run.result and fault_run.exit is Exit.INCONCLUSIVE:
            for option, size in _iter_sizes(fault_run, fault_run.result, load):
                sizes[option] = max(sizes.get(option, 0), ceil(size))
    if any(size > _MOST_ADVISED[option] for option, size in sizes.items()):
        return {}
    options: dict[str, str | None] = {option: str(size) for option, size in sizes.items()}
    if "--duration" in sizes:
        seconds = max(sizes["--duration"], ceil(FaultLoad().seconds))
        options |= {"--duration": f"{seconds}s", "--requests": None}
    return options


def _iter_sizes(fault_run: FaultRun, result: FaultResult, load: FaultLoad) -> Iterator[tuple[str, float]]:
    """Yield an option and its least value for each doubt that a larger sample removes."""
    fault = fault_run.fault
    summary = result.summary
    rate = load.rate or load.threads / max(load.pause, _SHORTEST_PAUSE)
    hold = fault.lasts or DEFAULT_DURATION
    start, end = compute_excused_window(fault, load) if fault.excuse else (0, 0)
    to_recover = _MARGIN * (hold + fault.recovers) / _AFTER_INJECTION
    ended_early = is_unobserved(fault, result) or _AFTER_INJECTION * load.seconds < hold
    if ended_early and not (load.repeat or fault.is_own) and load.seconds < to_recover:
        yield "--duration", to_recover
    if (detection := fault_run.detection) and detection.own:
        done = len(detection.repetitions)
        for more in list_further_faults(fault_run.summary):
            yield "--duration", estimate_watch_seconds(done + more, done, detection.own.watched)
    for item in summary.get("requirements", ()):
        if find_metric(item["subject"]).of_monitor:
            continue
        if item["subject"] == Metric.MASKED and (counts := summary.get("own_faults")):
            if needed := count_deciding_requests(item, counts.get("met", 0)):
                yield "--duration", estimate_watch_seconds(needed, counts["met"], counts["watched"])
        elif item["subject"] == Metric.MASKED:
            shares = summary.get("masked", {}).get("unavailable")
            if shares and item["verdict"] == Verdict.INCONCLUSIVE:
                yield from _size_answers(load, shares)
            if item["more"] and not size_masking_hold(item, fault_run.summary):
                sent = summary["masked"]["total"]
                injections = len(fault_run.run.injections) if fault_run.run else 1  # another run may stop after one
                yield _size_masking(load, sent / max(1, injections), _MARGIN * (sent + item["more"]), rate * hold)
        elif item["more"] or item.get("needed"):
            needed = item.get("needed") or summary["service"]["total"] + item["more"]
            yield "--duration", _MARGIN * max(needed / rate + end - start, load.seconds)
        elif item["verdict"] == Verdict.NOT_MET:  # by itself, but it may be chance among several
            yield "--duration", 2 * summary["run"]["seconds"]


def _size_answers(load: FaultLoad, shares: UnavailableAnswers) -> Iterator[tuple[str, float]]:
    """Yield the duration that gives a long enough baseline of answers before a single fault."""
    needs_sample = not (shares.get("is_usual_known") or load.repeat)
    if needs_sample and shares["baseline"] < SHORTEST_BASELINE:
        baseline_seconds = load.before * PLANNED_BASELINE / shares["baseline"]
        yield "--duration", baseline_seconds / (1 - _AFTER_INJECTION)


def _size_masking(load: FaultLoad, sent: float, needed: float, in_whole_fault: float) -> tuple[str, float]:
    """Return the option that sends `needed` requests during the faults, which a longer load does not lengthen."""
    if load.repeat:
        return "--repeat", load.repeat.times * needed / sent
    factor = max(1, needed / max(sent, in_whole_fault))
    return ("--rate", load.rate * factor) if load.rate else ("--threads", load.threads * factor)
