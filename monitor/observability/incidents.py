"""Rebuild incidents from the state changes that releases without incidents stored."""

from collections.abc import Iterable
from dataclasses import replace

from comun.config.targets import DEFAULT
from comun.incidents import Incident
from comun.messages import Status
from monitor.observability.events import Event


def from_flips(events: Iterable[Event], down: tuple[Status, float] | None) -> list[Incident]:
    """Rebuild the call center's incidents from its state changes, oldest first.

    `down` is the status and start of the current outage, if any. An outage whose start or end is not among the events
    is left out.
    """
    incidents: list[Incident] = []
    opened: Incident | None = None
    for event in sorted((event for event in events if event["kind"] == "flip"), key=lambda event: event["at"]):
        status = Status[event["after"].upper()]
        if status is not Status.AVAILABLE:
            opened = Incident(DEFAULT, status, event["at"])
        elif opened:
            incidents.append(replace(opened, recovered=event["at"]))
            opened = None
    return [*incidents, Incident(DEFAULT, *down)] if down else incidents
