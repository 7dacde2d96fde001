"""Sources that list all their entries at each reading, such as a query or a command that ends."""

import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from comun.errors import SuiteError
from comun.i18n.language import _, get_text
from experimento.sources import Clock, Entry, Gap, Reading, Source, skip_earlier


class Listing(NamedTuple):
    """Everything that a source has at one moment."""

    entries: Sequence[str]
    unfinished: str = ""  # a last line without an ending
    is_tail: bool = False  # the last lines of a longer text
    is_full: bool = False  # so many that each new line pushes an old one out


class PolledSource:
    """The entries that each listing has and the previous one lacked. Equal ones are compared by their count."""

    def __init__(self, fetch: Callable[[], Listing], now: Clock, close: Callable[[], None] = lambda: None) -> None:
        """`fetch` raises SuiteError. `close` interrupts it, from another thread."""
        self.close = close
        self._fetch = fetch
        self._now = now
        self._until = now()
        self._previous: Counter[str] | None = None
        self._previous_texts: Sequence[str] = ()
        self._dropped = Counter[str]()  # what it has listed, and no longer does
        self._uniform_since: int | None = None  # a full tail has had only equal lines since then
        self._unfinished: Entry | None = None
        self._earlier_line: Entry | None = None  # the unfinished line from before the first reading

    def read_earlier(self) -> list[str]:
        started = self._now()
        listing = self._fetch()
        self._until = started
        self._previous = Counter(listing.entries)
        self._previous_texts = listing.entries
        if not listing.unfinished:
            return list(listing.entries)
        self._unfinished = self._earlier_line = Entry(listing.unfinished, started, started)
        return [*listing.entries, listing.unfinished]

    def read(self) -> Reading:
        started = self._now()
        try:
            if self._previous is None:
                gap = skip_earlier(self, self._until, self._now)
                return Reading(self._until, gaps=[gap])
            listing = self._fetch()
        except SuiteError as exc:
            return Reading(self._until, unfinished=self._get_unfinished(), problem=get_text(exc))
        since, now = self._until, self._now()
        self._until = started

        counts = Counter(listing.entries)
        # `tail -n 20` shows no sign of the lines that passed through it between two readings.
        has_moved_on = self._previous and self._previous.keys().isdisjoint(counts)
        gaps = [Gap(since, now, _("una lectura no conserva nada de la anterior"))] if has_moved_on else []
        if listing.is_full and len(counts) == 1:
            self._uniform_since = self._uniform_since or since
            gaps.append(
                Gap(self._uniform_since, now, _("todas las líneas de «tail» son iguales: una nueva no se nota"))
            )
        else:
            self._uniform_since = None
        new_texts = _list_appended(self._previous_texts, listing.entries) if listing.is_tail else None
        returned = Counter[str]()
        lost = Counter[str]()
        if new_texts is None and counts != self._previous:
            gained = counts - self._previous
            returned = gained & self._dropped
            self._dropped -= returned
            lost = self._previous - counts
            self._dropped += lost
            new_texts = _list_last(listing.entries, gained)
        new_texts = new_texts or []
        self._previous = counts
        self._previous_texts = listing.entries
        entries = []
        for text in new_texts:
            entries.append(Entry(text, since, now, may_be_old=returned[text] > 0))
            returned[text] -= 1

        waiting = self._unfinished
        if waiting and waiting.text in new_texts:  # it has got its ending, and is as old as its text
            del entries[new_texts.index(waiting.text)]
            entries = entries if waiting is self._earlier_line else [waiting, *entries]
            waiting = None
        if waiting is None or waiting.text != listing.unfinished:
            if waiting:
                self._dropped[waiting.text] += 1
            last_line = Entry(listing.unfinished, since, now, may_be_old=listing.unfinished in self._dropped)
            self._unfinished = last_line if listing.unfinished else None
        return Reading(started, entries, gaps, self._get_unfinished(), dropped=list(lost.elements()))

    def _get_unfinished(self) -> Entry | None:
        return None if self._unfinished is self._earlier_line else self._unfinished


def _list_appended(previous: Sequence[str], texts: Sequence[str]) -> list[str] | None:
    """Return what follows the longest end of `previous` with which `texts` begins; None if it begins with none.

    From `DOWN UP DOWN UP` to `UP DOWN UP DOWN`, no count has changed, and yet the last line is new.
    """
    for start, text in enumerate(previous):
        kept = len(previous) - start
        if texts and text == texts[0] and previous[start:] == texts[:kept]:
            return list(texts[kept:])
    return None


def _list_last(texts: Sequence[str], counts: Counter[str]) -> list[str]:
    """Return, in their order, as many of the last occurrences of each text as `counts` says."""
    chosen = []
    for text in reversed(texts):
        if counts.get(text):
            counts[text] -= 1
            chosen.append(text)
    return chosen[::-1]


class BackgroundSource:
    """Reads a slow source in a thread, so that `read` returns at once and delays no other source."""

    def __init__(self, source: Source, now: Clock, pause: float) -> None:
        """The source rests `pause` seconds after each reading, or for as long as that took."""
        self._source = source
        self._now = now
        self._pause = pause
        self._readings = deque[Reading]()  # append and popleft are thread-safe
        self._latest = Reading(now())
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._poll, daemon=True)

    def read_earlier(self) -> Iterable[str]:
        return self._source.read_earlier()

    def read(self) -> Reading:
        if self._thread.ident is None:
            self._thread.start()
        entries: list[Entry] = []
        gaps: list[Gap] = []
        dropped: list[str] = []
        while self._readings:
            self._latest = self._readings.popleft()
            entries += self._latest.entries
            gaps += self._latest.gaps
            dropped += self._latest.dropped
        return self._latest._replace(entries=entries, gaps=gaps, dropped=dropped)

    def close(self) -> None:
        self._stopping.set()
        self._source.close()

    def _poll(self) -> None:
        while not self._stopping.is_set():
            started = self._now()
            self._readings.append(self._source.read())
            self._stopping.wait(max(self._pause, (self._now() - started) / 1e6))
