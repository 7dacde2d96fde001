"""Worker heartbeats: each process writes its identity and progress once a second, for the supervisor and panel."""

import atexit
import json
import os
import socket
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

import redis

from comun import store
from comun.config.targets import get_loaded_version
from comun.errors import StoreUnavailable
from comun.ids import parse_id
from comun.store import entries, pauses, timeline
from comun.store.listening import Listener
from comun.store.retry import Loop, list_failing_loops

PERIOD = 1.0  # seconds between two beats
MAX_SILENCE = 5.0  # seconds after which a silent worker counts as gone
MISSED = 2.5  # seconds of silence that count as a missed beat
GIVEN_UP_TTL = 10  # seconds until the given-up list expires, in case the supervisor is killed
RETENTION = 3_600.0  # seconds after which a silent worker's entry is removed


class _HeartbeatLoop(Loop):
    """A loop that starts and stops a second one, which ticks the pause detector."""

    def __init__(
        self, role: str, beat: Callable[[], None], pause: Callable[[], float], detector: pauses.PauseDetector
    ) -> None:
        super().__init__(f"heartbeat-{role}", beat, pause)
        self._ticker = Loop(f"pauses-{role}", detector.tick, lambda: pauses.TICK)

    def start(self) -> Loop:
        self._ticker.start()
        return super().start()

    def stop(self) -> None:
        self._ticker.stop()
        super().stop()


def make_loop(
    client: redis.Redis,
    role: str,
    done: Callable[[], int],
    *,
    port: Callable[[], int | None] = lambda: None,
    in_hand: Callable[[], Sequence[str]] = tuple,
    after: Callable[[], object] = bool,
    queues: Callable[[], Mapping[str, bool] | None] = lambda: None,
    fields: Mapping[str, object] | None = None,
) -> Loop:
    """Return a heartbeat loop, not yet started.

    `done` returns the process's progress counter, `port` its listening port or None, and `in_hand` the ids of the slow
    checks that it has not acknowledged. Each beat also reports failing loops, counts of refused commands and
    the version of the process's targets. `after` runs after each beat. `queues` returns the suite's queues that the
    process consumes, and whether it has the tasks of each. `fields` are added to each beat.

    A graceful exit removes the heartbeat, so that the next process does not count as a restart. A process that was
    paused records that on the timeline, before its next beat.
    """
    started_at = dict[int, float]()
    detector = pauses.PauseDetector()
    steady_since: float | None = None  # the first beat since the last one that failed

    def key(pid: int) -> str:
        return f"{role}@{socket.gethostname()}:{pid}"  # a laptop's host name can change with its network

    def send_beat() -> None:
        nonlocal steady_since
        now = time.time()
        was_steady_since = steady_since or now
        steady_since = None
        detector.record(client, role)
        host = socket.gethostname()
        pid = os.getpid()  # read each time, in case of a fork
        if pid not in started_at:
            atexit.register(take_back, pid)
        beat: dict[str, Any] = {
            "role": role,
            "pid": pid,
            "host": host,
            "started": started_at.setdefault(pid, now),
            "beat": now,
            "steady_since": was_steady_since,
            "targets": get_loaded_version(),
            "queues": queues(),
            **(fields or {}),
        }
        beat.update(
            done=done(), port=port(), failing=list_failing_loops(), refused=dict(store.refusals), in_hand=in_hand()
        )
        entries.repair_keys(client)
        with store.translate_errors():
            client.hset(store.WORKERS, key(pid), json.dumps(beat))
        after()
        steady_since = was_steady_since

    def take_back(pid: int) -> None:
        loop.stop()
        if pid == os.getpid():  # forked children inherit this exit handler
            with suppress(StoreUnavailable), store.translate_errors():
                client.hdel(store.WORKERS, key(pid))
                detector.record(client, role)

    loop = _HeartbeatLoop(role, send_beat, lambda: PERIOD if started_at else 0.0, detector)
    return loop


