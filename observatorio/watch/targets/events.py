"""Timeline events (state changes, restarts and faults) and their translated descriptions."""

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Literal, NotRequired, TypedDict, cast

from comun.config.targets import DEFAULT
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.messages import Role, Status
from observatorio.watch.incidents import Incident

ROLES = {role.id: role.title for role in Role}
BROKER = N_("El broker")
_EXIT_REASONS = (  # patterns of the supervisor's Spanish exit reasons, and their translatable texts
    (re.compile(r"código (?P<what>\d+)"), N_("código {what}")),
    (re.compile(r"señal (?P<what>\w+)"), N_("señal {what}")),
    (re.compile(r"uno de sus procesos"), N_("uno de sus procesos")),
)


class Event(TypedDict):
    """An entry on the timeline. `at` is in epoch seconds; `text` is the Spanish rendering of the other fields."""

    at: float
    kind: Literal["flip", "restart", "fault"]
    text: str
    before: NotRequired[str]  # flip: the previous status
    after: NotRequired[str]  # flip: the new status
    role: NotRequired[str]  # restart or fault: the role's id, or empty for the broker
    service: NotRequired[str]  # fault: the name of a user's service
    how: NotRequired[str]  # restart: the exit reason, if the supervisor saw it
    lasted: NotRequired[float]  # fault: seconds for which the role, the service or else the broker did not respond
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
    process = _(ROLES.get(event.get("role", ""), BROKER))
    if "service" in event:
        process = _("El servicio «{name}»", name=event["service"])
    if "lasted" in event:
        return _("{who} no respondió durante {seconds}\u202fs", who=process, seconds=count(event["lasted"]))
    if "role" not in event:
        return event["text"]
    reason = event.get("how")
    return (
        _("{who} se reinició ({how})", who=process, how=_translate_exit_reason(reason))
        if reason
        else _("{who} se reinició", who=process)
    )


def _translate_exit_reason(reason: str) -> str:
    for pattern, text in _EXIT_REASONS:
        if match := pattern.fullmatch(reason):
            return _(text, **match.groupdict())
    return reason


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
