"""Write the start and end records of each operation, and pause before it when the suite asks for that.

No error of the agent reaches the application. It is recorded as an unseen effect, since an effect may be missing.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import _socket
import os
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from celery_accounting import faults, pause
from celery_accounting.effects import loaded_files
from celery_accounting.effects.digests import Digests
from celery_accounting.effects.grace import GRACE
from celery_accounting.effects.injection import (
    APPEND_FLAGS,
    ActiveFault,
    Injection,
    find_injection,
    has_met_fault,
    marked_request,
    read_fault,
)
from celery_accounting.effects.origin import Origin, find_origin
from celery_accounting.effects.queries import has_queried
from celery_accounting.effects.record import RUN_BOUNDARY, SUFFIX, Action, Effect, EffectKind, Operation, compose
from celery_accounting.effects.runs import OUTSIDE_TASKS, RUNS, Run, current_run
from celery_accounting.effects.trail import Trail
from celery_accounting.process_name import PROCESS_NAME
from celery_accounting.settings import read_folder

MAX_SIZE = 8 * 1024 * 1024  # bytes after which a new file is started, outside a proof
AGENT = "celery_accounting"  # the target of an unseen effect that stands for what the agent itself missed
_SIZE_CHECK_INTERVAL = 64  # operations between two checks of the file's size
_MAX_CAUSES = 8  # exceptions of a chain that are examined
_SIGNALS = () if os.name == "nt" else range(1, 32)
_NO_DIGESTS = Digests(b"")
# These methods of a framework's cache implement locks and counters, so they count as real writes.
_COMPARED_CACHE_METHODS = ("add", "incr", "decr", "incr_version", "decr_version", "inc", "dec")

_Result = TypeVar("_Result")
Conclude = Callable[[Any, "BaseException | None"], Sequence[Effect]]

in_watched_call: ContextVar[bool] = ContextVar("in_watched_call", default=False)
"""Whether a watched call is in progress. The sockets and drivers that it uses are then not reported."""

current_injection: ContextVar[Injection | None] = ContextVar("current_injection", default=None)
"""The fault of the watched call in progress, for the layer below it that talks to the server."""


class Intent(NamedTuple):
    """An operation that is about to begin."""

    effect: Effect
    conclude: Conclude | None = None  # takes the call's result and exception; returns the effects that happened
    uncommitted: Effect | None = None  # see `Operation.uncommitted`


class Caller(NamedTuple):
    """The application's code that is causing an effect."""

    origin: Origin
    digests: Digests
    follows_query: bool = False  # see `Effect.follows_query`

    def make_effect(
        self,
        kind: EffectKind,
        target: str,
        action: Action,
        item: str = "",
        values: Mapping[str, Sequence[str]] | None = None,
    ) -> Effect:
        """Return an effect with this caller's stack. A plain write to a framework's cache becomes `CACHE`."""
        cache_method = self.origin.cache_method
        if cache_method and cache_method not in _COMPARED_CACHE_METHODS and kind.is_seen:
            action = Action.CACHE
        return self.origin.locate(
            Effect(kind, target, (), action, item, values or {}, follows_query=self.follows_query)
        )


class OpenOperation:
    """An operation whose start record is written."""

    def __init__(self, number: int, run: Run, intent: Intent, injection: Injection | None) -> None:
        self.injection = injection  # the fault that its watcher has to inject
        self._number = number
        self._run = run
        self._intent = intent
        self._has_ended = False
        if injection:
            injection.end_operation = self.end

    def end(self, result: Any = None, error: BaseException | None = None) -> None:
        """Write the end record, which lists the effects that happened. Later calls do nothing."""
        if self._has_ended:
            return
        self._has_ended = True
        if self.injection:
            self.injection.close()
            result, error = self.injection.true_outcome or (result, error)
        effect, conclude, uncommitted = self._intent
        if effect.is_read:
            return
        effects = guard(conclude, result, error) if conclude else [effect]
        if effects is None:  # `conclude` failed
            effects = mark_unsure([effect])
        self._run.additions += sum(effect.action in (Action.ADD, Action.UNSURE) for effect in effects)
        self._run.expiring_keys += [
            effect.describe_expiry(time.time(), self._run.task) for effect in effects if effect.key and self._run.task
        ]
        guard(RECORDER.write, self._number, self._run, effects, uncommitted, has_ended=True)


class _BlindSpot(NamedTuple):
    """Something whose uses the agent cannot see, such as a child process or a C driver's connection."""

    effect: Effect
    is_open: Callable[[], bool]


