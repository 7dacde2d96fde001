"""Requirements on a monitor, and the plan of repetitions that `faults` derives from them."""

from itertools import pairwise

import click
import pytest

from comun.errors import ConfigurationError
from experimento.cli import load
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import parse_requirement
from tests.unit.experimento.faults.test_fault_verdicts import describe, order_of, show
from tests.unit.experimento.workload.test_load_options import planned

MONITOR = "[monitor]\nlog = 'monitor.log'\ndown = 'DOWN'\n"


def plan_of(*words):
    steps = {step["name"]: step["provider"]["arguments"] for step in show(*words)["method"]}
    return steps["repeat"]["plan"] if "repeat" in steps else None


@pytest.mark.parametrize(
    ("text", "kind", "value", "share"),
    [
        ("detection_p95<5s", MetricKind.TIME, 5e6, 0.95),
        ("recovery_detection_p99.9 <= 500ms", MetricKind.TIME, 5e5, 0.999),
        ("misses==0", MetricKind.COUNT, 0, 1),
        ("misses<5%", MetricKind.RATIO, 0.05, 0.95),
        ("false_alarms<=2", MetricKind.COUNT, 2, 1),
        ("false_alarms<6/min", MetricKind.RATE, 0.1, 1),
    ],
)
def test_requirements_on_a_monitor(text, kind, value, share):
    requirement = parse_requirement(text)
    assert (requirement.kind, requirement.value, requirement.share) == (kind, pytest.approx(value), share)
    assert requirement.of_monitor


@pytest.mark.parametrize(
    "text", ["detection_p95<5", "detection_p95>5s", "misses<0%", "misses<100%", "misses<0.5", "false_alarms<0/h"]
)
def test_an_invalid_requirement_on_a_monitor_is_refused(text):
    with pytest.raises(ConfigurationError):
        parse_requirement(text)


def test_a_hop_named_detection_keeps_its_requirement():
    assert not parse_requirement("detection_p95<5s", ["detection"]).needs_fault


@pytest.mark.parametrize(
    ("options", "times"),
    [
        (("--require", "detection_p95<5s"), 72),
        (("--require", "detection_p50<5s", "--require", "misses<1%"), 368),
        (("--require", "misses==0"), 20),
        (("--repeat", 3), 3),
    ],
)
def test_the_default_number_of_repetitions_can_prove_the_requirements(options, times):
    assert plan_of("receptor-down", *options)["times"] == times


def test_a_file_with_a_monitor_repeats_unless_only_requests_are_judged(tmp_path):
    file = describe(tmp_path, MONITOR + "repeat = 7\nperiod = '2s'\n")
    plan = plan_of("worker-kill", "--experiment", file)
    assert (plan["times"], plan["period"], plan["stops_early"]) == (7, 2, False)
    assert plan_of("worker-kill", "--experiment", file, "--require", "masked>=99%") is None


@pytest.mark.parametrize(
    ("tables", "words", "message"),
    [
        ("", ("worker-kill", "--repeat", 5), r"necesita una tabla \[monitor\]"),
        (MONITOR, ("nothing",), "no rompe nada"),
        (MONITOR, ("worker-kill", "--shape", "5/s 20s"), "--shape no va con un fallo repetido"),
        (MONITOR + "timeout = '3s'\n", ("worker-kill", "--require", "detection_p95<5s"), "es menor que"),
    ],
)
def test_a_repetition_that_cannot_work_is_refused(tmp_path, tables, words, message):
    with pytest.raises(click.UsageError, match=message):
        show(*words, "--experiment", describe(tmp_path, tables))


def test_the_load_of_a_repeated_fault_runs_until_it_is_stopped(monkeypatch):
    document = show("receptor-down", "--rate", 10, "--require", "detection_p95<5s")
    options = document["method"][0]["provider"]["arguments"]["options"]
    del options[options.index("--require") : options.index("--require") + 2]  # only `faults` may pass that one
    order = order_of(document, monkeypatch)
    assert order.until_stopped
    assert order.model.duration > 72 * 10


def test_a_repeated_fault_without_requirements_is_judged_on_the_monitor():
    options = show("receptor-down", "--repeat", 3)["method"][0]["provider"]["arguments"]["options"]
    assert [text for name, text in pairwise(options) if name == "--require"] == ["misses==0", "false_alarms==0"]


