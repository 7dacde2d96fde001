"""Combine the answers of witnesses, and decide when a missing effect is not proof of loss."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import nlargest
from itertools import chain, starmap
from math import ceil
from operator import ge, truediv

from comun.i18n.language import _
from comun.inputs.id_spelling import Spellings
from comun.text import clean
from experimento.account.evidence import Doubt, Source

Ask = Callable[[Collection[str]], Mapping[str, int]]
_CONTROLS = 50  # control requests to query when a witness knows none of the requested ids
_MARGIN = 60.0  # seconds by which the clocks of the application and of a witness may differ


class Effects(dict[str, int]):
    """A witness's answer: the number of effects by id, and the limits of that answer."""

    def __init__(
        self,
        seen: Mapping[str, int] | None = None,
        *,
        doubt: str = "",
        counts: bool = True,
        complete_since: tuple[float, str] = (0.0, ""),
    ) -> None:
        super().__init__(seen or {})
        self.doubt = doubt  # why the witness could not be read at all
        self.counts = counts  # whether a second effect would show
        self.complete_since = complete_since  # epoch seconds before which effects may have been deleted, and why
        self.unanswered: dict[str, str] = {}  # id → why the witness gave no answer for it
        self.hint = ""  # likely cause if the witness knows no request at all


@dataclass(slots=True)
class Together:
    """Combine several witnesses. All must confirm a request's effect, and any one can prove a duplicate.

    A missing effect counts only if that witness knows some other request, which confirms the source and the id format.
    """

    witnesses: Sequence[tuple[str, int, Ask]]  # name, effects expected per request, query function
    lacking: dict[str, str] = field(default_factory=dict)  # request → the witness that lacks its effect
    request_of: Callable[[str], str] = str  # maps a witness's id to its request
    journaled: Mapping[str, float] = field(default_factory=dict)  # request → when it began, epoch seconds
    started: float = 0.0  # earliest start of a request absent from `journaled`, epoch seconds
    doubts: list[Doubt] = field(default_factory=list)  # from the latest call
    counts: bool = True  # whether any witness would show a second effect
    _spelled: Spellings = field(default_factory=Spellings, init=False)

    def __call__(self, ids: Collection[str]) -> Mapping[str, int]:
        """Query every witness and return the combined effect count of each request."""
        self._spelled = Spellings((), self.journaled, dict.fromkeys(name for name in ids if name not in self.journaled))
        asked = {self._request(name) for name in ids}
        answers = [(name, times, self._answer(ask, ids, asked)) for name, times, ask in self.witnesses]
        self.counts = any(answer.counts for _name, _times, answer in answers)
        self.lacking = {}
        effects = Counter[str]()
        doubted: dict[tuple[str, str], set[str]] = defaultdict(set)
        strangers = {request for _name, _times, answer in answers for request in answer if request not in asked}
        for request in chain(asked, strangers):
            found = [(answer.get(request, 0), times) for _name, times, answer in answers]
            if all(starmap(ge, found)):
                effects[request] = ceil(max(starmap(truediv, found)))
                continue
            silent = [
                (name, self._doubt(answer, request))
                for name, times, answer in answers
                if answer.get(request, 0) < times
            ]
            name, doubt = min(silent, key=lambda pair: bool(pair[1]))  # one reliable witness proves the loss
            self.lacking[request] = name
            if doubt and request in asked:
                doubted[name, doubt].add(request)
        self.doubts = [
            Doubt(Source.WITNESS, _("testigo «{name}»: {why}", name=clean(name), why=why), requests)
            for (name, why), requests in sorted(doubted.items())
        ]
        return effects

    def _request(self, name: str) -> str:
        return self.request_of(self._spelled(name))

    def _answer(self, ask: Ask, ids: Collection[str], asked: set[str]) -> Effects:
        answer = self._by_request(ask(ids))
        if answer.doubt or any(answer.get(request) for request in chain(asked, self.journaled)):
            return answer
        controls = nlargest(_CONTROLS, self.journaled.keys() - asked, key=self.journaled.__getitem__)
        if controls and any(map(self._by_request(ask(controls)).get, controls)):
            return answer
        if stranger := next((name for name, times in answer.items() if times), None):
            answer.doubt = _(
                "no conoce ninguna de las peticiones, solo otros ids como «{id}»; revise la fuente y la forma del id",
                id=clean(stranger, 64),
            )
        else:
            answer.doubt = answer.hint or _("no conoce ninguna de las peticiones; no consta que sea la fuente correcta")
        return answer

    def _by_request(self, seen: Mapping[str, int]) -> Effects:
        limits = seen if isinstance(seen, Effects) else Effects()
        answer = Effects(doubt=limits.doubt, counts=limits.counts, complete_since=limits.complete_since)
        answer.hint = limits.hint
        answer.unanswered = {self._request(name): why for name, why in limits.unanswered.items()}
        for name, times in seen.items():
            request = self._request(name)
            answer[request] = answer.get(request, 0) + times
        return answer

    def _doubt(self, answer: Effects, request: str) -> str:
        """Return why the absence of a request from this answer is inconclusive; empty if it is conclusive."""
        since, why = answer.complete_since
        is_older = since and self.journaled.get(request, self.started) - _MARGIN < since
        return answer.unanswered.get(request) or answer.doubt or (why if is_older else "")
