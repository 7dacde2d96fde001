"""Check what the before-and-after page claims against what the pair really was, and against its system's logs."""

import re
from collections.abc import Iterator, Sequence
from math import inf
from statistics import median_low

from experimento.comparison.gains import list_gains
from experimento.comparison.judged import JudgedSides
from experimento.comparison.page import choose_tone
from experimento.comparison.statements import state_figure
from experimento.exits import Exit
from experimento.output.document import Tone
from experimento.stats.metrics import Benefit
from tests.support.students.logs import Logs, count_good, list_detection_times, list_outage_times
from tests.support.students.pairs import Pair

# The tool counts from when it runs `inject`, and the logs from when that script has started. Likewise for `undo`.
_SLACK = 500_000  # microseconds
_SHARE = re.compile(r"\((\d+) de (\d+)\)")
_DETECTIONS = re.compile(r"detectó (\d+) de (\d+) fallos(?:, normalmente en (.+?s) y como mucho en (.+?s))?")
_OUTAGES = re.compile(r"clientes: (?:hasta )?(.+) antes y (?:hasta )?(.+) después")


def iter_false_claims(pair: Pair, test: JudgedSides, logs: Sequence[Logs]) -> Iterator[str]:
    gains = list_gains(test)
    credited = {gain.benefit for gain in gains if gain.is_credited}
    if pair.benefit:
        if pair.benefit not in credited:
            yield f"the tactic is not credited: {gains}"
        for benefit in credited | {pair.benefit}:
            if not _has_improved(benefit, *logs):
                yield f"the logs show no gain in {benefit.name}"
    else:
        if credited:
            yield f"a placebo is credited: {gains}"
        before, after = (judged.exit for judged in test.runs)
        if before is not Exit.MET and after is Exit.MET and choose_tone([test]) is Tone.GOOD:
            yield "a placebo's better verdict is green"

    if not gains:
        yield "no figure is stated"
    for gain in gains:
        sentence = state_figure(test, gain)
        for figure in _CHECKS[gain.benefit](pair, sentence, logs):
            yield f"the logs have {figure}, and the page says: {sentence}"


def _has_improved(benefit, before, after):
    if benefit is Benefit.DETECTION:
        return median_low(list_detection_times(after)) < median_low(list_detection_times(before))
    if benefit is Benefit.RECOVERY:
        return max(list_outage_times(after)) < max(list_outage_times(before))
    (good_before, total_before), (good_after, total_after) = count_good(before), count_good(after)
    return good_after / total_after > good_before / total_before


def _check_shares(_pair, sentence, logs):
    for stated, side_logs in zip(_SHARE.findall(re.sub(r"(?<=\d)\s(?=\d)", "", sentence)), logs, strict=True):
        good, total = map(int, stated)
        fewest_good, fewest = count_good(side_logs, -_SLACK // 2)
        most_good, most = count_good(side_logs, _SLACK)
        if not fewest_good <= good <= most_good:
            yield f"{fewest_good} to {most_good} good requests"
        if not fewest - fewest_good <= total - good <= most - most_good:
            yield f"{fewest - fewest_good} to {most - most_good} bad requests"


def _check_detections(pair, sentence, logs):
    sides = (pair.before, pair.after)
    for stated, side, side_logs in zip(_DETECTIONS.findall(sentence), sides, logs, strict=True):
        detected, total, typical, slowest = stated
        all_times = list_detection_times(side_logs)
        delay = _SLACK + side.poll * 1e6
        fewest, most = (sum(time <= side.timeout * 1e6 + margin for time in all_times) for margin in (-delay, delay))
        if int(total) != len(all_times) or not fewest <= int(detected) <= most:
            yield f"{fewest} to {most} detections of {len(all_times)}"
        elif times := sorted(all_times)[: int(detected)]:
            for text, time in ((typical, median_low(times)), (slowest, max(times))):
                if not 0.99 * time <= _read_time(text) <= time + delay:  # the page rounds
                    yield f"a detection in {time / 1e6} s"


def _check_outages(_pair, sentence, logs):
    for text, side_logs in zip(_OUTAGES.search(sentence).groups(), logs, strict=True):
        longest = max(list_outage_times(side_logs))
        slack = _SLACK if longest else 0
        if not longest - slack / 2 <= _read_time(text) <= longest + slack:
            yield f"{longest / 1e6} s without service"


def _read_time(text):
    """Return the microseconds of a time on the page."""
    if text == "ninguno":
        return 0
    if text.startswith("sin límite"):
        return inf
    number, unit = text.split()
    return float(number.replace(",", ".")) * {"ms": 1e3, "s": 1e6}[unit]


_CHECKS = {
    Benefit.MASKING: _check_shares,
    Benefit.SHARE: _check_shares,
    Benefit.DETECTION: _check_detections,
    Benefit.RECOVERY: _check_outages,
}
