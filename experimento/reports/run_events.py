"""Describe the process events, injected faults and outages of a run for the reports."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import groupby
from typing import Any, NamedTuple

from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from experimento.judgement.models import EventEntry, OutageEntry, Summary
from experimento.judgement.wording import OUTCOME_TITLES
from experimento.output.document import Moment, Text, Untrusted, join
from experimento.runs.events import OUTAGE_KINDS, EventKind, describe_exit_code
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH, translate_stored
from experimento.runs.records import RequestOutcome
from experimento.stats.formatting import format_duration
from observatorio.watch.outages import SIGHTING_ERROR, ProcessOutage

MOST_IN_TEXT = 10  # timestamps per line; a page folds away the rest
UNKNOWN = N_("no se sabe si terminó algún proceso de la suite: ni su supervisor ni su monitor dieron ese dato")
OTHERS = N_("no se inyectó ningún fallo; la suite no vigila los procesos de este sistema")
NONE = N_("nada: ningún proceso terminó y el broker contestó siempre")
_NONE_DESPITE_OUTAGES = N_("ningún proceso terminó y el broker contestó siempre, pero el servicio tuvo cortes")
_NONE_NOTED = N_("el monitor no anotó nada; sin supervisor, no se sabe si terminó algún proceso")

_TEMPLATES = {
    EventKind.ENDED: N_("«{name}» terminó {times}{how}"),
    EventKind.STOPPED: N_("«{name}» se detuvo como se pidió {times}{how}"),
    EventKind.KILLED: N_("el supervisor mató a «{name}» {times}, porque no avanzaba o no terminaba"),
    EventKind.GIVEN_UP: N_("se abandonó «{name}» {times}, porque terminaba una y otra vez"),
    EventKind.STARTED: N_("«{name}» arrancó {times}"),
    EventKind.READY: N_("«{name}» volvió a estar listo {times}"),
    EventKind.LOST: N_("el broker dejó de contestar {times}"),
    EventKind.BACK: N_("el broker volvió a contestar {times}"),
    EventKind.INJECTED: N_("el experimento hizo el fallo «{name}» {times}"),
    EventKind.UNDONE: N_("el experimento deshizo el fallo «{name}» {times}"),
    EventKind.NOTED: "{detail} ({times})",
}
_ORDER = tuple(_TEMPLATES)
_STEPS_OF_OUTAGE = (EventKind.ENDED, EventKind.STARTED, EventKind.READY, EventKind.LOST, EventKind.BACK)


class EventSummary(NamedTuple):
    """One report line: a group of like events or outages, with their times."""

    text: str
    at: Sequence[int] = ()  # microseconds
    lasted: Sequence[str] = ()  # formatted duration of each, if it has one
    more: int = 0  # occurrences that are not listed
    until: Sequence[int | None] = ()  # microseconds; the end of each, if it has one

    @property
    def sentence(self) -> Text:
        """The whole line, with times in the local time zone."""
        lasted = self.lasted or [""] * len(self.at)
        ends = self.until or [None] * len(self.at)
        times: list[Text] = [
            [_format_span(at, until), f" {duration_text}".rstrip()]
            for at, until, duration_text in zip(self.at, ends, lasted, strict=True)
        ]
        more = " " + _("y {n} más", n=count(self.more)) if self.more else ""
        text = Untrusted(self.text, MAX_MESSAGE_LENGTH)
        return [text, ": ", join(", ", times), more] if times else text


def summarize_events(summary: Summary, most: int | None = MOST_IN_TEXT) -> list[EventSummary]:
    """Return lines for the outages of processes, for each other kind of event, and for the service's outages.

    Each has `most` times, or all.
    """
    events = drop_covered_events(summary["events"]["list"])
    source = summary["events"]["source"]
    other_events = [event for event in events if event["kind"] not in OUTAGE_KINDS]
    groups = groupby(sorted(other_events, key=_make_group_key), key=_make_group_key)
    lines = _describe_process_outages(events, most)
    lines += [_describe_group(list(group), most) for _key, group in groups]
    outages = list(_describe_outages(summary, most))
    if lines or "incidents" in summary:
        return [*lines, *outages]
    text = {None: UNKNOWN, "supervisor": _NONE_DESPITE_OUTAGES if outages else NONE}.get(source, _NONE_NOTED)
    text = OTHERS if "experiment" in summary["run"]["plan"] else text
    return [EventSummary(_(text)), *outages]


def drop_covered_events(events: Sequence[EventEntry]) -> list[EventEntry]:
    """Leave out the supervisor's steps that an outage sums up, such as an exit and the start that follows it."""
    outages = [event for event in events if event["kind"] in OUTAGE_KINDS]
    return [event for event in events if not any(_is_step_of(event, outage) for outage in outages)]


def format_time_of_day(microseconds: int) -> str:
    """Format a timestamp as a local time of day."""
    return f"{datetime.fromtimestamp(microseconds / 1e6, UTC).astimezone():%H:%M:%S}"