def test_load_skips_a_files_fault_requirements_and_refuses_typed_ones(tmp_path, monkeypatch):
    file = describe(tmp_path, "[require]\nthat = ['misses==0', 'p99<1s', 'masked>=99%']\n")
    assert [each.text for each in planned(monkeypatch, "--experiment", str(file)).requirements] == ["p99<1s"]
    with pytest.raises(click.UsageError, match="solo se juzga con un fallo"):
        load.command.main(["--experiment", str(file), "--require", "misses==0"], standalone_mode=False)


CRASH = "[load]\nrate = 25\n[[fault]]\nname = 'crash'\ninject = 'true'\nundo = 'true'\n"


@pytest.mark.parametrize(
    ("tables", "words", "hold"),
    [
        (CRASH, ("misses==0",), 0),  # no request is judged
        (CRASH, ("misses==0", "masked>=99%"), 5),
        (CRASH, ("misses==0", "service>=99%"), 5),
        (CRASH, ("misses==0", "masked>=99.9%"), 16),  # 20 repetitions need that long for the requests
        (CRASH + "lasts = '2s'\n", ("misses==0", "masked>=99%"), 2),
    ],
)
def test_a_repeated_fault_is_held_if_its_requests_are_judged(tmp_path, tables, words, hold):
    options = [word for text in words for word in ("--require", text)]
    assert plan_of("crash", "--experiment", describe(tmp_path, tables + MONITOR), *options)["hold"] == hold


@pytest.mark.parametrize(
    ("fault", "tables", "requirement", "lasts"),
    [
        ("crash", CRASH, "service>=99%", 5),
        ("crash", CRASH, "masked>=99%", 32),
        ("crash", CRASH + "lasts = '16s'\n", "masked>=99%", 16),
        ("db-kill", CRASH + "[[process]]\nname = 'db'\npid_file = 'db.pid'\nstart = 'true'\n", "masked>=90%", 5),
        ("db-kill", CRASH + "[[process]]\nname = 'db'\npid_file = 'db.pid'\n", "masked>=90%", 0),  # it is supervised
    ],
)
def test_a_single_fault_lasts_long_enough_to_prove_masking(tmp_path, fault, tables, requirement, lasts):
    document = show(fault, "--experiment", describe(tmp_path, tables), "--require", requirement)
    assert document["configuration"]["lasts"] == lasts


BRIEF = CRASH + "lasts = '1s'\n"


@pytest.mark.parametrize(
    ("tables", "words", "repeats"),
    [
        (BRIEF, (), True),
        (BRIEF + MONITOR, (), True),
        (BRIEF + MONITOR, ("--require", "misses==0"), True),
        (BRIEF.replace("rate = 25", ""), ("--threads", 5), True),
        (CRASH, (), False),  # it is held for longer instead
        (BRIEF, ("--duration", "30s"), False),
        (BRIEF.replace("rate = 25", "rate = 25\nduration = '30s'"), (), False),
        (BRIEF.replace("rate = 25", ""), ("--threads", 5, "--requests", 30), False),
        (BRIEF, ("--shape", "5/s 20s"), False),
        (BRIEF + MONITOR, ("--repeat", 3), False),
    ],
)
def test_a_brief_fault_is_repeated_for_masking_unless_the_user_has_set_the_length(tmp_path, tables, words, repeats):
    document = show("crash", "--experiment", describe(tmp_path, tables), "--require", "masked>=99%", *words)
    assert document["configuration"]["repeats_to_mask"] is repeats


@pytest.mark.parametrize(
    ("fault", "tables", "limit", "lasts"),
    [
        ("crash", CRASH, "2s", 5),
        ("crash", CRASH, "40s", 42),
        ("crash", CRASH + "lasts = '3s'\n", "40s", 3),
        ("db-pause", CRASH + "[[process]]\nname = 'db'\npid_file = 'db.pid'\n", "40s", 42),
        ("db-kill", CRASH + "[[process]]\nname = 'db'\npid_file = 'db.pid'\nstart = 'true'\n", "40s", 42),
    ],
)
def test_a_fault_outlasts_the_time_without_service_and_the_load_outlasts_both(tmp_path, fault, tables, limit, lasts):
    words = ("--experiment", describe(tmp_path, tables), "--require", f"time_without_service<{limit}")
    document = show(fault, *words)
    load_step, loading, _hold = document["method"]
    options = load_step["provider"]["arguments"]["options"]
    seconds = float(options[options.index("--duration") + 1].removesuffix("s"))
    assert document["configuration"]["lasts"] == lasts
    assert bool(document["configuration"]["outlasts"]) is ("lasts" not in tables)
    assert seconds >= loading["provider"]["arguments"]["seconds"] + lasts + 5
