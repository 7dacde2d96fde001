"""Read an application's `beat_schedule`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, timedelta
from typing import Any

_DAY = 86_400  # seconds
_CALENDAR = range(date(2024, 1, 1).toordinal(), date(2029, 1, 1).toordinal())  # it has two leap days


def read_entries(app: Any) -> dict[str, Mapping[str, Any]]:
    """Return the first entry of each periodic task, by the task's name."""
    entries: dict[str, Mapping[str, Any]] = {}
    for entry in _list_entries(app):
        entries.setdefault(str(entry["task"]), entry)
    return entries


def read_intervals(app: Any) -> dict[str, float | None]:
    """Return the shortest interval, in seconds, among each periodic task's entries; None if none has a known one.

    A task with an entry for every night and another for every minute has 60.
    """
    intervals: dict[str, float | None] = {}
    try:
        for entry in _list_entries(app):
            name = str(entry["task"])
            candidates = (intervals.get(name), measure_interval(entry.get("schedule")))
            intervals[name] = min((seconds for seconds in candidates if seconds is not None), default=None)
    except Exception:  # noqa: BLE001 - only beat validates this setting, so in a worker it may be anything
        return {}
    return intervals


def _list_entries(app: Any) -> list[Mapping[str, Any]]:
    entries = (app.conf.beat_schedule or {}).values()
    return [entry for entry in entries if isinstance(entry, Mapping) and "task" in entry]


def measure_interval(schedule: Any) -> float | None:
    """Return a schedule's interval in seconds. For a crontab, that is its shortest gap."""
    if hasattr(schedule, "day_of_week"):
        return _measure_crontab(schedule)
    interval = getattr(schedule, "run_every", schedule)
    if isinstance(interval, timedelta):
        return interval.total_seconds()
    return float(interval) if isinstance(interval, (int, float)) else None


def _measure_crontab(crontab: Any) -> float | None:
    times = sorted(hour * 3600 + minute * 60 for hour in crontab.hour for minute in crontab.minute)
    days = [day for day in _CALENDAR if _is_due(crontab, date.fromordinal(day))]
    overnight_gaps = [gap * _DAY - (times[-1] - times[0]) for gap in _list_gaps(days)]
    return min([*_list_gaps(times), *overnight_gaps], default=None)


def _is_due(crontab: Any, day: date) -> bool:
    weekday = day.isoweekday() % 7  # Sunday is 0
    return weekday in crontab.day_of_week and day.day in crontab.day_of_month and day.month in crontab.month_of_year


def _list_gaps(numbers: Sequence[int]) -> list[int]:
    return [numbers[index] - numbers[index - 1] for index in range(1, len(numbers))]
