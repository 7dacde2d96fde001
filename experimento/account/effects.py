"""Combine the answers of witnesses, and decide when a missing effect is not proof of loss."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from enum import Enum
from heapq import nlargest
from itertools import chain, starmap
from math import ceil
from operator import ge, truediv

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _, get_text, joined
from comun.inputs.id_spelling import Spellings, as_uuid, canonical
from comun.text import clean
from experimento.account.evidence import Doubt, Source
from experimento.sources.effects import Effects, WitnessReader

_CONTROL_REQUESTS = 50  # control requests to query when a witness knows none of the requested ids
_CLOCK_MARGIN = 60.0  # seconds by which the clocks of the application and of a witness may differ


class _IdKind(Enum):
    """The kinds of id that can be told apart. A witness that records one kind says nothing about another."""

    TASK = "task"  # a UUID that the journals have as the id of a task
    UUID = "uuid"  # any other UUID
    OTHER = "other"  # such as the number of an order


def advise_on_task_ids() -> str:
    """Return the remedy for a witness that may not record the ids of tasks."""
    return _(
        "Se buscó el id de la tarea de Celery. Si el testigo guarda otro id, arranque la aplicación con "
        "CELERY_ACCOUNTING_ID igual a la posición o al nombre de ese argumento de la tarea"
    )


def advise_on_other_ids() -> str:
    """Return the remedy for a witness that may not record the ids of the responses."""
    return _("Si el testigo guarda otro id, lea ese en [request.id] o tradúzcalo con [request.known_as]")


def accept_aliases(read_effects: WitnessReader, times: int, aliases: Mapping[str, str]) -> WitnessReader:
    """Return a reader that also counts for a request the effects of its `aliases`, if it has fewer than `times`.

    They are asked for apart, because their ids may not fit the witness's query.
    """

    def read_with_aliases(ids: Collection[str]) -> Mapping[str, int]:
        answer = read_effects(ids)
        known = {canonical(name) for name, effects in answer.items() if effects >= times}
        wanted = {alias: name for alias, name in aliases.items() if name in ids and canonical(name) not in known}
        if not wanted:
            return answer
        joined = copy(answer) if isinstance(answer, Effects) else Effects(answer)
        with suppress(ConfigurationError, StoreUnavailable):
            found = {canonical(name): effects for name, effects in read_effects(list(wanted)).items()}
            for alias, name in wanted.items():
                joined[name] = joined.get(name, 0) + found.get(canonical(alias), 0)
        return joined

    return read_with_aliases


@dataclass(slots=True)
class CombinedWitness:
    """Combine several witnesses. All must confirm a request's effect, and any one can prove a duplicate.

    A missing effect counts only if that witness knows another request by the same kind of id.
    """

    witnesses: Sequence[tuple[str, int, WitnessReader]]  # name, effects expected per request, query function
    lacking: dict[str, str] = field(default_factory=dict)  # request → the witness that lacks its effect
    request_of: Callable[[str], str] = str  # maps a witness's id to its request
    journaled: Mapping[str, float] = field(default_factory=dict)  # request → when it began, epoch seconds
    started: float = 0.0  # earliest start of a request absent from `journaled`, epoch seconds
    doubts: list[Doubt] = field(default_factory=list)  # from the latest call
    counts: bool = True  # whether any witness would show a second effect
    counting: list[bool] = field(default_factory=list)  # the same for each of them
    is_task: Callable[[str], bool] = frozenset[str]().__contains__  # whether the journals have a task with this id
    has_baseline: bool = False  # the witnesses have confirmed an earlier request like these, so the kind of id is right
    find_sole_tasks: Callable[[Collection[str]], Mapping[str, str]] | None = None  # request → its only task
    _spellings: Spellings = field(default_factory=Spellings, init=False)

    def __call__(self, ids: Collection[str]) -> Mapping[str, int]:
        """Query every witness and return the combined effect count of each request."""
        self._spellings = Spellings(
            (), self.journaled, dict.fromkeys(name for name in ids if name not in self.journaled)
        )
        requested_ids = {self._resolve_request(name) for name in ids}
        answers = [
            (name, times, self._query_witness(read_effects, ids, requested_ids))
            for name, times, read_effects in self.witnesses
        ]
        self.counting = [answer.counts for _name, _times, answer in answers]
        self.counts = any(self.counting)
        self.lacking = {}
        effects = Counter[str]()
        doubted_requests: dict[tuple[str, str], set[str]] = defaultdict(set)
        strangers = {request for _name, _times, answer in answers for request in answer if request not in requested_ids}
        for request in chain(requested_ids, strangers):
            count_pairs = [(answer.get(request, 0), times) for _name, times, answer in answers]
            if all(starmap(ge, count_pairs)):
                effects[request] = ceil(max(starmap(truediv, count_pairs)))
                continue
            lacking_witnesses = [
                (name, self._explain_absence(answer, request))
                for name, times, answer in answers
                if answer.get(request, 0) < times
            ]
            name, doubt = min(lacking_witnesses, key=lambda pair: bool(pair[1]))  # one reliable witness proves the loss
            self.lacking[request] = name
            if doubt and request in requested_ids:
                doubted_requests[name, doubt].add(request)
        self.doubts = [
            Doubt(Source.WITNESS, _("testigo «{name}»: {why}", name=clean(name), why=reason), requests)
            for (name, reason), requests in sorted(doubted_requests.items())
        ]
        return effects

    def _resolve_request(self, name: str) -> str:
        return self.request_of(self._spellings(name))

    def _query_witness(self, read_effects: WitnessReader, ids: Collection[str], requested_ids: set[str]) -> Effects:
        """Return a witness's answer by request, with a reason for each absence that proves nothing."""
        answer = self._read_by_either_id(read_effects, ids, requested_ids)
        if not answer.doubt and not any(answer.values()):
            answer = self._read_by_task_id(read_effects, requested_ids) or answer
        absent = [request for request in requested_ids if not answer.get(request)]
        if answer.doubt or not absent:
            return answer
        known = [request for request in chain(requested_ids, self.journaled) if answer.get(request)]
        unproved = self._drop_vouched(absent, known)
        if len(absent) < len(requested_ids):
            # The journals cannot classify an id that they lack, but it has the same source as the confirmed ones.
            unproved = [request for request in unproved if request in self.journaled]
        if unproved and (controls := self._choose_controls(unproved, requested_ids)):
            control_answer = self._group_by_request(read_effects(controls))
            known_controls = [name for name in controls if control_answer.get(name) or name in control_answer.earlier]
            unproved = self._drop_vouched(unproved, known_controls)
        if unproved:
            reason = self._explain_silence(answer, unproved, known)
            answer.unanswered = dict.fromkeys(unproved, reason) | answer.unanswered
        return answer

    def _read_by_either_id(self, read_effects: WitnessReader, ids: Collection[str], requested_ids: set[str]) -> Effects:
        """Ask by the given ids. If they are task ids that the witness does not know, ask by those of their requests."""
        renamed = {request for name in ids if (request := self._resolve_request(name)) != self._spellings(name)}
        try:
            answer = self._group_by_request(read_effects(ids))
        except ConfigurationError:  # a numeric column rejects a task id
            if not renamed:
                raise
            return self._group_by_request(read_effects(requested_ids))
        if not renamed or any(map(answer.get, renamed)):
            return answer
        try:
            return self._group_by_request(read_effects(requested_ids))
        except ConfigurationError as exc:  # a UUID column rejects the number of an order
            answer.doubt = get_text(exc)
            return answer

    def _read_by_task_id(self, read_effects: WitnessReader, requests: set[str]) -> Effects | None:
        """Ask by the id of each request's only task. Return None if the witness knows none of those either."""
        tasks = self.find_sole_tasks(requests) if self.find_sole_tasks else {}
        if not tasks:
            return None
        try:
            answer = self._group_by_request(read_effects(list(tasks.values())))
        except ConfigurationError, StoreUnavailable:  # its query may reject a task id
            return None
        if not any(map(answer.get, tasks)):
            return None
        answer.unanswered |= dict.fromkeys(requests - tasks.keys(), advise_on_other_ids())
        return answer

    def _classify_id(self, request: str) -> _IdKind:
        if not as_uuid(request):
            return _IdKind.OTHER
        return _IdKind.TASK if self.is_task(request) else _IdKind.UUID

    def _list_vouching_kinds(self, request: str) -> set[_IdKind]:
        """Return the kinds of id of which the witness must know one, for its silence about a request to count."""
        if self.has_baseline:
            return set(_IdKind)
        kind = self._classify_id(request)
        if kind is _IdKind.UUID and request in self.journaled:
            return {kind, _IdKind.TASK}  # a chain has the id of its last task, which may never have been published
        return {kind}

    def _drop_vouched(self, absent: Sequence[str], known: Iterable[str]) -> list[str]:
        """Return the absent requests whose kind of id is not among the `known` ones."""
        known_kinds = set(map(self._classify_id, known))
        return [request for request in absent if known_kinds.isdisjoint(self._list_vouching_kinds(request))]

    def _choose_controls(self, absent: Sequence[str], requested_ids: set[str]) -> list[str]:
        """Return the latest other requests in the journals that could vouch for the witness."""
        kinds = {kind for request in absent for kind in self._list_vouching_kinds(request)}
        others = self.journaled.keys() - requested_ids
        candidates = (request for request in others if self._classify_id(request) in kinds)
        return nlargest(_CONTROL_REQUESTS, candidates, key=self.journaled.__getitem__)

    def _explain_silence(self, answer: Effects, absent: Sequence[str], known: Sequence[str]) -> str:
        """Return why a witness may know none of the `absent` requests, and what to do."""
        example = min(absent)
        if known:
            cause = _(
                "conoce ids como «{known}», pero ninguno de la clase de «{id}»",
                known=clean(min(known), 64),
                id=clean(example, 64),
            )
        elif stranger := next((name for name, times in answer.items() if times), None):
            cause = _(
                "no conoce ninguna de las peticiones, solo otros ids como «{id}»; revise la fuente y la forma del id",
                id=clean(stranger, 64),
            )
        else:
            cause = answer.hint or _("no conoce ninguna de las peticiones; no consta que sea la fuente correcta")
        if self._classify_id(example) is _IdKind.TASK:
            return joined(cause, ". ", advise_on_task_ids())
        if known:
            return joined(cause, ". ", _("Traduzca un id al otro con [request.known_as]"))
        return cause if answer.hint else joined(cause, ". ", advise_on_other_ids())

    def _group_by_request(self, effects: Mapping[str, int]) -> Effects:
        limits = effects if isinstance(effects, Effects) else Effects()
        answer = Effects(doubt=limits.doubt, counts=limits.counts, complete_since=limits.complete_since)
        answer.hint = limits.hint
        answer.earlier = set(map(self._resolve_request, limits.earlier))
        answer.unanswered = {self._resolve_request(name): reason for name, reason in limits.unanswered.items()}
        for name, times in effects.items():
            request = self._resolve_request(name)
            answer[request] = answer.get(request, 0) + times
        return answer

    def _explain_absence(self, answer: Effects, request: str) -> str:
        """Return why the absence of a request from this answer is inconclusive; empty if it is conclusive."""
        since, reason = answer.complete_since
        is_older = since and self.journaled.get(request, self.started) - _CLOCK_MARGIN < since
        return answer.unanswered.get(request) or answer.doubt or (reason if is_older else "")