def record_silence(client: redis.Redis, role: str, last_beat: float, end: float) -> None:
    """Record a pause if a process missed a beat between two times (epoch seconds). Raises StoreUnavailable."""
    if end - last_beat > MISSED:
        paused_at = estimate_stop(last_beat)
        timeline.record_fault(client, paused_at, role=role, lasted=end - paused_at)


def estimate_stop(last_beat: float) -> float:
    """Return when a silent process stopped, which was at any time before its next beat was due."""
    return last_beat + PERIOD / 2


def make_server_callback(
    client: redis.Redis, role: str, *on_start: Callable[[], object], fields: Mapping[str, str] | None = None
) -> Callable[[object], object]:
    """Return a callback that a web server calls with the port of each request. The first call starts the heartbeat.

    By then the server has forked, and only a request reveals its port. That call also runs `on_start`.
    """
    port = None
    begun = False
    loop = make_loop(client, role, lambda: 0, port=lambda: port, after=Listener(client).note, fields=fields)

    def beat(asked: object) -> None:
        nonlocal port, begun
        if not begun:
            port = _parse_port(asked)
            begun = True
            loop.start()
            for action in on_start:
                action()

    return beat


def read_live_beats(client: redis.Redis, now: float) -> list[dict[str, Any]]:
    """Return the last beat of every running worker, and remove entries older than FORGOTTEN.

    Each has `role`, `host`, `pid`, `started` and `beat` (epoch seconds), `done` (the progress counter), `port` (or
    None), `failing` (loop name → error class), `refused` (error code → count) and `in_hand` (check ids). Raises
    StoreUnavailable.
    """
    beats = read_beats(client)
    if old := [name for name, beat in beats.items() if now - beat["beat"] > RETENTION]:
        with store.translate_errors():
            client.hdel(store.WORKERS, *old)
    return [beat for beat in beats.values() if is_running(beat, now)]


def is_running(beat: Mapping[str, Any], now: float) -> bool:
    """Return whether a worker has a fresh beat and no recorded exit."""
    return bool(beat.get("ended") is None and now - beat["beat"] <= MAX_SILENCE)


def filter_running(beats: Iterable[Mapping[str, Any]], now: float) -> list[Mapping[str, Any]]:
    """Return the running workers' beats.

    A worker that missed a beat counts as replaced if another with its role and host started after its last beat.
    """
    fresh = [beat for beat in beats if is_running(beat, now)]
    return [
        old
        for old in fresh
        if now - old["beat"] <= MISSED
        or not any(
            (new["role"], new["host"]) == (old["role"], old["host"]) and new["started"] > old["beat"] for new in fresh
        )
    ]


