"""Redis storage for the targets' states, their closed incidents and the answers that await the watcher."""

import re
import threading
import uuid
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import orjson
import redis

from comun import store
from comun.checks import Check
from comun.ids import DEFAULT_KEY, requested_at
from comun.store import RUN, Command, entries
from comun.store.script import Script
from comun.store.target_calls import build_forget_command
from observatorio.counters import named_layout
from observatorio.counters.commands import decode_check, make_chunk_key, push_items
from observatorio.counters.named import make_key_prefix, make_total_field
from observatorio.counters.time_buckets import cover_range, list_chunks
from observatorio.watch.incidents import Incident
from observatorio.watch.targets.codec import decode_incident, decode_state, encode_state
from observatorio.watch.targets.events import rebuild_incidents
from observatorio.watch.targets.journal import Journal, decode_receptor
from observatorio.watch.targets.state import TargetState

MAX_INCIDENTS = 1_000  # closed incidents of all targets together, and of the call center
MAX_INCIDENTS_PER_TARGET = 50  # closed incidents of each named target, however many the others have
ANSWERS_PER_POLL = 5_000

# Compare-and-set. Arguments: the revision key, its expected and new values, the commands. Returns whether they ran.
_COMMIT = f"""{RUN}
local revision = redis.call('GET', ARGV[1]) or ''
if not string.find(revision, '^%x+$') then revision = '' end
if revision ~= ARGV[2] then return 0 end
redis.call('SET', ARGV[1], ARGV[3])
run(ARGV[4])
return 1
"""


class States(NamedTuple):
    """The states of all targets at one revision."""

    revision: str
    by_key: Mapping[str, TargetState]
    migrated: Sequence[Incident] = ()  # closed incidents rebuilt from an earlier release's events, not yet stored

    def of(self, key: str) -> TargetState:
        return self.by_key.get(key, _UNSEEN)


_UNSEEN = TargetState()


