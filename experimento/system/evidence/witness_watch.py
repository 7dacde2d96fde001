"""Read a system's witnesses during a load, each in its own thread, to time the work that they show."""

import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs.id_spelling import canonical
from experimento.account.effects import Effects, WitnessReader
from experimento.account.evidence import TaskState
from experimento.account.sightings import PacedSightings, Sightings
from experimento.account.witnesses.result_backend import ResultBackends
from experimento.journal.reader import Journals
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.trails import EndBounds
from experimento.system.evidence import sources
from experimento.system.file.schema import Witness
from experimento.system.reading import System

if TYPE_CHECKING:
    from experimento.system.request.session import Session

_PAUSE = 0.05  # seconds between two readings, at least
_CPU_PAUSE = 4  # times a reading's CPU time, so that a large file does not slow the load in this process
_LONGEST_REST = 1.0  # seconds; a slow source rests for as long as it took, up to this
_PATIENCE = 5.0  # seconds to wait for a reading before the load, and for one that is under way at the end
_TEXT_KINDS = ("file", "command")


def has_journals(system: System) -> bool:
    """Return whether the application writes journals, which time its work better than witnesses do."""
    try:
        return bool(Journals(system.journals).files())
    except OSError:  # the account will report it
        return True


class WitnessPoller:
    """Read one witness again and again. Only its thread touches `sightings` until it has stopped."""

    def __init__(self, system: System, witness: Witness, limit: int, now: Callable[[], int]) -> None:
        self.witness = witness
        self.sightings = PacedSightings(limit) if witness.kind == "url" else Sightings()
        self.arrivals = deque[tuple[str, int]]()  # id and intended time; append and popleft are thread-safe
        self.is_ready = threading.Event()  # the reading before the load has ended
        self.is_load_over = False
        self.has_answered = False
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._poll, daemon=True)
        self._system = system
        self._now = now
        self._names: dict[str, str] = {}  # request → its id in the witness, by `known_as`
        self._earlier = Counter[str]()  # effects from before the load, by canonical id
        self._confirmed = set[str]()  # canonical ids

    def count_pending(self) -> int:
        """Count the requests that are worth waiting for. A witness that never answered has a wrong address."""
        is_working = self.has_answered and self.thread.is_alive()
        return len(self.arrivals) + len(self.sightings.pending) if is_working else 0

    def take_arrivals(self) -> None:
        while self.arrivals:
            self.sightings.add_request(*self.arrivals[0])
            self.arrivals.popleft()  # only now, so that `count_pending` never misses it

    def add_memory(self, read_effects: WitnessReader) -> WitnessReader:
        """Return a reader that also knows what the polls saw. A log may have been emptied, or hold earlier runs."""

        def read_with_memory(ids: Collection[str]) -> Mapping[str, int]:
            unseen = [name for name in ids if canonical(name) not in self._confirmed]
            try:
                effects = self._drop_earlier(read_effects(unseen if self.witness.kind == "url" else ids))
            except SuiteError:
                if unseen or not ids:
                    raise
                effects = Effects(counts=False)
            for name in self._confirmed:
                effects[name] = max(effects.get(name, 0), self.witness.times)
            for name in unseen:
                if self._earlier[canonical(name)]:
                    effects.unanswered[name] = _("ya tenía ese id antes de la carga")
            if self.sightings.may_be_buffered and self.witness.kind in _TEXT_KINDS:
                effects.doubt = effects.doubt or _("lo que falta puede haberse quedado en un búfer")
            if self.sightings.is_catching_up:
                effects.doubt = effects.doubt or _("seguía creciendo al acabar la espera; aumente --settle")
            return effects

        return read_with_memory

    def _poll(self) -> None:
        with suppress(SuiteError, OSError):
            earlier = self._read_witness(())
            self.has_answered = True
            if not self.is_ready.is_set():  # otherwise the load has begun, and these may be its own effects
                self._earlier = Counter(self._drop_earlier(earlier))
        self.is_ready.set()
        pause = _PAUSE
        while not self.stopping.wait(pause):
            cpu_before = time.thread_time()
            self.take_arrivals()
            start = self._now()
            if requests := self.sightings.choose_requests(start, is_load_over=self.is_load_over):
                with suppress(SuiteError, OSError):  # a failed reading shows nothing, and only widens the bounds
                    has_ended = self._check_requests(requests)
                    self.sightings.add_reading(start, self._now(), has_ended)
                    self.has_answered = True
            rest = 0.0 if self.witness.kind == "url" else min(_LONGEST_REST, (self._now() - start) / 1e6)
            pause = max(_PAUSE, rest, _CPU_PAUSE * (time.thread_time() - cpu_before))

    def _check_requests(self, requests: Sequence[str]) -> dict[str, bool]:
        """Return whether each request's work has ended, leaving out those without a clear answer."""
        if self._system.tables.request.known_as:
            self._names |= sources.query_known_ids(self._system, set(requests) - self._names.keys())
        else:
            self._names |= {request: request for request in requests}
        names = {request: self._names[request] for request in requests if request in self._names}
        # A text is read whole anyway, and it takes all the ids to tell which of its columns has them.
        asked = self._names if self.witness.kind in _TEXT_KINDS else names
        effects = self._drop_earlier(self._read_witness(list(asked.values())))
        has_ended = dict.fromkeys(requests, False)
        for request, name in names.items():
            if name in effects.unanswered:
                del has_ended[request]
            elif effects.get(canonical(name), 0) >= self.witness.times:
                has_ended[request] = True
                self._confirmed.add(canonical(name))
        return has_ended

    def _read_witness(self, ids: Collection[str]) -> Mapping[str, int]:
        """Build the reader anew each time: an SQLite file may appear late, and the load may have logged in again."""
        folder = self._system.folder
        if sources.reads_states(self.witness):
            backend = ResultBackends([(self.witness.title, sources.make_backend_reader(self.witness, folder))])
            states = backend(ids, with_children=True)
            return {name: self.witness.times for name in states if states[name] is not TaskState.UNFINISHED}
        if self.witness.kind == "url":
            return sources.make_url_reader(self.witness, folder, self._borrow_session(), respells=False)(ids)
        return sources.make_effects_reader(self.witness, folder)(ids)

    def _borrow_session(self) -> "Session":
        """Return the load's credentials without its steps. A second login might cancel the load's session."""
        from experimento.system.request.session import Session  # noqa: PLC0415 only a URL needs aiohttp

        session = Session(self._system.tables.setup if self.is_load_over else (), self._system.folder)
        if credentials := self._system.session.credentials:
            session.credentials = replace(credentials)
        return session

    def _drop_earlier(self, answer: Mapping[str, int]) -> Effects:
        """Return the effects by canonical id, without those that the witness had before the load and still has."""
        counts = Counter[str]()
        for name, times in answer.items():
            counts[canonical(name)] += times
        self._earlier &= counts
        effects = copy(answer) if isinstance(answer, Effects) else Effects()
        effects.clear()
        effects.update(counts - self._earlier)
        return effects


