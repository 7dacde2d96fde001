"""Describe the process events, injected faults and outages of a run for the reports."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import groupby
from typing import Any, NamedTuple

from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from experimento.judgement.models import EventEntry, OutageEntry, Summary
from experimento.judgement.wording import OUTCOME_TITLES, duration
from experimento.runs.events import Kind, how_it_ended
from experimento.runs.legacy_messages import retold
from experimento.runs.records import Outcome

SHOWN = 10  # maximum timestamps listed per line
UNKNOWN = N_("de los procesos de la suite no se sabe nada: ni su supervisor ni su monitor lo dicen desde aquí")
OTHERS = N_("de los procesos de este sistema no se sabe nada; de lo que se le hizo a propósito, sí, y no fue nada")
NONE = N_("nada: ningún proceso terminó y el broker contestó siempre")
_NONE_NOTED = N_("nada que el monitor anotara; sin supervisor, de cada proceso no se sabe más")

_WORDS = {
    Kind.ENDED: N_("«{name}» terminó {times}{how}"),
    Kind.STOPPED: N_("«{name}» se detuvo como se pidió {times}{how}"),
    Kind.KILLED: N_("el supervisor mató a «{name}» {times}, porque no avanzaba o no terminaba"),
    Kind.GIVEN_UP: N_("se abandonó «{name}» {times}, porque terminaba una y otra vez"),
    Kind.STARTED: N_("«{name}» arrancó {times}"),
    Kind.READY: N_("«{name}» volvió a estar listo {times}"),
    Kind.LOST: N_("el broker dejó de contestar {times}"),
    Kind.BACK: N_("el broker volvió a contestar {times}"),
    Kind.INJECTED: N_("el experimento hizo el fallo «{name}» {times}"),
    Kind.UNDONE: N_("el experimento deshizo el fallo «{name}» {times}"),
    Kind.NOTED: "{detail} ({times})",
}
_ORDER = tuple(_WORDS)


class Fault(NamedTuple):
    """One report line: a group of like events or outages, with their times."""

    text: str
    at: Sequence[int] = ()  # microseconds; the first SHOWN
    lasted: Sequence[str] = ()  # formatted duration of each, if it has one
    more: int = 0  # occurrences that are not listed

    @property
    def sentence(self) -> str:
        """The whole line, with times in the local time zone."""
        lasted = self.lasted or [""] * len(self.at)
        times = [f"{clock(at)} {how_long}".rstrip() for at, how_long in zip(self.at, lasted, strict=True)]
        more = " " + _("y {n} más", n=count(self.more)) if self.more else ""
        return f"{self.text}: {', '.join(times)}{more}" if times else self.text


def tell(summary: Summary) -> list[Fault]:
    """Return one line per process and kind of event, followed by a line for the outages, if any."""
    events, source = summary["events"]["list"], summary["events"]["source"]
    lines = [_fault(list(group)) for _, group in groupby(sorted(events, key=_kind), key=_kind)]
    if not lines and "incidents" not in summary:
        text = {None: UNKNOWN, "supervisor": NONE}.get(source, _NONE_NOTED)
        text = OTHERS if "experiment" in summary["run"]["plan"] else text
        lines = [Fault(_(text))]
    return [*lines, *_outages(summary)]


def clock(microseconds: int) -> str:
    """Format a timestamp as a local time of day."""
    return f"{datetime.fromtimestamp(microseconds / 1e6, UTC).astimezone():%H:%M:%S}"


def _kind(event: EventEntry) -> tuple[str, int, int, str]:
    """Return the key that groups events into lines: name, kind, exit code and detail."""
    return event["name"], _ORDER.index(Kind(event["kind"])), event["code"] or 0, event["detail"]


def _fault(events: Sequence[EventEntry]) -> Fault:
    first = events[0]
    times = ngettext("una vez", "{n} veces", len(events), n=count(len(events)))
    how = "" if first["code"] is None else f" ({how_it_ended(first['code'])})"
    text = _(_WORDS[Kind(first["kind"])]).format(
        name=retold(first["name"]), times=times, how=how, detail=first["detail"]
    )
    return Fault(text, [event["at"] for event in events[:SHOWN]], more=max(0, len(events) - SHOWN))


def _outages(summary: Summary) -> Iterator[Fault]:
    """Yield a line with the longest outages and the request outcomes of all outages."""
    service, number = summary["service"], summary["downtime"]["outages"]
    stretches = summary["events"]["stretches"]
    if not number:
        return
    # The list excludes requests of maintenance windows, so it is the better source if it is complete.
    sources: Sequence[Mapping[str, Any]] = stretches if len(stretches) == number else [summary["requests"]]
    hit = {
        _(title): sum(source[name] for source in sources)
        for name, title in OUTCOME_TITLES.items()
        if name != Outcome.ACCEPTED
    }
    hit[_("Aceptadas sin respuesta a tiempo")] = max(0, service["total"] - service["good"] - sum(hit.values()))
    parts = ", ".join(f"{title.lower()} {count(requests)}" for title, requests in hit.items() if requests)
    longest = sorted(stretches, key=lambda outage: outage["from"] - outage["to"])[:SHOWN]
    shown = sorted(longest, key=lambda outage: outage["from"])
    text = ngettext("un corte del servicio ({parts})", "{n} cortes del servicio ({parts})", number, n=count(number),
        parts=parts)  # fmt: skip
    yield Fault(text, [outage["from"] for outage in shown], [_lasted(outage) for outage in shown], number - len(shown))


def _lasted(outage: OutageEntry) -> str:
    time, hit = duration(outage["to"] - outage["from"]), outage["requests"]
    return ngettext("durante {time} ({n} petición)", "durante {time} ({n} peticiones)", hit, time=time, n=count(hit))