class ChecksInProgress:
    """Track the checks that live workers are processing.

    Liveness is timed by this process's clock, because another host's may be wrong. A check still counts for `settling`
    seconds after its worker last reported it, while the answer is in transit.
    """

    def __init__(self, client: redis.Redis, settling: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._client = client
        self._settling = settling
        self._clock = clock
        self._heard: dict[str, tuple[float, float]] = {}  # worker → (last beat, local time first seen)
        self._worked_on: dict[str, tuple[str, float]] = {}  # check id → (worker, local time last seen)

    def ids(self) -> set[str]:
        """Return the ids of the checks that live workers are processing. Raises StoreUnavailable."""
        now = self._clock()
        beats = read_beats(self._client)
        before = self._heard
        self._heard = {
            name: before[name] if before.get(name, (None,))[0] == beat["beat"] else (beat["beat"], now)
            for name, beat in beats.items()
        }
        live = {
            name for name, beat in beats.items() if now - self._heard[name][1] <= MAX_SILENCE and beat["ended"] is None
        }
        self._worked_on |= {check_id: (name, now) for name in live for check_id in beats[name]["in_hand"]}
        self._worked_on = {
            check_id: (name, seen)
            for check_id, (name, seen) in self._worked_on.items()
            if name in live and now - seen <= self._settling
        }
        return set(self._worked_on)


def read_beats(client: redis.Redis) -> dict[str, dict[str, Any]]:
    """Return the last beat of every worker by its name, fresh or not. Raises StoreUnavailable."""
    return decode(entries.fetch_reply(client, "HGETALL", store.WORKERS))


def decode(found: Mapping[str, str] | None) -> dict[str, dict[str, Any]]:
    """Decode the hash of the workers' beats."""
    return dict(entries.decode_entries(store.WORKERS, (found or {}).items(), _decode_beat))


def _decode_beat(entry: tuple[str, str]) -> tuple[str, dict[str, Any]]:
    name, text = entry
    beat = json.loads(text)
    for time_ in ("started", "beat"):
        entries.parse_time(beat[time_])
    entries.parse_time(beat.get("steady_since", 0))
    for word in ("role", "host"):
        beat[word] = entries.parse_text(beat[word])
    for word in ("var_dir", "folder_token", "disk_failure"):  # only an API has them
        beat[word] = entries.parse_text(beat.get(word, ""))
    beat["port"] = _parse_port(beat.get("port"))
    beat["targets"] = None if beat.get("targets") is None else entries.parse_text(beat["targets"])
    failing = beat.setdefault("failing", {})
    if type(beat["pid"]) is not int or not 0 < beat["pid"] < 2**31 or not isinstance(failing, dict):
        raise ValueError("not a heartbeat")
    if beat.setdefault("ended", None) is not None:
        entries.parse_time(beat["ended"])
        beat["how"] = entries.parse_text(beat["how"])
    refused = beat.setdefault("refused", {})
    if not all(type(count) is int and 0 <= count < 2**63 for count in (beat["done"], *refused.values())):
        raise ValueError("not a heartbeat")
    beat["refused"] = {entries.parse_text(code): count for code, count in refused.items()}
    beat["in_hand"] = [parse_id(check_id) for check_id in beat.get("in_hand", ())]
    beat["failing"] = {entries.parse_text(loop): entries.parse_text(error) for loop, error in failing.items()}
    beat["user_queues"] = [entries.parse_text(queue) for queue in beat.get("user_queues", ())]
    if not isinstance(beat.get("queues"), dict | None):
        raise ValueError("not a heartbeat")
    return name, beat


def record_exit(
    client: redis.Redis, role: str, pid: int, *, at: float, how: str | None, silent: Iterable[str] = ()
) -> None:
    """Record that a process on this host exited at `at` (epoch seconds), and remove the `silent` entries.

    `how` describes the exit for display. It is None for a requested shutdown, which leaves no record. Raises
    StoreUnavailable.
    """
    host = socket.gethostname()
    name = f"{role}@{host}:{pid}"
    with store.translate_errors():
        pipe = client.pipeline()
        pipe.hdel(store.WORKERS, name, *silent)
        if how is not None:
            beat = {"role": role, "pid": pid, "host": host, "started": at, "beat": at, "done": 0}
            pipe.hset(store.WORKERS, name, json.dumps({**beat, "ended": at, "how": how}))
        pipe.execute()


def _parse_port(value: object) -> int | None:
    """Parse an untrusted port number; None if it is invalid."""
    text = str(value) if type(value) in (int, str) else ""
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 6 and 0 < int(text) < 65_536 else None


def record_given_up(client: redis.Redis, names: Sequence[str]) -> None:
    """Record, for GIVEN_UP_TTL seconds, the processes that the supervisor gave up on. Raises StoreUnavailable."""
    with store.translate_errors():
        if names:
            client.set(store.GIVEN_UP, ",".join(names), ex=GIVEN_UP_TTL)
        else:
            client.delete(store.GIVEN_UP)


def read_given_up(client: redis.Redis) -> list[str]:
    """Return the processes that the supervisor gave up on. Raises StoreUnavailable."""
    with store.translate_errors():
        names = cast("str | None", client.get(store.GIVEN_UP))
    return names.split(",") if names else []