class TargetStore:
    """Reads and writes the targets' states. Thread-safe; every method raises StoreUnavailable."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._commit = Script(client, _COMMIT)
        self._lock = threading.Lock()
        self._revision: str | None = None  # of `_named`
        self._named: dict[str, TargetState] = {}
        self._texts: dict[str, str] = {}  # key → the stored text of its entry in `_named`

    def states(self) -> States:
        """Read all states. Only those that changed since the last call are decoded."""
        with self._lock:
            pipe = self._client.pipeline(transaction=False)
            pipe.get(store.TARGET_REVISION)  # first: a write after it fails `commit`, and refreshes the next read
            pipe.get(store.RECEPTOR)
            stored, receptor = entries.fetch_replies(pipe)
            revision = stored if re.fullmatch(r"[0-9a-fA-F]+", stored or "") else ""
            if revision != self._revision:
                self._reload()
                self._revision = revision
            by_key = dict(self._named)
        by_key[DEFAULT_KEY], migrated = self._migrate(decode_receptor(receptor))
        return States(revision, by_key, migrated)

    def _reload(self) -> None:
        stored: dict[str, str] = entries.fetch_reply(self._client, "HGETALL", store.TARGET_STATES) or {}
        named = {key: state for key, state in self._named.items() if stored.get(key) == self._texts[key]}
        changed = ((key, text) for key, text in stored.items() if key not in named)
        named.update(
            entries.decode_entries(store.TARGET_STATES, changed, lambda entry: (entry[0], decode_state(entry[1])))
        )
        self._named = named
        self._texts = stored

    def _migrate(self, receptor: TargetState) -> tuple[TargetState, list[Incident]]:
        """Give a state that an earlier release stored, which has no `checked`, the incidents of its flip events."""
        if receptor.checked or receptor.status is None:
            return receptor, []
        down = (receptor.status, receptor.since / 1e6) if receptor.label == "down" else None
        rebuilt = rebuild_incidents(Journal(self._client).events(), down)
        latest = rebuilt[-1] if rebuilt else None
        checked = max(receptor.since, requested_at(receptor.last) if receptor.last else 0)
        receptor = replace(receptor, checked=checked, incident=latest, incidents=len(rebuilt))
        return receptor, [incident for incident in rebuilt if not incident.is_open]

    def answers(self) -> tuple[list[Check], int]:
        """Read the oldest waiting answers. Also return the number of entries, unreadable ones included."""
        stored = entries.fetch_reply(self._client, "LRANGE", store.TARGET_ANSWERS, 0, ANSWERS_PER_POLL - 1) or []
        return entries.decode_entries(store.TARGET_ANSWERS, stored, decode_check), len(stored)

    def closed(self, key: str | None = None, limit: int = MAX_INCIDENTS) -> list[Incident]:
        """Read the closed incidents of one target's list, or of the shared one, latest recovery first."""
        name = store.INCIDENTS if key is None else _incidents_key(key)
        stored = entries.fetch_reply(self._client, "LRANGE", name, 0, limit - 1)
        return entries.decode_entries(store.INCIDENTS, stored or (), decode_incident)

    def commit(
        self,
        revision: str,
        states: Mapping[str, TargetState],
        closed: Iterable[tuple[str, Incident]] = (),
        *,
        answers: int = 0,
        besides: Iterable[Command] = (),
    ) -> bool:
        """Atomically store states and closed incidents, by target key, and remove the first `answers` waiting answers.

        Nothing is written, and False is returned, if anything was committed since `revision` was read. A repeated call
        or a second leader therefore never opens an incident or queues an alert twice.
        """
        texts = {key: encode_state(state) for key, state in states.items()}
        commands: list[Command] = [
            ("SET", store.RECEPTOR, text) if key == DEFAULT_KEY else ("HSET", store.TARGET_STATES, key, text)
            for key, text in texts.items()
        ]
        commands += _incident_commands(closed)
        if answers:
            commands.append(("LTRIM", store.TARGET_ANSWERS, answers, -1))
        new_revision = uuid.uuid4().hex
        with store.translate_errors():
            if not self._commit(store.TARGET_REVISION, revision, new_revision, orjson.dumps([*commands, *besides])):
                return False
        with self._lock:
            if self._revision == revision:  # saves the watcher from reading back its own writes
                self._named |= {key: state for key, state in states.items() if key != DEFAULT_KEY}
                self._texts |= texts
                self._revision = new_revision
        return True

    def forget(self, revision: str, keys: Iterable[str], now: float) -> None:
        """Delete everything that is stored about these named targets."""
        day = named_layout.DAY
        days = list_chunks(cover_range(max(0, int(now) - day.kept), int(now) + 1, int(now), [day]))
        commands: list[Command] = []
        for key in keys:
            commands += (
                ("HDEL", store.TARGET_STATES, key),
                ("HDEL", store.TARGET_TOTALS, *(make_total_field(key, counter) for counter in named_layout.COLUMNS)),
                build_forget_command(key),
                (
                    "DEL",
                    _incidents_key(key),
                    *(make_chunk_key(make_key_prefix(key), chunk) for chunk in days),
                ),  # the rest expires
            )
        self.commit(revision, {}, besides=commands)
        with self._lock:
            self._revision = None


def _incidents_key(key: str) -> str:
    return f"{make_key_prefix(key)}incidents"


def _incident_commands(closed: Iterable[tuple[str, Incident]]) -> Iterable[Command]:
    shared = []
    by_key = defaultdict(list)
    for key, incident in closed:
        shared.append(text := encode_state(incident))
        by_key[key].append(text)
    yield from push_items(store.INCIDENTS, shared, MAX_INCIDENTS)
    for key, texts in by_key.items():
        yield from push_items(
            _incidents_key(key), texts, MAX_INCIDENTS if key == DEFAULT_KEY else MAX_INCIDENTS_PER_TARGET
        )