class WitnessWatch:
    """Time a load's work by all its witnesses. Result backends count only if no witness lists effects."""

    def __init__(self, system: System, limit: int, now: Callable[[], int]) -> None:
        """`limit` is the longest limit on the work's time, in microseconds. `now` is the load's clock."""
        witnesses = system.tables.witness
        of_effects = [witness for witness in witnesses if not sources.reads_states(witness)]
        self._pollers = [WitnessPoller(system, witness, limit, now) for witness in of_effects or witnesses[:1]]
        self._now = now

    def start(self) -> None:
        """Start reading, and return when it is known what the witnesses held before the load."""
        for poller in self._pollers:
            poller.thread.start()
        for poller in self._pollers:
            poller.is_ready.wait(_PATIENCE)
            poller.is_ready.set()

    def add_record(self, record: Record) -> None:
        """Follow a request, if it was accepted. Any thread may call this."""
        if record.id and record.outcome is RequestOutcome.ACCEPTED:
            for poller in self._pollers:
                poller.arrivals.append((record.id, record.intended))

    def wait_for_work(
        self, longest: float, show_pending: Callable[[int], None], is_stopped: Callable[[], bool]
    ) -> None:
        """After the load, read on until no work is pending, for up to `longest` seconds or until `is_stopped`."""
        deadline = time.monotonic() + longest
        for poller in self._pollers:
            poller.is_load_over = True
        while time.monotonic() < deadline and not is_stopped():
            pending = max(poller.count_pending() for poller in self._pollers)
            if not pending:
                break
            show_pending(pending)
            time.sleep(_PAUSE)
        self.close()
        for poller in self._pollers:
            poller.thread.join(_PATIENCE)
            poller.take_arrivals()

    def close(self) -> None:
        for poller in self._pollers:
            poller.stopping.set()

    def add_memory(self, witness: Witness, read_effects: WitnessReader) -> WitnessReader:
        """Return the reader of a witness of effects for the final account."""
        return next(poller for poller in self._pollers if poller.witness is witness).add_memory(read_effects)

    def bound_ends(self, done: Collection[str]) -> dict[str, EndBounds]:
        """Return the bounds of the requests that the account found done. The last witness to show one ends it."""
        now = self._now()
        ends = {}
        for request in done:
            bounds = [poller.sightings.bound_end(request, now) for poller in self._pollers]
            ends[request] = EndBounds(max(end.earliest for end in bounds), max(end.latest for end in bounds))
        return ends

    def describe_timing(self) -> dict[str, Any]:
        """Return the fields of `run.json`."""
        buffered = [poller.witness.title for poller in self._pollers if poller.sightings.may_be_buffered]
        return {"timed_by_witness": True, **({"buffered_witnesses": buffered} if buffered else {})}
