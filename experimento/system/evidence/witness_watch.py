"""Read a system's witnesses before a load and during it, each in its own thread, to count and time the new work."""

import re
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, Self

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs.id_spelling import canonical
from experimento.account.evidence import TaskState
from experimento.account.sightings import PacedSightings, Sightings
from experimento.account.tally import FileTally, Tally
from experimento.account.witnesses.lines import FileWitness
from experimento.account.witnesses.result_backend import ResultBackends
from experimento.journal.reader import Journals
from experimento.output.terminal import echo
from experimento.runs.latency import END_TO_END
from experimento.runs.models import RunPlan, SilentWitness
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.settling import Gain, SettleTimer
from experimento.runs.trails import EndBounds
from experimento.sources.command import TIMEOUT
from experimento.sources.effects import Effects, EffectSource, WitnessReader
from experimento.sources.lines import SlowPattern
from experimento.stats.requirements import Requirement
from experimento.system.evidence import sources
from experimento.system.file.schema import Witness
from experimento.system.reading import System

_PAUSE = 0.05  # seconds between two readings, at least
_CPU_PAUSE = 4  # times a reading's CPU time, so that a long list does not slow the load in this process
_LONGEST_REST = 1.0  # seconds; a slow source rests for as long as it took, up to this
_TIGHT_LIMIT = 5.0  # seconds; a longer limit on the work's time lengthens the pauses in proportion
_LEAST_READINGS = 10  # within that limit, if the source is quick enough
_SLOWDOWN = 1.5  # from one pause to the next, at a load's start: early readings show whether a source drops entries
_QUIET_WAIT = 2.0  # seconds before the load, after which the user learns what it waits for
_EARLIER_TIMEOUT = TIMEOUT + 1  # seconds; a source that has its own limit names the cause first
_PATIENCE = 5.0  # seconds to wait for a reading that is under way at the end
_TEXT_KINDS = ("file", "command")
_SERIAL_NUMBER = re.compile(r"(?P<prefix>\D*)(?P<number>\d{1,12})")
_STEPS_AHEAD = (2, 8, 32, 128, 512)  # from the first id of a run, to the ids that a URL is asked about in advance


def has_journals(system: System) -> bool:
    """Return whether the application writes journals, which time its work better than witnesses do."""
    try:
        return bool(Journals(system.journals).files())
    except OSError:  # the account will report it
        return True


class WorkLimits(NamedTuple):
    """The limits on the time of a request's work, in seconds."""

    tightest: float  # it sets the pace of the readings
    main: float  # a URL, which is asked about each id only a few times, is asked so as to decide this one

    @classmethod
    def of(cls, system: System, requirements: Sequence[Requirement]) -> Self:
        """The main limit is the longest that the user wrote; the default deadline only if there is none."""
        require = system.tables.require
        latencies = [wanted.value / 1e6 for wanted in requirements if wanted.subject == END_TO_END]
        outages = [wanted.value / 1e6 for wanted in requirements if wanted.of_outage]
        deadlines = [require.deadline] if "deadline" in require.model_fields_set else []
        written = (latencies + deadlines) or outages
        return cls(tightest=min([require.deadline, *latencies, *outages]), main=max(written, default=require.deadline))


class _StoredResults(EffectSource):
    """A result backend, in which a task that has ended in any way stands for the work."""

    def __init__(self, system: System, witness: Witness) -> None:
        self._system = system
        self._witness = witness

    def __call__(self, ids: Collection[str]) -> Effects:
        reader = sources.make_backend_reader(self._witness, self._system.folder, during_load=True)
        states = ResultBackends([(self._witness.title, reader)])(ids, with_children=True)
        return Effects({name: self._witness.times for name in states if states[name] is not TaskState.UNFINISHED})


class _UrlDuringLoad(EffectSource):
    """A URL witness that borrows the load's session while the load runs, since a second login might cancel it.

    It takes a renewed session only once that has served the load. If a session lasts for a few requests, the witness
    could otherwise use it up before the request for which it was renewed.
    """

    def __init__(self, system: System, witness: Witness, is_load_over: Callable[[], bool]) -> None:
        self._system = system
        self._witness = witness
        self._is_load_over = is_load_over
        self._borrowed = system.session.credentials

    def __call__(self, ids: Collection[str]) -> Effects:
        from experimento.system.request.session import Session  # noqa: PLC0415 only a URL needs aiohttp

        session = self._system.session
        if not self._is_load_over():
            latest = session.credentials
            if latest and (latest.has_worked or not self._borrowed):
                self._borrowed = latest
            session = Session((), self._system.folder)
            session.credentials = self._borrowed and replace(self._borrowed)
        return sources.make_url_reader(self._witness, self._system.folder, session, respells=False)(ids)


