"""An outage of a process: its wording for the panel and the reports, and the merging of its sightings."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum

from comun.i18n.figures import count, decimal
from comun.i18n.language import N_, _
from comun.messages import Role

ROLES = {role.id: role.title for role in Role}
BROKER = "broker"
SIGHTING_ERROR = 2.0  # seconds by which two observers that poll may disagree about one moment

_TITLES = {**ROLES, BROKER: N_("El broker")}
_HELPER_NAME = re.compile(rf"(beat-)?({'|'.join(ROLES)})(-\d+)?")  # a role's beat, or its second worker
_EXIT_REASONS = (  # patterns of the supervisor's Spanish exit reasons, and their translatable texts
    (re.compile(r"código (?P<what>\d+)"), N_("código {what}")),
    (re.compile(r"señal (?P<what>\w+)"), N_("señal {what}")),
    (re.compile(r"uno de sus procesos"), N_("uno de sus procesos")),
)


class OutageKind(StrEnum):
    """What the process did. The values are the kinds of the timeline's events."""

    SILENCE = "fault"  # it did not respond, as in a pause
    EXIT = "restart"  # it ended


@dataclass(frozen=True, slots=True)
class ProcessOutage:
    """A time without one of the suite's processes. Times are epoch seconds."""

    kind: OutageKind
    process: str  # a role's id, BROKER, or the supervisor's name for any other process
    start: float
    end: float | None = None  # None if all that is known is that it restarted
    how: str = ""  # the exit reason in Spanish, if the supervisor saw it
    is_open: bool = False  # it was not seen to come back, so `end` is when it was last seen to be away

    @property
    def last_seen(self) -> float:
        return self.start if self.end is None else self.end

    def overlaps(self, start: float, end: float) -> bool:
        return self.start < end and self.last_seen >= start

    def describe(self) -> str:
        """Describe the outage in the current language, without its times of day."""
        who = _name_process(self.process)
        how = f" ({_translate_exit_reason(self.how)})" if self.how else ""
        if self.end is None:
            return _("{who} se reinició{how}", who=who, how=how)

        seconds = _format_seconds(self.end - self.start)
        if self.kind is OutageKind.EXIT and self.is_open:
            return _("{who} terminó{how} y no había vuelto {seconds}\u202fs después", who=who, how=how, seconds=seconds)
        if self.kind is OutageKind.EXIT:
            return _("{who} terminó{how} y volvió {seconds}\u202fs después", who=who, how=how, seconds=seconds)
        if self.is_open:
            return _("{who} dejó de responder y no había vuelto {seconds}\u202fs después", who=who, seconds=seconds)
        return _("{who} no respondió durante {seconds}\u202fs", who=who, seconds=seconds)


def merge_sightings(sightings: Iterable[ProcessOutage]) -> list[ProcessOutage]:
    """Return each outage once, oldest first.

    Each process of the API reports a pause of them all, and both the supervisor and the monitor miss the broker.
    """
    oldest_first = sorted(sightings, key=lambda sighting: sighting.start)
    known_exits = [sighting for sighting in oldest_first if sighting.how]
    outages: list[ProcessOutage] = []
    latest_index: dict[tuple[str, OutageKind], int] = {}
    for sighting in oldest_first:
        if any(_is_sign_of(sighting, known_exit) for known_exit in known_exits):
            continue
        key = sighting.process, sighting.kind
        earlier = outages[latest_index[key]] if key in latest_index else None
        if earlier is None or sighting.start > earlier.last_seen:
            latest_index[key] = len(outages)
            outages.append(sighting)
        elif sighting.last_seen > earlier.last_seen:
            outages[latest_index[key]] = replace(earlier, end=sighting.end, is_open=sighting.is_open)
    return outages


def _is_sign_of(sighting: ProcessOutage, known_exit: ProcessOutage) -> bool:
    """Return whether a sighting only shows, less exactly, an exit that the supervisor saw."""
    if sighting.how or sighting.process != known_exit.process:
        return False
    # The monitor dates a restart of the broker by the start of the new one.
    latest = known_exit.last_seen if sighting.process == BROKER else known_exit.start
    is_near = known_exit.start - SIGHTING_ERROR <= sighting.start <= latest + SIGHTING_ERROR
    is_later_pause = sighting.kind is OutageKind.SILENCE and sighting.start > known_exit.last_seen
    return is_near and not is_later_pause


def _format_seconds(seconds: float) -> str:
    return count(seconds) if seconds >= 1 else decimal(max(seconds, 0.1), 1)


def _name_process(process: str) -> str:
    if process in _TITLES:
        return _(_TITLES[process])
    if _HELPER_NAME.fullmatch(process):
        return _("El proceso «{name}»", name=process)
    return _("El servicio «{name}»", name=process)


def _translate_exit_reason(reason: str) -> str:
    for pattern, text in _EXIT_REASONS:
        if match := pattern.fullmatch(reason):
            return _(text, **match.groupdict())
    return reason