class _OpenFile(NamedTuple):
    path: str = ""
    descriptor: int = -1
    identity: tuple[int, int] = (0, 0)  # inode and device


class _Paths(NamedTuple):
    folder: Path
    effects: str
    sources: str
    lease: str
    pause_request: str
    fault_request: str


class Recorder:
    """This process's writer of `<host>.effects.jsonl`. Threads and forked children share it without a lock."""

    def __init__(self) -> None:
        self.journal: Any = None
        self.is_enabled = True  # audit hooks cannot be removed, so a process that must record nothing clears this
        self.before_injection: Callable[[ActiveFault, Run], None] = lambda _active, _run: None
        self._numbers = count(1)
        self._pauses = pause.Pauses(self)
        self._file = _OpenFile()
        self._paths: dict[object, _Paths] = {}
        self._cached_digests: tuple[object, Digests] = (None, _NO_DIGESTS)  # with their lease's version
        self._blind_spots: dict[object, _BlindSpot] = {}

    @property
    def folder(self) -> Path:
        return self._get_paths().folder

    @property
    def process(self) -> str:
        return str(self.journal.process) if self.journal else PROCESS_NAME.get()

    def find_caller(self, store: Hashable = None) -> Caller | None:
        """Return the calling code, or None if its calls do not count as effects, as with logging.

        `store` is the database or the Redis server that it is calling.
        """
        if not self.is_enabled:
            return None
        origin = locate_call()
        if origin.is_private or origin.is_background:
            return None
        return Caller(origin, self.read_digests(), has_queried(store))

    def read_digests(self) -> Digests:
        """Return the digests of the proof in progress. The lease is read again only if it changed."""
        lease = self._stat_lease()
        if not lease:
            return _NO_DIGESTS
        version = (lease.st_ino, lease.st_mtime_ns, lease.st_size)
        cached_version, digests = self._cached_digests
        if version == cached_version:
            return digests
        try:
            digests = Digests(Path(self._get_paths().lease).read_bytes())
        except OSError:
            return _NO_DIGESTS
        self._cached_digests = (version, digests)
        return digests

    def is_in_proof(self) -> bool:
        return bool(self.read_digests())

    def read_fault(self) -> ActiveFault | None:
        """Return the fault that the suite is requesting."""
        paths = self._get_paths()
        return read_fault(paths.folder) if os.access(paths.fault_request, os.F_OK) else None

    def begin(self, intent: Intent | None) -> OpenOperation | None:
        """Pause if the suite asks for that, and write an operation's start record."""
        if not intent:
            return None
        run = guard(self._choose_run, intent.effect)
        if not run:
            return None
        if intent.uncommitted and has_met_fault(run):  # a later diagnosis would take a handler's write for a usual one
            intent = intent._replace(uncommitted=None)
        self._pause_before(intent.effect, run)
        number = next(self._numbers)
        if not intent.effect.is_read:
            run.last_effect = intent.effect
        guard(self.write, number, run, [intent.effect], intent.uncommitted, has_ended=False)
        return OpenOperation(number, run, intent, guard(self._find_injection, intent.effect, run, number))

    def pause_before_statement(self, effect: Effect) -> None:
        """Pause before an SQL write, if the suite asks for that. Its operation may begin only at the commit."""
        self._pause_before(effect, current_run.get() or OUTSIDE_TASKS, is_statement=True)

    def record(self, intent: Intent | None) -> None:
        """Write both records of an operation whose end cannot be seen."""
        if operation := self.begin(intent):
            operation.end()

    def note(self, effect: Effect, run: Run) -> None:
        """Add an effect to a run although no call caused it, for example because a child process is alive."""
        calling_run = current_run.get() or OUTSIDE_TASKS
        if run is calling_run:
            self._pause_before(effect, run)
        number = next(self._numbers)
        self.write(number, run, [effect], has_ended=False)
        self.write(number, run, [effect], has_ended=True)

    def note_boundary(self, run: Run, effects: Sequence[Effect] = (), *, has_ended: bool) -> None:
        """Record the start or the end of a run. The journal has its end before the application's receivers have run."""
        if self.is_in_proof():
            self.write(RUN_BOUNDARY, run, effects, has_ended=has_ended)

    def add_blind_spot(self, key: object, effect: Effect, is_open: Callable[[], bool] = lambda: True) -> None:
        """Record an unseen effect in the running tasks, and in every later run while `is_open()` holds."""
        self._drop_closed_blind_spots()
        self._blind_spots[key] = _BlindSpot(effect._replace(stack=effect.stack[:1], own_line=""), is_open)
        for run in list(RUNS.running):
            is_recorded_by_caller = run is current_run.get() and not locate_call().is_background
            if not is_recorded_by_caller:
                self.note(effect, run)

    def note_blind_spots(self, run: Run) -> None:
        """Add an unseen effect to a run for each blind spot that is still open, once per site."""
        self._drop_closed_blind_spots()
        blind_spots = list(self._blind_spots.values())
        effect_by_site = {spot.effect.site: spot.effect for spot in blind_spots}
        for effect in effect_by_site.values():
            self.note(effect, run)

    def write(
        self, number: int, run: Run, effects: Sequence[Effect], uncommitted: Effect | None = None, *, has_ended: bool
    ) -> None:
        """Append one record to the file."""
        if not self.is_enabled:
            return
        now = time.time_ns() // 1000
        tally = marked_request.get()
        run_id = tally.token if tally and not run.task else run.id
        operation = Operation(self.process, number, now, has_ended, effects, run.task, run.name, run_id, uncommitted)
        digests = self.read_digests()
        if digests or uncommitted:
            self._record_sources(operation, digests.lease)
        line = compose(operation, is_brief=not digests)
        path = self._get_paths().effects
        try:
            if not has_ended and number % _SIZE_CHECK_INTERVAL == 1:
                self._limit_size(path)
            written_bytes = os.write(self._open(path), line)
            if written_bytes < len(line):
                raise OSError("the disk is full")
        except OSError as exc:
            # A gap in the journal keeps the proof from trusting an incomplete recording.
            if self.journal and self._stat_lease():
                self.journal.miss(exc)

    def record_places(self, places: Sequence[str]) -> None:
        """Let the report quote some lines that have no effect."""
        loaded_files.record_places(self._get_paths().sources, places, self.read_digests().lease)

    def _record_sources(self, operation: Operation, lease: bytes) -> None:
        effects = filter(None, (*operation.effects, operation.uncommitted))
        places = {place for effect in effects for place in (*effect.stack, effect.own_line)}
        loaded_files.record_places(self._get_paths().sources, places, lease)

    def _open(self, path: str) -> int:
        """Return the file's descriptor. Reopen it if the suite removed it or the application closed it."""
        previous = self._file
        try:
            info = os.fstat(previous.descriptor)
        except OSError:
            is_ours = False
        else:
            is_ours = (info.st_ino, info.st_dev) == previous.identity
            is_removed = info.st_nlink == 0
            if is_ours and not is_removed and previous.path == path:
                return previous.descriptor

        descriptor = os.open(path, APPEND_FLAGS, 0o600)
        info = os.fstat(descriptor)
        if is_ours:  # keep the old number, which another thread may be about to write to
            os.dup2(descriptor, previous.descriptor, inheritable=False)
            os.close(descriptor)
            descriptor = previous.descriptor
        self._file = _OpenFile(path, descriptor, (info.st_ino, info.st_dev))
        return descriptor

    def _choose_run(self, effect: Effect) -> Run | None:
        """Return the run that causes an effect, or None. If several may, each gets an unseen effect instead."""
        runs = RUNS.find()
        if effect.is_read:
            return runs[0] if len(runs) == 1 else None
        if len(runs) != 1:
            for run in runs:
                self.note(make_unseen(EffectKind.DRIVER, "threading", effect.stack), run)
            return None
        run = runs[0]
        # A task records the blind spots when it starts, but the start of a web request is not seen.
        if run is OUTSIDE_TASKS and self._blind_spots and effect.kind.is_seen:
            self.note_blind_spots(run)
        return run

    def _drop_closed_blind_spots(self) -> None:
        for key, spot in list(self._blind_spots.items()):
            if not spot.is_open():
                self._blind_spots.pop(key, None)

    def _pause_before(self, effect: Effect, run: Run, *, is_statement: bool = False) -> None:
        """Pause if the suite asks for that. It has no `guard`, so that a time limit can end the pause."""
        try:
            is_requested = os.access(self._get_paths().pause_request, os.F_OK)
        except OSError:  # the working directory is gone
            return
        if is_requested:
            self._pauses.pause_before_effect(run.task, effect.site, is_statement=is_statement)

    def _find_injection(self, effect: Effect, run: Run, number: int) -> Injection | None:
        active = self.read_fault()
        if not active:
            return None
        injection = find_injection(active, run, effect.site, self.process, number)
        if injection:
            self.before_injection(active, run)
        return injection

    def _limit_size(self, path: str) -> None:
        """Remove the file if it is too large and no proof is reading it."""
        with suppress(FileNotFoundError):
            if os.stat(path).st_size > MAX_SIZE and not self._stat_lease():
                os.unlink(path)

    def _stat_lease(self) -> os.stat_result | None:
        """Return the status of the lease file, or None if no proof is renewing it."""
        try:
            lease = os.stat(self._get_paths().lease)
        except OSError:
            return None
        age = abs(time.time() - lease.st_mtime)
        return lease if age < pause.LEASE_SECONDS else None

    def _get_paths(self) -> _Paths:
        """Return the paths in the journal's folder.

        Until there is a journal, the folder is looked up every time: the application may still
        change its directory or load its `.env` file.
        """
        key = self.journal or os.path.abspath(read_folder())
        if key not in self._paths:
            folder = self.journal.folder if self.journal else Path(key)
            host = _socket.gethostname().replace(os.sep, "_")
            self._paths[key] = _Paths(
                folder=folder,
                effects=str(folder / f"{host}{SUFFIX}"),
                sources=str(folder / f"{host}{loaded_files.SUFFIX}"),
                lease=str(folder / pause.LEASE),
                pause_request=str(pause.get_path(folder, pause.EFFECT, "request")),
                fault_request=str(pause.get_path(folder, faults.FAULT, "request")),
            )
        return self._paths[key]


