"""Find the requests that an application refused and still worked on, as when it publishes a task and rolls back.

A request without an answer may have been accepted, so work on it is no finding. Times are microseconds.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import heappop, heappush
from typing import NamedTuple

import numpy as np

from comun.i18n.language import _
from comun.inputs.id_spelling import canonical
from comun.text import clean
from experimento.account.collect import AccountQuery
from experimento.account.directory import resolve_requests
from experimento.account.effects import CombinedWitness
from experimento.journal.reader import Journals
from experimento.journal.tasks import Task, find_request
from experimento.runs.records import GATEWAY_ERRORS, Record, RequestOutcome
from experimento.sources.effects import Effects
from experimento.system.file.schema import Request
from experimento.system.request.answers import is_accepting

JOURNALS = "celery-accounting"  # the name of the journals as a witness
_CONTROL_REQUESTS = 50  # accepted requests that a witness is asked about with the refused ones
_TOLERANCE = 5_000  # by which a publication may fall outside its request
_LATEST = 2_000_000  # after the last answer, in which a publication may still belong to the load
_CLOCK_MARGIN = 3_600_000_000  # by which the application's clock may be behind
_CONVINCING = 5  # refusals from which as many unclaimed publications are no coincidence
_FOREIGN_SHARE = 0.1  # publications that fit no request, per one that does, above which other clients are at work


class Unexpected(NamedTuple):
    """Work on a refused request."""

    id: str
    witness: str
    detail: str


class RefusalAudit(NamedTuple):
    """The work on refused requests, and the number of further refusals that may have had some."""

    findings: list[Unexpected]
    unchecked: int


class Publication(NamedTuple):
    """The tasks with which a request began."""

    time: int
    names: frozenset[str]


def is_refusal(record: Record, table: Request) -> bool:
    """Return whether the application itself answered that it did not accept a request."""
    if record.outcome is not RequestOutcome.REFUSED or record.code in GATEWAY_ERRORS:
        return False
    return not is_accepting(record.code, table) or table.checks_content  # otherwise only its id was missing


def audit_refusals(
    requests: Sequence[Record],
    table: Request,
    names: Mapping[str, str],
    journals: Journals,
    query: AccountQuery,
    *,
    settled: int,
) -> RefusalAudit:
    """Look for every refused request in the journals and the witnesses.

    `names` maps the ids that the client saw to those of the application. Unless the journals have every accepted
    request, only a witness can clear a refusal, and only one from before `settled`, since its effect may come late.
    Raises ConfigurationError, StoreUnavailable or OSError.
    """
    refused = [record for record in requests if is_refusal(record, table)]
    if not refused:
        return RefusalAudit([], 0)
    accepted = {names.get(record.id or "") for record in requests if record.outcome is RequestOutcome.ACCEPTED}
    # A refusal may name an accepted request, as "409 already exists" does. `known_as` lacks a row that was rolled back.
    ids = {record.id: names[record.id] for record in refused if record.id and names[record.id] not in accepted}
    findings, answered = _ask_witnesses(ids, query, controls=sorted(filter(None, accepted))[:_CONTROL_REQUESTS])
    cleared = {name for name in answered if table.known_as is None or names[name] != name}
    cleared -= {record.id for record in refused if record.intended > settled}
    undecided = [record for record in refused if record.id not in cleared and record.id not in findings]
    if not journals.files():
        return RefusalAudit(list(findings.values()), len(undecided))
    journals.read()
    since = min(record.intended for record in requests) - _CLOCK_MARGIN
    request_of, tasks = resolve_requests(journals, list(names.values()), since)
    publications = _list_publications(tasks)
    own = {name: request_of[journal_id] for name, journal_id in names.items()}
    # A task that no accepted request begins with may be meant for refusals, such as "payment declined".
    usual = {
        name for key in accepted if key and (own_tasks := publications.get(request_of[key])) for name in own_tasks.names
    }
    publications = {key: value for key, value in publications.items() if not usual or value.names & usual}
    for name in ids.keys() - findings.keys():
        if publication := publications.get(own[name]):
            findings[name] = _describe_publication(name, publication)
    matched = list[str]()
    unchecked = 0
    if table.id is not None or table.known_as is not None:  # otherwise the application uses the client's ids
        traced = [record for record in refused if record.id not in findings]
        matched, unchecked = match_publications(requests, traced, publications, own)
    if any(key and request_of[key] not in publications for key in accepted):  # they may miss a refused one too
        unchecked = max(unchecked, sum(record.id not in findings for record in undecided) - len(matched))
    return RefusalAudit(
        [*findings.values(), *(_describe_publication(key, publications[key]) for key in matched)], unchecked
    )


def _ask_witnesses(
    ids: Mapping[str, str], query: AccountQuery, controls: Sequence[str]
) -> tuple[dict[str, Unexpected], set[str]]:
    """Return the refused requests that any witness knows, and those for which one would have shown an effect.

    A witness would have shown one only if it knows some id of this run, such as those of the accepted `controls`.
    """
    findings: dict[str, Unexpected] = {}
    answered = set[str]()
    witnesses = query.witness.witnesses if isinstance(query.witness, CombinedWitness) and ids else ()
    asked_ids = {*ids.values(), *controls}
    for title, _times, read_effects in witnesses:
        effects = read_effects(asked_ids)
        known = {canonical(name) for name, times in effects.items() if times}
        knows_such_ids = not known.isdisjoint(map(canonical, asked_ids))
        limits = effects if isinstance(effects, Effects) else Effects()
        for name, own_id in ids.items():
            if canonical(own_id) in known:
                findings[name] = Unexpected(name, title, _("fue rechazada, pero tuvo efecto"))
            elif knows_such_ids and not limits.doubt and own_id not in limits.unanswered:
                answered.add(name)
    if query.results and ids:  # a missing result proves nothing
        states = query.results(set(ids.values()), with_children=True)
        title = query.results.backends[0][0]
        detail = _("fue rechazada, pero su tarea tiene un resultado")
        findings |= {name: Unexpected(name, title, detail) for name, own_id in ids.items() if own_id in states}
    return findings, answered


def _list_publications(tasks: Mapping[str, Task]) -> dict[str, Publication]:
    """Return how each request began. A publication that raised, and that no worker received, began nothing."""
    publications: dict[str, Publication] = {}
    for task_id, task in tasks.items():
        if not task.parent and (task.published or not task.is_unseen):
            request = find_request(task_id, tasks)
            time, names = publications.get(request, (task.first, frozenset[str]()))
            publications[request] = Publication(min(time, task.first), names | {task.name})
    return publications


def _describe_publication(request: str, publication: Publication) -> Unexpected:
    detail = _("fue rechazada, pero publicó {tasks}", tasks=clean(", ".join(sorted(publication.names))))
    return Unexpected(request, JOURNALS, detail)


def match_publications(
    requests: Sequence[Record],
    refused: Sequence[Record],
    publications: Mapping[str, Publication],
    own: Mapping[str, str],
) -> tuple[list[str], int]:
    """Attribute the publications that no id claims to the `refused` requests that were in progress at the time.

    `own` maps the client's ids to the keys of `publications`. Return those that belong to a refusal, and how many more
    may: requests without an answer and other clients also leave unclaimed publications.
    """
    sent = [record for record in requests if record.sent is not None and record.done is not None]
    known = [(record, publications[key]) for record in sent if (key := own.get(record.id or "", "")) in publications]
    early, late = _measure_offsets(known)
    start = min(_get_span(record)[0] for record in sent) + early - _TOLERANCE
    end = max(_get_span(record)[1] for record in sent) + late + _LATEST
    claimed = set(own.values())
    unclaimed = {
        key: time for key, (time, _names) in publications.items() if key not in claimed and start <= time <= end
    }
    spans = [(first + early - _TOLERANCE, last + late + _TOLERANCE) for first, last in map(_get_span, refused)]
    matched = _match_to_spans(unclaimed, spans)
    explained = {id(record) for record in refused} | {id(record) for record, _publication in known}
    unanswered = sum(record.outcome is not RequestOutcome.ACCEPTED and id(record) not in explained for record in sent)
    surplus = len(unclaimed) - unanswered
    if surplus == len(refused) >= _CONVINCING:  # also if they were published after the answer, or ids were exchanged
        matched = list(dict.fromkeys([*matched, *unclaimed]))
    proven = matched[: max(0, surplus)] if surplus - len(matched) <= _FOREIGN_SHARE * len(matched) else []
    return proven, min(len(unclaimed), len(refused)) - len(proven)


def _get_span(record: Record) -> tuple[int, int]:
    return record.sent or record.intended, record.done or record.intended


def _measure_offsets(known: Collection[tuple[Record, Publication]]) -> tuple[int, int]:
    """Return how long after its start, and after its end, a request's publication may appear.

    Both are 0 unless the application's clock differs from ours, or it publishes after it has answered.
    """
    if not known:
        return 0, 0
    after_start, after_end = np.array([np.subtract(time, _get_span(record)) for record, (time, _names) in known]).T
    if np.mean((after_start >= 0) & (after_end <= 0)) > 0.5:
        return 0, 0
    return int(np.quantile(after_start, 0.05)), int(np.quantile(after_end, 0.95))


def _match_to_spans(times: Mapping[str, int], spans: Iterable[tuple[int, int]]) -> list[str]:
    """Return as many keys as can each be given a span of their own that contains their time."""
    waiting = sorted(spans, reverse=True)
    open_ends = list[int]()
    matched = []
    for key in sorted(times, key=times.__getitem__):
        while waiting and waiting[-1][0] <= times[key]:
            heappush(open_ends, waiting.pop()[1])
        while open_ends and open_ends[0] < times[key]:
            heappop(open_ends)
        if open_ends:
            heappop(open_ends)
            matched.append(key)
    return matched
