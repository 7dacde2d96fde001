"""Timeline events (state changes, restarts and faults) and their translated descriptions."""

import re
from typing import Literal, NotRequired, TypedDict, cast

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.messages import Role, Status

ROLES = {role.id: role.title for role in Role}
BROKER = N_("El broker")
_ENDED = (  # patterns of the supervisor's Spanish exit reasons, and their translatable texts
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
    role: NotRequired[str]  # restart: the role's id, or empty for the broker
    how: NotRequired[str]  # restart: the exit reason, if the supervisor saw it
    lasted: NotRequired[float]  # fault: seconds for which the broker was unavailable
    begins: NotRequired[str]  # fault: the name of an injected fault that begins or ends
    ends: NotRequired[str]


def noted(at: float, kind: str, **made_of: str | float) -> Event:
    """Create an event. Its text is Spanish, because the processes that record events never select a language."""
    event = cast(Event, {"at": at, "kind": kind, "text": "", **made_of})
    return {**event, "text": said(event)}


def said(event: Event) -> str:
    """Describe an event in the current language. An event stored without details keeps its stored text."""
    if event["kind"] == "flip":
        before, after = (_(Status[event[side].upper()].text) for side in ("before", "after"))
        return _("El receptor de call center pasó de «{before}» a «{after}»", before=before, after=after)
    if "begins" in event:
        return _("Experimento: empieza el fallo «{name}»", name=event["begins"])
    if "ends" in event:
        return _("Experimento: termina el fallo «{name}»", name=event["ends"])
    if "lasted" in event:
        return _("El broker no respondió durante {seconds}\u202fs", seconds=count(event["lasted"]))
    if "role" not in event:
        return event["text"]
    who = _(ROLES[event["role"]] if event["role"] else BROKER)
    how = event.get("how")
    return _("{who} se reinició ({how})", who=who, how=_how(how)) if how else _("{who} se reinició", who=who)


def _how(reason: str) -> str:
    for pattern, text in _ENDED:
        if match := pattern.fullmatch(reason):
            return _(text, **match.groupdict())
    return reason