class WitnessPoller:
    """Read one witness before the load, and then again and again.

    Only its thread touches `sightings` until it has stopped.
    """

    def __init__(self, system: System, witness: Witness, limits: WorkLimits, now: Callable[[], int]) -> None:
        self.witness = witness
        self.sightings = PacedSightings(round(limits.main * 1e6)) if witness.kind == "url" else Sightings()
        self.arrivals = deque[tuple[str, int]]()  # id and intended time; append and popleft are thread-safe
        self.is_ready = threading.Event()  # the reading before the load has ended
        self.is_load_over = False
        self.effects_seen = 0  # of this run's requests, without repeated ones
        self.refusal: SlowPattern | None = None
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._poll, daemon=True)
        self._limit = limits.tightest
        # These are asked id by id, and drop no entries. Journals make the questions needless.
        self._is_passive = (witness.kind == "url" or sources.reads_states(witness)) and has_journals(system)
        self._now = now
        self._has_answered: bool | None = None  # None until it has been asked
        self._translate = sources.make_id_translator(system, during_load=True)
        self._names: dict[str, str] = {}  # request → its id in the witness, by `known_as`
        self._confirmed = set[str]()  # the ids in the witness whose work has ended
        self._effects_by_request = Counter[str]()
        self._on_last_line: str | None = None  # the request that has ended only if an unfinished line stays as it is
        self._source = self._make_source(system)
        if isinstance(self._source, FileWitness):
            self.tally: Tally = FileTally(self._source, witness.times, now)
        else:
            self.tally = Tally(self._source, witness.times)

        request = system.tables.request
        self._has_other_ids = request.known_as is not None
        are_ids_ours = request.id is None and not self._has_other_ids
        self._should_ask_ahead = witness.kind == "url" and not (are_ids_ours or self._has_other_ids)
        self._confirmed_ahead: dict[str, int] = {}  # canonical id → when it was confirmed without being asked for
        if are_ids_ours or witness.kind == "url" or sources.reads_states(witness):
            self.tally.skip_earlier()

    def count_pending(self) -> int:
        """Count the requests that are worth waiting for. A witness that never answered has a wrong address."""
        is_working = self._has_answered is not False and self.thread.is_alive()
        return len(self.arrivals) + len(self.sightings.pending) if is_working else 0

    def take_arrivals(self) -> None:
        while self.arrivals:
            self.sightings.add_request(*self.arrivals[0])
            self.arrivals.popleft()  # only now, so that `count_pending` never misses it

    def count_new_effects(
        self, read_effects: WitnessReader, ids: Collection[str], intended: Mapping[str, int]
    ) -> Effects:
        """Return the effects of this run, after its load. `intended` has the time of each request."""
        if self.refusal:
            raise self.refusal
        names = dict(self._names) if self._has_other_ids else {request: request for request in intended}
        times = {canonical(name): intended[request] for request, name in names.items()}
        if any(time > self._confirmed_ahead.get(key, time) for key, time in times.items()):
            return Effects(doubt=_("confirmó ids antes de que se pidieran, y no se sabe qué es nuevo"), counts=False)

        def read_unconfirmed(ids: Collection[str]) -> Mapping[str, int]:
            """Spare a URL the questions that it has answered."""
            effects = read_effects([name for name in ids if name not in self._confirmed])
            assert isinstance(effects, Effects)  # noqa: S101 narrows the type
            effects.update(dict.fromkeys(self._confirmed.intersection(ids), self.witness.times))
            return effects

        effects = self.tally.count(read_unconfirmed if self.witness.kind == "url" else read_effects, ids, times)
        if not self.stopping.is_set():  # journals say when the work is over, so nobody has waited for this witness
            return effects
        if self.sightings.may_be_buffered and self.witness.kind in _TEXT_KINDS:
            effects.doubt = effects.doubt or _("lo que falta puede haberse quedado en un búfer")
        if self.sightings.is_catching_up:
            effects.doubt = effects.doubt or _("seguía creciendo al acabar la espera; aumente --settle")
        return effects

    def _make_source(self, system: System) -> EffectSource:
        if sources.reads_states(self.witness):
            return _StoredResults(system, self.witness)
        if self.witness.kind == "url":
            return _UrlDuringLoad(system, self.witness, lambda: self.is_load_over)
        source = sources.make_effects_reader(self.witness, system.folder)
        assert isinstance(source, EffectSource)  # noqa: S101 narrows the type
        return source

    def _poll(self) -> None:
        pause = 0.0
        slack = 1.0
        while not self.stopping.wait(pause):
            cpu_before = time.thread_time()
            start = self._now()
            try:
                self._read_witness()
            except SlowPattern as exc:
                self.refusal = exc
                return
            except SuiteError, OSError:  # a failed reading shows nothing, and only widens the bounds
                self._has_answered = bool(self._has_answered)
            finally:
                is_first = not self.is_ready.is_set()
                self.is_ready.set()
            rest = 0.0 if self.witness.kind == "url" else min(_LONGEST_REST, (self._now() - start) / 1e6)
            pause = _PAUSE if is_first else max(_PAUSE, rest, _CPU_PAUSE * (time.thread_time() - cpu_before))
            # A file costs the system nothing, and may be rotated. A URL has its own pace.
            if self.sightings.intended and self.witness.kind not in ("file", "url"):
                slack = min(_SLOWDOWN * slack, self._limit / _TIGHT_LIMIT)
                pause = max(pause, min(slack * pause, self._limit / _LEAST_READINGS))

    def _read_witness(self) -> None:
        if not self.tally.knows_earlier:  # if this fails before the load, the first reading that succeeds stands for it
            self.tally.read_earlier()
            self._has_answered = True
            return
        self.take_arrivals()
        if self._should_ask_ahead and self.sightings.intended:
            self._should_ask_ahead = False
            self._ask_ahead(next(reversed(self.sightings.intended)))
        start = self._now()
        requests = [] if self._is_passive else self.sightings.choose_requests(start, is_load_over=self.is_load_over)
        if requests or self._on_last_line:
            has_ended = self._check_requests(requests)
            self.sightings.add_reading(start, self._now(), has_ended)
            self._has_answered = True
        elif self.witness.kind == "file":  # it may be rotated before the end
            self.tally.poll(())

    def _ask_ahead(self, request: str) -> None:
        """Ask a URL, which cannot list its earlier effects, about serial numbers that the run has yet to get."""
        if match := _SERIAL_NUMBER.fullmatch(request):
            numbers = (str(int(match["number"]) + step).zfill(len(match["number"])) for step in _STEPS_AHEAD)
            effects = self._source([match["prefix"] + number for number in numbers])
            self._confirmed_ahead = {name: self._now() for name, times in effects.items() if times}

    def _check_requests(self, requests: Sequence[str]) -> dict[str, bool]:
        """Return whether each request's work has ended, leaving out those without a clear answer."""
        self._names |= self._translate(set(requests) - self._names.keys())
        names = {request: self._names[request] for request in requests if request in self._names}
        # It takes all the ids to tell which column of a list has them.
        asked = self._names if self.witness.kind in _TEXT_KINDS else names
        effects = self.tally.poll(list(asked.values()))
        self._confirmed_ahead = dict.fromkeys(self.tally.unasked, self._now()) | self._confirmed_ahead
        has_ended = dict.fromkeys(requests, False)
        if self._on_last_line and effects.unfinished != (key := canonical(self._names[self._on_last_line])):
            if effects[key] < self.witness.times:
                self.sightings.retract_end(self._on_last_line)
            self._on_last_line = None
        for request, name in names.items():
            key = canonical(name)
            self._note_effects(request, effects[key])
            if name in effects.unanswered:
                del has_ended[request]
            elif effects[key] >= self.witness.times:
                has_ended[request] = True
                self._confirmed.add(name)
                if key == effects.unfinished and effects[key] == self.witness.times:
                    self._on_last_line = request
        return has_ended

    def _note_effects(self, request: str, times: int) -> None:
        """Count each effect, so that requests with three show progress while they all get their first."""
        if (new := min(times, self.witness.times) - self._effects_by_request[request]) > 0:
            self._effects_by_request[request] += new
            self.effects_seen += new


