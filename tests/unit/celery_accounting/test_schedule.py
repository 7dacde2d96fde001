"""The interval that a worker records for each kind of schedule."""

from datetime import timedelta

import pytest
from celery import Celery
from celery.schedules import crontab, schedule

from celery_accounting.schedule import measure_interval, read_intervals

HOUR = 3600


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        (30, 30),
        (timedelta(hours=1), HOUR),
        (schedule(90), 90),
        (crontab(minute="*/7"), 240),  # from minute 56 to the next hour
        (crontab(minute=0, hour="1,23"), 2 * HOUR),  # across midnight
        (crontab(minute=0, hour=8, day_of_week="mon,sat"), 48 * HOUR),
        (crontab(minute=0, hour=0, day_of_month=1), 28 * 24 * HOUR),
        (object(), None),  # such as a solar schedule
    ],
)
def test_an_interval_is_the_shortest_gap_between_two_ticks(given, seconds):
    assert measure_interval(given) == seconds


def test_a_task_with_several_entries_has_their_shortest_interval():
    schedules = [("sync", object()), ("sync", HOUR), ("sync", 60), ("sync", 90), ("sunrise", object())]
    app = Celery(set_as_current=False)
    app.conf.beat_schedule = {f"{task} {given}": {"task": task, "schedule": given} for task, given in schedules}
    assert read_intervals(app) == {"sync": 60, "sunrise": None}