def _format_span(at: int, until: int | None) -> Text:
    start = Moment(at, format_time_of_day(at))
    return start if until is None else [start, "–", Moment(until, format_time_of_day(until))]


def _is_step_of(event: EventEntry, outage: EventEntry) -> bool:
    process = event["name"].partition(" ")[0]  # a worker of the API is "api (one of its processes)"
    if event["kind"] not in _STEPS_OF_OUTAGE or process != outage["name"]:
        return False
    if outage["kind"] == EventKind.SILENT and event["kind"] not in (EventKind.LOST, EventKind.BACK):
        return False
    margin = SIGHTING_ERROR * 1e6
    return outage["at"] - margin <= event["at"] <= outage.get("until", outage["at"]) + margin


def _describe_process_outages(events: Sequence[EventEntry], most: int | None) -> list[EventSummary]:
    """Return the panel's sentence for each outage, oldest first. Outages with the same sentence share a line."""
    by_sentence: dict[str, list[EventEntry]] = {}
    for event in events:
        if event["kind"] in OUTAGE_KINDS:
            by_sentence.setdefault(_parse_outage(event).describe(), []).append(event)
    lines = []
    for sentence, outages in by_sentence.items():
        listed = outages[:most]
        starts = [outage["at"] for outage in listed]
        returns = [None if outage.get("is_open") else outage.get("until") for outage in listed]
        lines.append(EventSummary(sentence, starts, more=len(outages) - len(listed), until=returns))
    return lines


def _parse_outage(event: EventEntry) -> ProcessOutage:
    return ProcessOutage(
        kind=OUTAGE_KINDS[EventKind(event["kind"])],
        process=event["name"],
        start=event["at"] / 1e6,
        end=event["until"] / 1e6 if "until" in event else None,
        how=translate_stored(event["detail"]),
        is_open=event.get("is_open", False),
    )


def _make_group_key(event: EventEntry) -> tuple[str, int, int, str]:
    """Return the key that groups events into lines: name, kind, exit code and detail."""
    return event["name"], _ORDER.index(EventKind(event["kind"])), event["code"] or 0, event["detail"]


def _describe_group(events: Sequence[EventEntry], most: int | None) -> EventSummary:
    first = events[0]
    times = ngettext("una vez", "{n} veces", len(events), n=count(len(events)))
    exit_note = "" if first["code"] is None else f" ({describe_exit_code(first['code'])})"
    text = _(_TEMPLATES[EventKind(first["kind"])]).format(
        name=translate_stored(first["name"]), times=times, how=exit_note, detail=first["detail"]
    )
    listed = [event["at"] for event in events[:most]]
    return EventSummary(text, listed, more=len(events) - len(listed))


def _describe_outages(summary: Summary, most: int | None) -> Iterator[EventSummary]:
    """Yield a line with the longest outages and the request outcomes of all outages."""
    service = summary["service"]
    number = summary["downtime"]["outages"]
    stretches = summary["events"]["stretches"]
    if not number or service["good"] is None:
        return
    # The list excludes requests of maintenance windows, so it is the better source if it is complete.
    sources: Sequence[Mapping[str, Any]] = stretches if len(stretches) == number else [summary["requests"]]
    failed_by_title = {
        _(title): sum(source[name] for source in sources)
        for name, title in OUTCOME_TITLES.items()
        if name != RequestOutcome.ACCEPTED
    }
    if len(stretches) != number:
        failed_by_title[_(OUTCOME_TITLES[RequestOutcome.UNKNOWN])] -= summary["requests"].get("unjudged", 0)
    in_outages = service["total"] - service["good"] - summary["downtime"].get("unjudged", 0)
    failed_by_title[_("Aceptadas sin respuesta a tiempo")] = max(0, in_outages - sum(failed_by_title.values()))
    parts = ", ".join(f"{title.lower()} {count(requests)}" for title, requests in failed_by_title.items() if requests)
    longest = sorted(stretches, key=lambda outage: outage["from"] - outage["to"])[:most]
    listed_outages = sorted(longest, key=lambda outage: outage["from"])
    text = ngettext("un corte del servicio ({parts})", "{n} cortes del servicio ({parts})", number, n=count(number),
        parts=parts)  # fmt: skip
    yield EventSummary(
        text,
        [outage["from"] for outage in listed_outages],
        [_describe_duration(outage) for outage in listed_outages],
        number - len(listed_outages),
    )


def _describe_duration(outage: OutageEntry) -> str:
    time = format_duration(outage["to"] - outage["from"])
    requests = outage["requests"]
    if outage["to"] == outage["from"]:  # an outage is measured up to the next request
        return ngettext(
            "al final de la carga ({n} petición)", "al final de la carga ({n} peticiones)", requests, n=count(requests)
        )
    return ngettext(
        "durante {time} ({n} petición)", "durante {time} ({n} peticiones)", requests, time=time, n=count(requests)
    )
