"""Work out a pair's figures from what its system logged. It uses none of the product's code. Times are microseconds."""

import json
from math import inf
from pathlib import Path
from typing import NamedTuple

_OK, _BROKEN = 200, 503  # in the gateway's log, a usual error is neither
_HANG = 1_000_000


class LoggedRequest(NamedTuple):
    arrived: int
    ended: int
    status: int


class Logs(NamedTuple):
    """One side's logs. The suite has only `answers`, and an own system has the rest."""

    requests: list[LoggedRequest]  # in the order of arrival
    faults: list[tuple[int, int]]  # when each was injected and repaired
    alarms: list[int]
    answers: tuple[int, int] | None  # how many were good, and how many there were


def read_logs(folder: Path) -> Logs:
    if (status_file := folder / "call_center_status.txt").exists():
        answers = status_file.read_text().splitlines()
        return Logs([], [], [], (answers.count("Disponible :)"), len(answers)))

    requests = [LoggedRequest(arrived, ended, status) for ended, arrived, status in _read_log(folder, "requests")]
    actions = _read_log(folder, "faults")
    injections = [time for time, action in actions if action == "injected"]
    repairs = [time for time, action in actions if action == "repaired"]
    alarms = [time for time, is_up in _read_log(folder, "alarms") if not is_up]
    return Logs(sorted(requests), list(zip(injections, repairs, strict=True)), alarms, None)


def _read_log(folder: Path, name: str) -> list[list]:
    path = folder / f"{name}.log"
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def count_good(logs: Logs, margin: int = 0) -> tuple[int, int]:
    """Return the good requests and all requests: during the faults, each widened by `margin`, if there were any."""
    if logs.answers:
        return logs.answers
    during = [
        request
        for request in logs.requests
        if any(start - margin <= request.ended and request.arrived < end + margin for start, end in logs.faults)
    ]
    return sum(request.status == _OK for request in during), len(during)


def list_detection_times(logs: Logs) -> list[float]:
    """Return the time from each injection to its alarm; infinite if the fault was repaired first."""
    return [
        min((alarm - injected for alarm in logs.alarms if injected <= alarm <= repaired), default=inf)
        for injected, repaired in logs.faults
    ]


def list_outage_times(logs: Logs) -> list[float]:
    """Return the time from the first request that each injection harmed until the first good answer after the last."""
    *client_requests, _closing_probe = logs.requests  # after the load, the tool checks once that the system is back
    times = []
    for injected, repaired in logs.faults:
        harmed = [
            request
            for request in client_requests
            if injected <= request.ended and request.arrived <= repaired
            if request.status == _BROKEN or request.ended - request.arrived > _HANG
        ]
        if not harmed:
            times.append(0)
            continue
        later = (request for request in client_requests if request.arrived >= harmed[-1].arrived)
        back = min((request.ended for request in later if request.status == _OK), default=inf)
        times.append(back - max(injected, harmed[0].arrived))
    return times
