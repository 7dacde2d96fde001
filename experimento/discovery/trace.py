"""Trace one request: find its id in its response, and its tasks in the journal events that followed it."""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from celery_accounting.event import CHORD_UNLOCK, REQUEUED, Event, Kind
from comun.http.client import Response
from comun.http.conditions import parse_json
from comun.inputs.id_spelling import as_uuid, canonical
from experimento.discovery.call import iter_json_leaves
from experimento.journal.tail import JournalEntry
from experimento.system.answers import search_first_group

_UUID = r"[0-9a-fA-F]{8}(?:-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}"
_DISTINCTIVE = 8  # characters from which an id is recognised anywhere; `17` needs a telling name
_ID_NAME = re.compile(r"(?:\b|_)(?:id|pk|uuid|number)$|[a-z]Id$|location$", re.IGNORECASE)
_CONTEXT = re.compile(r"[^\d\n]{0,24}\Z")  # text before an id that is likely to be the same in every response
_IN_LIST = re.compile(r"<(?:li|tr)\b(?:(?!</(?:li|tr|ul|ol|table)>).)*\Z", re.IGNORECASE | re.DOTALL)
_LOOKBACK = 2_000  # characters
_FAILURES = (Kind.FAILED, Kind.REJECTED, Kind.REVOKED)


@dataclass(frozen=True, slots=True)
class Trace:
    """The events of one request, in the order in which they were read."""

    entries: Sequence[JournalEntry]

    @classmethod
    def of(cls, name: str, entries: Sequence[JournalEntry]) -> "Trace":
        """Select the events of the request that has this id, or a task with this id."""
        events = [entry.event for entry in entries if entry.event.task]
        requests = {name, *(event.request for event in events if event.task == name)} - {""}
        tasks = {event.task for event in events if name == event.task or event.request in requests}
        while more := {event.task for event in events if event.parent in tasks and not event.request} - tasks:
            tasks |= more
        return cls([entry for entry in entries if entry.event.task in tasks])

    def events(self, *kinds: Kind) -> list[Event]:
        return [entry.event for entry in self.entries if entry.event.kind in kinds]

    @property
    def tasks(self) -> dict[str, str]:
        """The name of each task by id, in the order of their first events."""
        events = sorted((entry.event for entry in self.entries), key=lambda event: int(event.time))
        return {event.task: event.name for event in events if event.name != CHORD_UNLOCK}

    @property
    def hops(self) -> Counter[str]:
        """The number of tasks of each name."""
        return Counter(self.tasks.values())

    @property
    def folders(self) -> list[Path]:
        return list(dict.fromkeys(entry.folder for entry in self.entries))

    @property
    def queues(self) -> set[str]:
        return {event.detail for event in self.events(Kind.PUBLISHED, Kind.RECEIVED)}

    @property
    def receivers(self) -> set[tuple[str, str]]:
        """The host and the process of each worker that received a task."""
        return {(entry.host, entry.event.process) for entry in self.entries if entry.event.kind == Kind.RECEIVED}

    @property
    def failures(self) -> list[Event]:
        finished = {event.task for event in self.events(Kind.FINISHED)}
        return [event for event in self.events(*_FAILURES) if event.task not in finished and event.detail != REQUEUED]

    @property
    def unfinished(self) -> list[str]:
        """The names of the tasks that have not ended."""
        ended = {event.task for event in (*self.events(Kind.FINISHED), *self.failures)}
        names = {entry.event.task: entry.event.name for entry in self.entries}
        return list(dict.fromkeys(name for task, name in names.items() if task not in ended))

    @property
    def work(self) -> float:
        """The seconds for which its finished tasks occupied a worker."""
        started = {event.task: int(event.time) for event in self.events(Kind.STARTED)}
        ends = (event for event in self.events(Kind.FINISHED) if event.task in started)
        return sum(max(0, int(event.time) - started[event.task]) for event in ends) / 1e6


def locate_id(response: Response, ids: Collection[str]) -> tuple[str, dict[str, str]] | None:
    """Return one of the `ids` that the response contains, and its place.

    An id in a list of several items is skipped: under load, another request's id would be in that place.
    """
    return next(_iter_id_locations(response, ids), None)


def _iter_id_locations(response: Response, ids: Collection[str]) -> Iterator[tuple[str, dict[str, str]]]:
    known, document = {canonical(name): name for name in ids}, parse_json(response.body)
    values = [
        ({"json": pointer}, pointer, text)
        for pointer, text in iter_json_leaves(document)
        if not re.search(r"/\d+(/|$)", pointer)
    ]
    values.sort(key=lambda value: (not _ID_NAME.search(value[1]), len(value[1])))
    values += [({"header": name}, name, text) for name, text in response.headers.items()]
    for location, name, text in values:
        if canonical(text) in known and (len(text) >= _DISTINCTIVE or _ID_NAME.search(name)):
            yield known[canonical(text)], location
    is_json = isinstance(document, dict | list)
    for location, name, text in [*values, *([] if is_json else [({}, "", response.body.decode(errors="replace"))])]:
        for request in ids:
            if (len(request) >= _DISTINCTIVE or name.lower() == "location") and (
                pattern := _build_id_pattern(text, request)
            ):
                yield request, {**location, "text": pattern}


def _build_id_pattern(text: str, request: str) -> str:
    """Return an expression that finds this id, and no other value, in a text; or ""."""
    shape = _UUID if as_uuid(request) else r"\d+" if request.isdecimal() else r"[\w-]+"
    for match in re.finditer(rf"(?<![0-9A-Za-z]){re.escape(request)}(?![0-9A-Za-z])", text):
        before = text[max(0, match.start() - _LOOKBACK) : match.start()]
        context = re.sub(r"\\([ &#~-])", r"\1", re.escape(search_first_group(_CONTEXT.pattern, before).lstrip()))
        pattern = f"{context}({shape})"
        if set(re.findall(pattern, text)) == {request} and not _IN_LIST.search(before):
            return pattern
    return ""