RECORDER = Recorder()


def locate_call() -> Origin:
    """Return the origin of the current call."""
    runs = RUNS.find()
    return find_origin(runs[0] if runs else OUTSIDE_TASKS)


def trace_call() -> Trail:
    """Return the trail of the current call, for the thread or the coroutine that will continue it."""
    origin = guard(locate_call)
    if not origin or origin.is_private:
        return Trail()
    return origin.trail


def make_unseen(kind: EffectKind, target: str, stack: tuple[str, ...] = ()) -> Effect:
    """Return an effect that says only that a driver, a connection or a process was used."""
    return Effect(kind, target, stack, Action.UNSURE)


def mark_unsure(effects: Sequence[Effect]) -> list[Effect]:
    """Return effects as `UNSURE`, since they may not have happened. Writes to a cache stay as they are."""
    marked_effects = []
    for effect in effects:
        action = Action.CACHE if effect.action is Action.CACHE else Action.UNSURE
        marked_effects.append(effect._replace(action=action))
    return marked_effects


def was_never_sent(error: BaseException | None) -> bool:
    """Return whether an error, or one of its causes, is a failure to connect."""
    for _depth in range(_MAX_CAUSES):
        if error is None:
            break
        if isinstance(error, ConnectionRefusedError) or type(error).__name__ in ("gaierror", "ConnectError"):
            return True
        error = error.__cause__ or error.__context__
    return False