class WitnessWatch:
    """Tell a load's work from earlier work, and time it. Result backends time it only if no witness lists effects."""

    def __init__(self, system: System, limits: WorkLimits, now: Callable[[], int]) -> None:
        """`now` is the load's clock."""
        witnesses = system.tables.witness
        of_effects = [witness for witness in witnesses if not sources.reads_states(witness)]
        self._pollers = [WitnessPoller(system, witness, limits, now) for witness in of_effects or witnesses[:1]]
        self._intended: dict[str, int] = {}
        self._now = now

    def start(self) -> None:
        """Start reading, and return when it is known what the witnesses held before the load. Raises SlowPattern."""
        started = time.monotonic()
        for poller in self._pollers:
            poller.thread.start()
        for poller in self._pollers:
            if not poller.is_ready.wait(_QUIET_WAIT):
                echo(_("Leyendo lo que ya tenía el testigo «{name}»…", name=poller.witness.title), err=True)
            while not poller.is_ready.wait(_PAUSE):  # on Windows, Ctrl-C does not interrupt a wait
                if time.monotonic() > started + _EARLIER_TIMEOUT:
                    poller.tally.doubt_earlier(_("El testigo no contestó en {n} s.", n=round(TIMEOUT)))
                    break
            if poller.refusal:
                raise poller.refusal

    def add_record(self, record: Record) -> None:
        """Follow a request, if it was accepted. Any thread may call this."""
        if record.id and record.outcome is RequestOutcome.ACCEPTED:
            self._intended.setdefault(record.id, record.intended)
            for poller in self._pollers:
                poller.arrivals.append((record.id, record.intended))

    def wait_for_work(
        self, timer: SettleTimer, show_pending: Callable[[int], None], is_stopped: Callable[[], bool]
    ) -> None:
        """After the load, read on until no work is pending, the timer is over, or `is_stopped`."""
        for poller in self._pollers:
            poller.is_load_over = True
        while not (timer.is_over or is_stopped()):
            pending = max(poller.count_pending() for poller in self._pollers)
            if not pending:
                break
            timer.note(Gain.EFFECTS, sum(poller.effects_seen for poller in self._pollers))
            show_pending(pending)
            time.sleep(_PAUSE)
        self._stop()

    def _stop(self) -> None:
        running = [poller for poller in self._pollers if not poller.stopping.is_set()]
        for poller in running:
            poller.stopping.set()
        for poller in running:
            poller.thread.join(_PATIENCE)
            poller.take_arrivals()

    def cut_short(self) -> None:
        """Take no missing effect for a loss, since the wait for it was interrupted."""
        for poller in self._pollers:
            poller.tally.doubt = poller.tally.doubt or _("la espera se interrumpió")

    def close(self) -> None:
        for poller in self._pollers:
            poller.stopping.set()
            poller.tally.close()

    def count_new_effects(self, witness: Witness, read_effects: WitnessReader) -> WitnessReader:
        """Return the reader of a witness of effects for the final account."""
        poller = next(poller for poller in self._pollers if poller.witness is witness)
        return lambda ids: poller.count_new_effects(read_effects, ids, self._intended)

    def bound_ends(self, done: Collection[str]) -> dict[str, EndBounds]:
        """Return the bounds of the requests that the account found done. The last witness to show one ends it."""
        self._stop()
        now = self._now()
        ends = {}
        for request in done:
            bounds = [poller.sightings.bound_end(request, now) for poller in self._pollers]
            ends[request] = EndBounds(max(end.earliest for end in bounds), max(end.latest for end in bounds))
        return ends

    def find_silent_witness(self, lost: Collection[str]) -> SilentWitness | None:
        """Return a witness that stopped growing before any of these requests was made, as one that was rotated does."""
        self._stop()
        for poller in self._pollers:
            is_lacking = all(request in poller.sightings.pending for request in lost)
            if is_lacking and (last_entry := poller.sightings.find_silence(lost)):
                return {"name": poller.witness.title, "last_entry": last_entry}
        return None

    def describe_timing(self) -> RunPlan:
        """Return the fields of `run.json`."""
        fields: RunPlan = {"timed_by_witness": True}
        if buffered := [poller.witness.title for poller in self._pollers if poller.sightings.may_be_buffered]:
            fields["buffered_witnesses"] = buffered
        return fields
