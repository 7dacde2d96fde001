"""Timeline events (state changes, restarts and faults) and their translated descriptions."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Literal, NotRequired, TypedDict, cast

from comun.config.targets import DEFAULT
from comun.i18n.language import _
from comun.messages import Status
from observatorio.watch.incidents import Incident
from observatorio.watch.outages import BROKER, OutageKind, ProcessOutage, merge_sightings


class Event(TypedDict):
    """An entry on the timeline. `at` is in epoch seconds; `text` is the Spanish rendering of the other fields."""

    at: float
    kind: Literal["flip", "restart", "fault"]
    text: str
    before: NotRequired[str]  # flip: the previous status
    after: NotRequired[str]  # flip: the new status
    process: NotRequired[str]  # restart or fault: the name of the process, as in `ProcessOutage`
    role: NotRequired[str]  # instead of `process`: the role's id, or empty for the broker
    service: NotRequired[str]  # instead of `process`, from earlier releases: the name of a user's service
    how: NotRequired[str]  # restart: the exit reason, if the supervisor saw it
    lasted: NotRequired[float]  # restart or fault: seconds without that process, or else without the broker
    is_open: NotRequired[bool]  # the process was still away after those seconds
    begins: NotRequired[str]  # fault: the name of an injected fault that begins or ends
    ends: NotRequired[str]


def make_event(at: float, kind: str, **details: str | float) -> Event:
    """Create an event. Its text is Spanish, because the processes that record events never select a language."""
    event = cast(Event, {"at": at, "kind": kind, "text": "", **details})
    return {**event, "text": describe_event(event)}


def describe_event(event: Event) -> str:
    """Describe an event in the current language. An event stored without details keeps its stored text."""
    if event["kind"] == "flip":
        before, after = (_(Status[event[side].upper()].text) for side in ("before", "after"))
        return _("El receptor de call center pasó de «{before}» a «{after}»", before=before, after=after)
    if "begins" in event:
        return _("Experimento: empieza el fallo «{name}»", name=event["begins"])
    if "ends" in event:
        return _("Experimento: termina el fallo «{name}»", name=event["ends"])
    outage = parse_outage(event)
    return outage.describe() if outage else event["text"]


def make_outage_event(outage: ProcessOutage) -> Event:
    """Return the event that stores an outage; `parse_outage` reads it back."""
    event = make_event(outage.start, outage.kind.value, process=outage.process, how=outage.how)
    if outage.end is not None:
        event["lasted"] = max(0.0, outage.end - outage.start)  # the clock may have been set back
    if outage.is_open:
        event["is_open"] = True
    return {**event, "text": describe_event(event)}


def parse_outage(event: Event) -> ProcessOutage | None:
    """Return the outage that an event records, or None if it is about something else."""
    if event["kind"] == "flip" or not event.keys() & {"process", "role", "lasted"}:
        return None
    return ProcessOutage(
        kind=OutageKind(event["kind"]),
        process=event.get("process") or event.get("service") or event.get("role") or BROKER,
        start=event["at"],
        end=event["at"] + event["lasted"] if "lasted" in event else None,
        how=event.get("how", ""),
        is_open=event.get("is_open", False),
    )


def list_outages(events: Iterable[Event]) -> list[ProcessOutage]:
    """Return the outages among events, each once, oldest first."""
    return merge_sightings(filter(None, map(parse_outage, events)))


def rebuild_incidents(events: Iterable[Event], down: tuple[Status, float] | None) -> list[Incident]:
    """Rebuild the call center's incidents, oldest first, from the state changes that earlier releases stored.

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
