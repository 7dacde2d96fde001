import random
import struct
from collections import Counter, defaultdict
from itertools import pairwise

import pytest

from comun.checks import Check
from comun.ids import new_id
from comun.messages import DEADLINE, Status
from observatorio.counters.batch import aggregate_batch
from observatorio.counters.latency import BINS, BUCKETS, find_bins, find_buckets
from observatorio.counters.time_buckets import (
    HOUR,
    LEVELS,
    MINUTE,
    SECOND,
    WIDTH,
    Chunk,
    Count,
    Span,
    cover_range,
    list_chunks,
    locate_counters,
    locate_sketches,
    merge_sketches,
    sum_counters,
    unpack_chunk,
    unpack_sketches,
)
from observatorio.panel import availability, history
from observatorio.panel.availability import (
    WINDOWS,
    Sample,
    Share,
    choose_verdict_window,
    compute_reported_share,
    compute_service_share,
    judge_sample,
    sample_window,
)

NOW = 1_795_000_000
HOUR_START = NOW - NOW % 3_600


def check(second: float, status: Status, took_us: int = 4_000) -> Check:
    first = int(second * 1e6)
    trail = (
        (first, first + took_us) if status is Status.UNANSWERED else tuple(first + took_us * n // 4 for n in range(5))
    )
    return Check(new_id(first, random.getrandbits(62)), status, trail)


class Memory:
    """The store's buckets, in memory."""

    def __init__(self) -> None:
        self.strings: dict[Chunk, list[int]] = defaultdict(list)

    def add(self, increments) -> None:
        self._grow(locate_counters(increments))

    def add_sketches(self, increments) -> None:
        self._grow(locate_sketches(increments))

    def merged(self, start: int, end: int) -> list[int]:
        spans = cover_range(start, end, NOW)
        raw = {c: struct.pack(f">{len(self.strings[c])}I", *self.strings[c]) for c in list_chunks(spans)}
        return merge_sketches(spans, {c: unpack_sketches(raw[c] or None, c.level) for c in raw})

    def _grow(self, grown) -> None:
        for chunk, places in grown.items():
            counters = self.strings[chunk]
            counters.extend([0] * (max(places) + 1 - len(counters)))
            for place, count in places.items():
                counters[place] += count

    def total(self, start: int, end: int, now: int = NOW) -> list[int]:
        spans = cover_range(start, end, now)
        return sum_counters(spans, self.chunks(spans))

    def chunks(self, spans):
        raw = {c: struct.pack(f">{len(self.strings[c])}I", *self.strings[c]) for c in list_chunks(spans)}
        return {c: unpack_chunk(raw[c] or None, c.level) for c in raw}


@pytest.mark.parametrize("seed", range(20))
def test_any_recent_window_counts_exactly_what_was_requested_in_it(seed):
    chance = random.Random(seed)
    times = [chance.randrange(NOW - SECOND.kept, NOW) for _ in range(200)]
    memory = Memory()
    memory.add(aggregate_batch([check(time, Status.AVAILABLE) for time in times], DEADLINE).buckets)
    for _ in range(20):
        start, end = sorted(chance.randrange(NOW - SECOND.kept, NOW) for _ in range(2))
        assert memory.total(start, end)[Count.AVAILABLE] == sum(start <= time < end for time in times)


@pytest.mark.parametrize(
    ("age", "size"),
    [
        (SECOND.kept, 1),  # still known to the second
        (SECOND.kept + 1, 60),
        (MINUTE.kept, 60),
        (MINUTE.kept + 1, 3_600),
        (365 * 86_400, 3_600),
    ],
)
def test_an_edge_older_than_its_level_is_moved_outwards_to_a_coarser_bucket(age, size):
    spans = cover_range(NOW - age, NOW, NOW)
    assert min(span.first * span.level.seconds for span in spans) == (NOW - age) // size * size
    assert max(span.last * span.level.seconds for span in spans) == NOW


def test_spans_follow_one_another_without_gap_or_overlap():
    for age in (1, 59, 61, 3_599, 7_300, 90_000, 3_000_000, 31_536_000):
        edges = sorted((s.first * s.level.seconds, s.last * s.level.seconds) for s in cover_range(NOW - age, NOW, NOW))
        assert all(before[1] == after[0] for before, after in pairwise(edges))


def test_a_year_needs_fewer_than_400_reads():
    assert len(list_chunks(cover_range(NOW - 365 * 86_400, NOW, NOW))) < 400


@pytest.mark.parametrize("deadline", [2.0, 2.5, 30.0])
def test_a_second_is_settled_when_its_last_request_has_passed_its_deadline_and_not_before(deadline):
    now = 1_790_000_000
    settled, fresh = availability.plan_window(now - 60, now + 1, now, deadline)
    last = max(span.last * span.level.seconds for span in settled)  # the first second that is not settled
    assert last + deadline <= now < last + 1 + deadline + 1
    assert min(span.first * span.level.seconds for span in fresh) == last


def test_an_empty_window_has_no_span():
    assert cover_range(NOW, NOW, NOW) == []


def test_a_chunk_outlives_the_retention_of_its_last_bucket():
    for level in LEVELS:
        chunk = Chunk(level, NOW // level.seconds // level.slots)
        assert chunk.expires > NOW + level.kept


def test_what_was_never_counted_is_zero_however_short_the_string():
    assert list(unpack_chunk(None, HOUR)) == [0] * HOUR.slots * WIDTH
    assert list(unpack_chunk(b"\0\0\0\7", HOUR))[:2] == [7, 0]


def test_a_batch_is_counted_by_class_and_by_latency():
    checks = [
        check(HOUR_START + 1, Status.AVAILABLE, 4_000),
        check(HOUR_START + 1.5, Status.UNAVAILABLE, 400),
        check(HOUR_START + 2, Status.UNANSWERED),
    ]
    buckets, sketches, legs, totals = aggregate_batch(checks, DEADLINE)
    assert buckets[HOUR_START + 1] == {Count.AVAILABLE: 1, Count.UNAVAILABLE: 1}
    assert sketches[HOUR_START + 1] == Counter(find_buckets([400, 4_000]))
    assert buckets[HOUR_START + 2] == {Count.UNANSWERED: 1}
    assert sum(sum(minute.values()) for minute in legs.values()) == 8
    assert totals["check:us"] == 4_400
    assert totals["2:us"] == 1_100
    assert totals["unanswered"] == 1


def test_what_took_longer_than_the_deadline_is_late_in_the_second_of_its_request():
    took = [29_999_999, 30_000_000, 30_000_001, 90_000_000]
    buckets, _, _, totals = aggregate_batch([check(HOUR_START, Status.UNAVAILABLE, each) for each in took], DEADLINE)
    assert buckets == {HOUR_START: {Count.UNAVAILABLE: 4, Count.LATE: 2}}
    assert totals["late"] == 2


def test_a_batch_of_nothing_counts_nothing():
    assert not any(aggregate_batch([], DEADLINE))


def test_durations_fall_into_the_bins_that_prometheus_knows():
    assert list(find_bins([-5, 0, 500, 501, 60_000_000])) == [0, 0, 0, 1, BINS - 1]


@pytest.mark.parametrize("seed", range(5))
def test_any_recent_window_has_the_latencies_of_what_was_requested_in_it(seed):
    chance = random.Random(seed)
    made = [(chance.randrange(NOW - SECOND.kept, NOW), int(chance.lognormvariate(10, 2))) for _ in range(300)]
    memory = Memory()
    memory.add_sketches(
        aggregate_batch([check(time, Status.AVAILABLE, took) for time, took in made], DEADLINE).sketches
    )
    for _ in range(20):
        start, end = sorted(chance.randrange(NOW - SECOND.kept, NOW) for _ in range(2))
        within = Counter(find_buckets(took for time, took in made if start <= time < end))
        assert Counter({bucket: count for bucket, count in enumerate(memory.merged(start, end)) if count}) == within


def test_latencies_and_counts_of_an_older_store_are_kept():
    """They stood behind the counts of each bucket; in the first place none, as nothing came back that soon."""
    bucket = struct.pack(f">{WIDTH}I", 0, 3, 0, 3, 0, 1, 0, *[7] * (BINS - 1))
    plan = history.plan_history(NOW - 100, NOW, NOW)
    chunks = {chunk: unpack_chunk(bucket * chunk.level.slots, chunk.level) for chunk in plan.chunks}
    sketches = {chunk: unpack_sketches(None, chunk.level) for chunk in plan.sketched}
    answer = history.build_history(plan, chunks, [], None, sketches=sketches)
    # The 29 bins above 1 ms are equally full: the median is in the middle of the 15th, from 200 to 300 ms.
    assert answer["latency_ms"] == pytest.approx({"p50": 250, "p90": 21_000, "p95": 41_000, "p99": 50_000}, rel=0.02)
    buckets = sum(last - first for _, first, last in plan.window.spans)
    assert answer["service"]["good"] == answer["service"]["total"] == 3 * buckets


@pytest.mark.parametrize("raw", [None, b"", b"\0\0\0", b"\0\0\0\7\0", b"\1" * 10_000_000])
def test_sketches_of_any_length_are_read(raw):
    spans = [Span(MINUTE, 0, 60)]
    assert len(merge_sketches(spans, {Chunk(MINUTE, 0): unpack_sketches(raw, MINUTE)})) == BUCKETS


def counters(**counts: int) -> list[int]:
    row = [0] * len(Count)
    for name, count in counts.items():
        row[Count[name.upper()]] = count
    return row


@pytest.mark.parametrize(
    ("settled", "fresh", "share"),
    [
        (counters(accepted=10, available=9, unavailable=1), counters(), (10, 10)),
        (counters(accepted=10, available=8), counters(), (8, 10)),  # two were never answered
        (counters(accepted=10, available=9, unavailable=1, late=3), counters(), (7, 10)),  # an outage stays one
        (counters(), counters(accepted=10, available=8), (8, 8)),  # two are on their way
        (counters(), counters(accepted=10, available=8, unanswered=1), (8, 9)),
        (counters(accepted=10, available=10, refused=5), counters(refused=5), (10, 20)),
        (counters(accepted=7, available=10), counters(), (10, 10)),  # an API process was killed before it counted
        (counters(), counters(), (0, 0)),
    ],
)
def test_service_is_what_was_answered_of_what_was_asked(settled, fresh, share):
    assert compute_service_share(settled, fresh) == Share(*share)


def test_reported_is_what_the_receptor_said_whatever_happened_to_the_rest():
    assert compute_reported_share(counters(accepted=20, available=9, unavailable=1, unanswered=5, refused=5)) == Share(
        9, 10
    )


@pytest.mark.parametrize(
    ("good", "total", "low", "high"),
    [  # Clopper-Pearson intervals from Newcombe (1998, two-sided methods), table I, method 5
        (81, 263, 0.2527, 0.3676),
        (15, 148, 0.0578, 0.1617),
        (0, 20, 0.0, 0.1684),
        (1, 29, 0.0009, 0.1776),
    ],
)
def test_the_interval_agrees_with_published_ones(good, total, low, high):
    assert Share(good, total).interval == pytest.approx((low, high), abs=5e-5)


@pytest.mark.parametrize(
    ("good", "requests", "busiest", "expected"),
    [
        (0, 0, 0, "inconclusive"),
        (1_662, 1_662, 1, "inconclusive"),  # too few for who looks all day, although not one failed
        (1_663, 1_663, 1, "met"),
        (166_000, 166_000, 100, "inconclusive"),  # a hundred a second: an outage of one second hits them all
        (166_300, 166_300, 100, "met"),
        (10_000, 10_000, 1_000, "inconclusive"),  # ten busy seconds
        (3_564, 3_600, 1, "inconclusive"),
        (3_400, 3_600, 1, "not_met"),
        (730, 1_000, 20, "not_met"),  # 50 seconds at 73 %
        (18, 400, 20, "not_met"),
        (0, 10_000, 10_000, "inconclusive"),  # one second, in which everything failed
    ],
)
def test_a_verdict_needs_seconds_and_not_only_requests(good, requests, busiest, expected):
    assert judge_sample(Sample(Share(good, requests), busiest), 0.99) == expected


def test_the_busiest_second_is_read_from_the_buckets_and_a_coarser_one_tells_its_average():
    memory = Memory()
    memory.add({NOW - 35: {Count.ACCEPTED: 7, Count.REFUSED: 2}})
    memory.add({NOW - 3_000: {Count.ACCEPTED: 6_000, Count.AVAILABLE: 6_000}})
    minutes, hour = (availability.plan_window(NOW - length, NOW, NOW) for length in (300, 3_600))
    assert sample_window(minutes, memory.chunks(minutes.spans)) == Sample(Share(0, 9), 9)
    assert sample_window(hour, memory.chunks(hour.spans)) == Sample(Share(6_000, 6_009), 100)


def test_a_busy_second_does_not_hide_a_long_outage():
    memory, window = Memory(), availability.plan_window(NOW - 3_600, NOW, NOW)
    memory.add({NOW - 3_000: {Count.ACCEPTED: 20_000, Count.AVAILABLE: 20_000}})
    assert availability.judge_window(window, memory.chunks(window.spans), 0.99) == "inconclusive"
    memory.add({NOW - age: {Count.ACCEPTED: 1} for age in range(40, 340)})  # five minutes without an answer
    assert judge_sample(sample_window(window, memory.chunks(window.spans)), 0.99) == "inconclusive"
    assert availability.judge_window(window, memory.chunks(window.spans), 0.99) == "not_met"


def test_what_is_on_its_way_is_not_judged():
    memory = Memory()
    memory.add({NOW - 3: {Count.ACCEPTED: 5, Count.AVAILABLE: 5}})
    window = availability.plan_window(NOW - 300, NOW, NOW)
    assert sample_window(window, memory.chunks(window.spans)).share == Share(0, 0)


@pytest.mark.parametrize(
    ("rate", "target", "window"),
    [
        (1, 0.99, "1h"),  # five minutes have 300 seconds and 1,663 are needed
        (50, 0.99, "1h"),  # however many requests they have
        (1, 0.999, "24h"),
        (1, 0.9, "5m"),
        (0, 0.99, "24h"),  # nothing decides
    ],
)
def test_the_requirement_is_judged_over_the_shortest_window_that_can_decide(rate, target, window):
    samples = {name: Sample(Share(0, seconds * rate), rate) for name, seconds in WINDOWS.items()}
    assert choose_verdict_window(samples, target) == window


@pytest.mark.parametrize("age", [10, 5_000, 500_000])
def test_no_time_is_covered_by_nothing(age: int) -> None:
    """Moved outwards, both ends would take in a whole bucket."""
    assert cover_range(NOW - age, NOW - age, NOW) == []
