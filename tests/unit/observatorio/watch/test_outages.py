"""Several observers see one outage, and it is listed once."""

import pytest

from observatorio.watch.outages import OutageKind, ProcessOutage, merge_sightings

KILLED = "señal SIGKILL"


def silence(process: str, start: float, end: float, *, is_open: bool = False) -> ProcessOutage:
    return ProcessOutage(OutageKind.SILENCE, process, start, end, is_open=is_open)


def restart(process: str, start: float, end: float | None = None, how: str = "") -> ProcessOutage:
    return ProcessOutage(OutageKind.EXIT, process, start, end, how)


@pytest.mark.parametrize(
    ("sightings", "expected"),
    [
        # each process of the API reports the pause
        ([silence("api", 10.2, 18), silence("api", 10, 17.9)], [silence("api", 10, 18)]),
        # the process came back between two reads
        ([silence("logs", 10, 17, is_open=True), silence("logs", 10.2, 18)], [silence("logs", 10, 18)]),
        # a write was repeated after its reply was lost
        ([restart("logs", 10, 12, KILLED)] * 2, [restart("logs", 10, 12, KILLED)]),
        ([restart("api", 10)] * 2, [restart("api", 10)]),
        # the monitor saw a killed broker's silence, and then its new run id
        (
            [silence("broker", 9.5, 17), restart("broker", 10, 16, KILLED), restart("broker", 16.5)],
            [restart("broker", 10, 16, KILLED)],
        ),
        # the monitor found the dead worker's heartbeat before the supervisor could remove it
        ([restart("logs", 9.6, 16), restart("logs", 10, 16, KILLED)], [restart("logs", 10, 16, KILLED)]),
    ],
)
def test_sightings_of_one_outage_are_merged(sightings, expected):
    assert merge_sightings(sightings) == expected


@pytest.mark.parametrize(
    "outages",
    [
        [silence("logs", 10, 18), silence("logs", 18.3, 26)],
        [silence("logs", 10, 18), silence("platform", 10, 18)],
        [silence("logs", 10, 20), restart("logs", 20, 21, KILLED)],  # killed while paused
        [restart("logs", 10, 10.5, KILLED), silence("logs", 11, 19)],  # paused as soon as it was back
        [restart("logs", kill / 3, kill / 3 + 0.2, KILLED) for kill in range(5)],
        [restart("logs-2", 10, 90, KILLED), restart("logs", 20, 21, KILLED)],
    ],
)
def test_different_outages_stay_apart(outages):
    assert merge_sightings(outages) == outages
