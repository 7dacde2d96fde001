"""A cache of the panel's JSON state and its ETag.

The store is read at most every 0.4 s, however many tabs are open. Each snapshot is rendered once per language.
"""

import hashlib
import json
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

from comun.errors import StoreUnavailable
from comun.i18n.language import current
from comun.messages import DEADLINE
from observatorio.counters.time_buckets import Chunk
from observatorio.panel import responses
from observatorio.panel.panel_state import PanelPlan, build_state, plan_panel
from observatorio.panel.snapshot import Snapshot, make_empty_snapshot
from observatorio.panel.target_board import TargetBoard
from observatorio.panel.target_rows import Overview

CACHE_SECONDS = 0.4  # seconds for which a state is cached
RETRY_SECONDS = 2.0  # seconds before an unavailable broker is tried again

Read = Callable[[Sequence[Chunk], float], Snapshot]
Compose = Callable[[], Mapping[str, Any]]


class Panel:
    """Serves the panel's state. While the broker is unavailable, serves the last known state, marked as stale."""

    def __init__(
        self,
        read: Read,
        target: float,
        deadline: float = DEADLINE,
        list_supervised: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """`list_supervised` returns the names of the processes that `up` runs."""
        self._list_supervised = list_supervised
        self._read = read
        self._target = target
        self._deadline = deadline
        self._lock = threading.Lock()
        self._last_read: tuple[Snapshot, PanelPlan] | None = None
        self._overview: Overview | None = None
        self._read_at: float | None = None  # epoch seconds
        self._rendered: dict[str, tuple[bytes, str]] = {}  # by language
        self._compose: Compose = dict
        self._expires_at = 0.0

    def state(self, board: TargetBoard | None = None) -> tuple[bytes, str]:
        """Return the JSON and its ETag, which does not depend on the time of the poll. `board` supplies the targets."""
        with self._lock:
            if time.monotonic() >= self._expires_at:
                self._compose, fresh_for = self._refresh(time.time(), board)
                self._expires_at = time.monotonic() + fresh_for
                self._rendered.clear()
            language = current()
            if language not in self._rendered:
                state = self._compose()
                text = json.dumps(state, ensure_ascii=False, separators=(",", ":"))
                self._rendered[language] = text.encode(), compute_etag(state)
            return self._rendered[language]

    def _refresh(self, now: float, board: TargetBoard | None) -> tuple[Compose, float]:
        new_plan = plan_panel(now, self._deadline)
        try:
            self._last_read = (self._read(new_plan.chunks, now), new_plan)
            fresh_for = CACHE_SECONDS
            self._overview = board.overview(now) if board else None
            self._read_at = now
        except StoreUnavailable:
            fresh_for = RETRY_SECONDS
        snapshot, snapshot_plan = self._last_read or (make_empty_snapshot(new_plan.chunks), new_plan)
        broker: responses.Broker = {"ok": True} if fresh_for == CACHE_SECONDS else {"ok": False, "seen": self._read_at}
        return partial(
            build_state,
            snapshot,
            snapshot_plan,
            now=now,
            target=self._target,
            broker=broker,
            deadline=self._deadline,
            overview=self._overview,
            supervised=self._list_supervised(),
        ), fresh_for


def compute_etag(state: Mapping[str, Any]) -> str:
    """Return a hash of the state without its clock readings, so that all API processes compute the same ETag.

    The timeline is hashed by absolute second, so an idle system keeps its ETag while the timeline scrolls.
    """
    timeline = state["timeline"]
    nonzero = {
        name: [(timeline["start"] + offset, count) for offset, count in enumerate(timeline[name]) if count]
        for name in timeline
        if name not in ("start", "step")
    }
    stable = {**state, "now": None, "timeline": nonzero}
    return hashlib.blake2b(json.dumps(stable).encode(), digest_size=12).hexdigest()