def guard(function: Callable[..., _Result], /, *args: Any, **kwargs: Any) -> _Result | None:
    """Call the agent's own code. If it fails, record an unseen effect and return None."""
    grace_left = GRACE.suspend()
    try:
        return function(*args, **kwargs)
    except Exception as exc:
        if comes_from_signal(exc):
            raise
        with suppress(Exception):
            failure = make_unseen(EffectKind.DRIVER, f"{AGENT} ({type(exc).__name__})")
            for run in RUNS.find():
                RECORDER.note(failure, run)
        return None
    finally:
        GRACE.resume(grace_left)


def comes_from_signal(error: Exception) -> bool:
    """Return whether a signal handler raised an error, as for a soft time limit. The application must get it."""
    if type(error).__name__ == "SoftTimeLimitExceeded":
        return True
    handler_codes = [getattr(_signal.getsignal(number), "__code__", None) for number in _SIGNALS]
    traceback = error.__traceback__
    while traceback:
        if traceback.tb_frame.f_code in handler_codes:
            return True
        traceback = traceback.tb_next
    return False


def describe_unseen(kind: EffectKind, target: str, origin: Origin) -> Intent | None:
    """Return the intent of an unseen effect, or None if the call does not count as one."""
    if origin.is_private or origin.is_background:
        return None
    effect = origin.locate(make_unseen(kind, target))
    run = current_run.get()
    if kind is EffectKind.CONNECTION and run and run.last_effect == effect:
        return None  # consecutive sends from one source line to one peer are one operation
    return Intent(effect)
