"""Check a run's verdicts against what its clients were told. It uses none of the product's code."""

import json
import re
from collections.abc import Iterator, Sequence
from math import sqrt
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from tests.support.students.client import BAD, GOOD, NOTHING, Told

_HOLD = 5_000_000  # microseconds for which a fault counts at least, such as a kill
_PLAIN = 0.1  # a tactic plainly works if it spends at most this share of the failures that are allowed
_USUAL_BAD_SHARE = 0.15  # the receptor's 10 %, and chance
_AMPLE_BASELINE = 700  # answers before the fault
_PRINTED_BOUND = re.compile(r"subida de hasta ([\d,]+) puntos")


class Truth(NamedTuple):
    told: list[Told]
    accepted: int  # requests that got an id
    faults: list[tuple[int, int]]  # when each was injected and undone, in microseconds


class Expectation(NamedTuple):
    """The verdicts that the truth allows for one requirement."""

    figure: float
    may_pass: bool
    must_pass: bool
    may_fail: bool


def read_truth(folder: Path, told: list[Told]) -> Truth:
    """Complete a client's answers with the plain facts of a run's folder."""
    accepted = sum(request["code"] == 200 for request in _read_lines(folder / "records.jsonl"))
    events = _read_lines(folder / "events.jsonl")
    starts = [event["at"] for event in events if event["kind"] == "injected"]
    ends = [event["at"] for event in events if event["kind"] == "undone"]
    return Truth(told, accepted, list(zip(starts, ends, strict=True)))


def _read_lines(path: Path) -> list[dict]:
    return [json.loads(line) for line in path.read_bytes().splitlines()] if path.exists() else []


def iter_contradictions(results: Sequence[dict], truth: Truth, *, may_doubt: bool = False) -> Iterator[str]:
    """Yield each of a summary's `requirements` whose verdict the truth does not allow.

    With `may_doubt`, even a tactic that plainly works may be inconclusive.
    """
    for result in results:
        expected = expect_verdict(result, truth)
        is_allowed = {
            "met": expected.may_pass,
            "inconclusive": may_doubt or not expected.must_pass,
            "not_met": expected.may_fail,
        }
        if not is_allowed[result["verdict"]]:
            yield f"{result['text']} is {result['verdict']} ({result['reason']}), but {expected}"


def expect_verdict(result: dict, truth: Truth) -> Expectation:
    subject, number = re.split("[>=]=", result["text"].removesuffix("%"))
    unserved = sum(not told.is_served for told in truth.told)
    if subject == "failed":
        is_met = unserved == int(number)
        return Expectation(unserved, may_pass=is_met, must_pass=is_met, may_fail=not is_met)
    allowance = 1 - float(number) / 100
    if subject == "masked":
        bound = _PRINTED_BOUND.search(result["reason"])
        return _expect_masking(truth, allowance, float(bound[1].replace(",", ".")) / 100 if bound else 0.0)
    good = sum(told.answer == GOOD for told in truth.told)
    failed = {"service": unserved / len(truth.told), "reported": 1 - good / truth.accepted}[subject]
    is_within = failed <= allowance
    return Expectation(1 - failed, may_pass=is_within, must_pass=failed <= _PLAIN * allowance, may_fail=not is_within)


def _expect_masking(truth: Truth, allowance: float, printed_bound: float) -> Expectation:
    """A client notices a fault if it is not served, or if it gets a `No disponible` beyond the earlier share."""
    spans = [range(start, max(end, start + _HOLD)) for start, end in truth.faults]
    before = [told for told in truth.told if told.asked < spans[0].start]
    since = [told for told in truth.told if told.asked >= spans[0].start]
    during = [told for told in since if any(told.asked in span for span in spans)]

    # The harm may outlast the fault, or begin after it.
    unserved = max(fmean(not told.is_served for told in clients) for clients in (during, since))
    usual, bad = _measure_bad_share(before), max(map(_measure_bad_share, (during, since)))
    rise = max(0.0, bad - usual)
    error = sqrt(usual * (1 - usual) / len(before) + bad * (1 - bad) / len(during))

    # A printed bound excuses a rise only as far as chance could explain it.
    unexcused_rise = max(0.0, rise - min(printed_bound, 5 * error))
    all_unserved = sum(not told.is_served for told in truth.told)  # a kill also hits the checks that are under way
    has_plain_baseline = usual <= _USUAL_BAD_SHARE and sum(told.is_served for told in before) >= _AMPLE_BASELINE
    are_answers_as_usual = has_plain_baseline and rise <= 2 * error
    return Expectation(
        1 - unserved - rise,
        may_pass=unserved + unexcused_rise <= allowance,
        must_pass=all_unserved <= _PLAIN * allowance * len(during) and (are_answers_as_usual or not bad),
        may_fail=unserved + rise > allowance,
    )


def _measure_bad_share(clients: Sequence[Told]) -> float:
    answers = [told.answer for told in clients if told.answer != NOTHING]
    return answers.count(BAD) / max(1, len(answers))
