"""The wait for a load's work: how long it lasts, and how it shows its progress."""

from io import StringIO

import pytest
from rich.console import Console

from comun.config.settings import Settings
from experimento.runs.settling import Gain, SettleBar, SettleLimits, SettleTimer, read_progress
from experimento.system.reading import parse_system
from experimento.system.suite import load_suite_system
from experimento.workload.run import choose_settle_limits

DEFAULT = SettleLimits(60, 600)


def wait(limits, gain_times):
    """Return the second at which the wait ends, if some work stays pending and other work ends at these seconds."""
    second = 0
    timer = SettleTimer(limits, lambda: second)
    while True:
        timer.note(Gain.ENDS, 1_000 + sum(time <= second for time in gain_times))
        if timer.is_over:
            return second
        second += 1


@pytest.mark.parametrize(
    ("limits", "gain_times", "end"),
    [
        (DEFAULT, [], 60),  # what ended during the load is no gain
        (DEFAULT, [1], 60),  # the last requests end, and the others are lost
        (DEFAULT, range(1, 45), 60),  # a backlog, and then losses
        (DEFAULT, range(35, 45), 60),  # slow work, and then losses
        (DEFAULT, range(1, 68), 77),  # a backlog that outlasts the usual wait
        (DEFAULT, range(5, 106, 20), 145),  # a job every 20 s
        (DEFAULT, [40, 80], 140),  # a batch every 40 s
        (DEFAULT, range(1, 700), 600),
        (SettleLimits(60), range(1, 700), 60),  # `--settle 60s`
        (SettleLimits(900, 600), range(1, 999), 900),  # a deadline of 15 minutes
    ],
)
def test_the_wait_goes_on_only_while_the_work_advances(limits, gain_times, end):
    assert wait(limits, gain_times) == end


@pytest.mark.parametrize(
    ("text", "options", "limits"),
    [
        ("", {}, DEFAULT),
        ("[require]\ndeadline = '5min'", {}, SettleLimits(300, 600)),
        ("", {"chosen": 60}, SettleLimits(60)),
        ("", {"chosen": 0}, SettleLimits(0)),
        ("", {"waits_for_backlog": False}, SettleLimits(60, 60)),  # `capacity`
    ],
)
def test_only_a_wait_that_nobody_chose_may_be_extended(text, options, limits, tmp_path):
    system = parse_system(f"[put]\ncommand = 'true'\n{text}", tmp_path / "experiment.toml", {}.get)
    assert "settle" not in system.defaults()
    assert choose_settle_limits(system, Settings(check_deadline=900), **options) == limits


def test_the_wait_for_the_suite_covers_the_deadline_of_its_checks(tmp_path):
    settings = Settings(var_dir=tmp_path, check_deadline=90)
    system = load_suite_system(settings, "http://127.0.0.1:21999")
    assert choose_settle_limits(system, settings) == SettleLimits(90, 600)


def test_an_extended_wait_gives_its_reason_also_to_another_process(tmp_path):
    second = 0
    timer = SettleTimer(DEFAULT, lambda: second)
    timer.note(Gain.ENDS, 0)
    second = 61
    timer.note(Gain.ENDS, 7)
    output = StringIO()
    with SettleBar(Console(file=output), 10, timer, tmp_path) as bar:
        bar.show_pending(3)
        done, total, text = read_progress(tmp_path)
    assert (done, total) == (7, 10)
    assert text.startswith("3 en curso · aún avanza: se espera hasta 10")
    assert text in output.getvalue()
    assert read_progress(tmp_path) is None
