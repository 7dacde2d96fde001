"""Count the effects that a witness gains during a run, and say which requests it cannot speak for.

A service that numbers its jobs from 1 finds yesterday's ids in its log, so the earlier effects are subtracted. Ids are
in their canonical spelling, and times are microseconds.
"""

import re
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from itertools import chain, islice, takewhile

from comun.errors import ConfigurationError, SuiteError
from comun.i18n.language import _, get_text
from comun.inputs.id_spelling import canonical
from comun.inputs.text_reader import ENTRY_LIMIT
from experimento.account.witnesses.lines import FileWitness, count_listed_ids
from experimento.sources import Clock, Gap
from experimento.sources.effects import Effects, EffectSource, WitnessReader
from experimento.sources.file import LogFile
from experimento.sources.lines import SlowPattern

_LINE_WAIT = 2.0  # seconds for which a last line without an ending must stay the same, before it counts
_HEAD = 20  # first lines of a list, which have its header
# A JSON array is written anew each time, with other commas and brackets, so its lines are no entries.
_JSON_ARRAY = re.compile(r'\s*(?:\[|\{\s*$|\{\s*"[^"]*"\s*:\s*\[)')


class Tally:
    """The new effects of a witness that is read whole, or by id.

    Two readings are never added up: a command that briefly prints nothing would have all its effects counted again.
    """

    def __init__(self, source: EffectSource, times: int) -> None:
        """`times` is the number of effects that a request should have."""
        self.doubt = ""  # why no missing effect proves a loss
        self.unasked: Collection[str] = ()  # the new ids of the latest poll that it was not asked about
        self._source = source
        self._times = times
        self._earlier: Counter[str] | WitnessReader | None = None
        self._seen = Counter[str]()  # the most new effects that a poll has shown for each id
        self._unfinished = ""  # the id on the last line, while that has no ending
        self._unfinished_counts_at = 0.0  # monotonic seconds

    @property
    def knows_earlier(self) -> bool:
        return self._earlier is not None

    def skip_earlier(self) -> None:
        """Count every effect as new, since no id of this run can have been used before."""
        self._earlier = Counter()

    def read_earlier(self) -> None:
        """Note what the witness has already. Raises SuiteError, after which it may be called again."""
        try:
            earlier = self._read_earlier()
        except SuiteError as exc:
            self.doubt_earlier(get_text(exc))
            raise
        self._earlier = earlier if callable(earlier) else _count_by_id(earlier)

    def doubt_earlier(self, why: str) -> None:
        self.doubt = self.doubt or _("no se pudo leer antes de la carga, y no se sabe qué es nuevo ({why})", why=why)

    def poll(self, ids: Collection[str]) -> Effects:
        """Return the new effects of these ids so far, also that of an unfinished line. Raises SuiteError."""
        new = self._poll_new(ids)
        keys = set(map(canonical, ids))
        self.unasked = new.keys() - keys - {new.unfinished}
        self._seen |= Counter({key: new.get(key, 0) - (key == new.unfinished) for key in keys})
        effects = Effects({key: self._seen[key] for key in keys})
        effects.unanswered = new.unanswered
        self._note_unfinished(new)
        if new.unfinished in keys and new[new.unfinished] > effects[new.unfinished]:
            effects[new.unfinished] = new[new.unfinished]
            effects.unfinished = new.unfinished
        return effects

    def count(self, read_effects: WitnessReader, ids: Collection[str], intended: Mapping[str, int]) -> Effects:
        """Return the new effects after the load, by `read_effects` and the polls. Raises SuiteError.

        `intended` has the time of each request.
        """
        keys = {name: canonical(name) for name in ids}
        seen = self._count_seen(ids)
        earlier = self._count_earlier(ids)
        try:
            present, effects = self._read_settled(read_effects, ids, earlier)
        except SuiteError as exc:
            is_all_seen = bool(ids) and all(seen[key] >= self._times for key in keys.values())
            if isinstance(exc, SlowPattern) or not (is_all_seen and self._source.is_poll_exact):
                raise
            return Effects(seen, counts=False)

        # A witness that lacks an id which it had was trimmed or emptied, and may have dropped others unseen.
        has_forgotten = not all(map(present.get, self._list_kept_ids(keys.values(), seen, earlier)))
        if self._source.is_poll_exact:
            # If it has kept everything, its present count is right: a line that was rewritten is no second effect.
            for key, times in seen.items():
                effects[key] = max(effects.get(key, 0), times if has_forgotten else min(times, self._times))
        if self._explain_gap(min(intended.values(), default=0), has_forgotten=has_forgotten):
            effects.counts = False  # a second effect may have come and gone unseen
        effects.earlier = {name for name, key in keys.items() if earlier[key]}
        for name, key in keys.items():
            if effects.get(key, 0) >= self._times:
                continue
            if self.doubt or earlier[key]:
                effects.unanswered[name] = self.doubt or _("ya tenía ese id antes de la carga")
            elif why := self._explain_gap(intended.get(key, 0), has_forgotten=has_forgotten):
                effects.unanswered[name] = why
        return effects

    def close(self) -> None:
        self._source.close()

    def _read_earlier(self) -> Mapping[str, int] | WitnessReader:
        """Ask again after an empty reading. If a pipe failed just then, every old effect would count as new."""
        earlier = self._source.read_earlier()
        answer = earlier(()) if callable(earlier) else earlier
        is_empty = not (answer or (isinstance(answer, Effects) and answer.doubt))
        return self._source.read_earlier() if is_empty else earlier

    def _poll_new(self, ids: Collection[str]) -> Effects:
        answer = self._source.poll(ids)
        return _subtract(answer, _count_by_id(answer), self._count_earlier(ids))

    def _count_earlier(self, ids: Collection[str]) -> Counter[str]:
        return _count_by_id(self._earlier(ids)) if callable(self._earlier) else self._earlier or Counter()

    def _count_seen(self, _ids: Collection[str]) -> Counter[str]:
        return self._seen.copy()

    def _list_kept_ids(self, keys: Collection[str], seen: Counter[str], earlier: Counter[str]) -> Iterable[str]:
        """Return the ids that a reading for `keys` shows, unless the witness has dropped them."""
        return (key for key in keys if seen[key] or earlier[key])

    def _explain_gap(self, _intended: int, *, has_forgotten: bool) -> str:
        """Return why the effect of a request of that time may have come and gone unseen; empty if it cannot."""
        return _("ya no tiene algunos ids que tuvo, y pudo descartar otros") if has_forgotten else ""

    def _note_unfinished(self, new: Effects) -> None:
        if new.unfinished != self._unfinished:
            self._unfinished = new.unfinished
            self._unfinished_counts_at = time.monotonic() + _LINE_WAIT if new.unfinished else 0.0

    def _read_settled(
        self, read_effects: WitnessReader, ids: Collection[str], earlier: Counter[str]
    ) -> tuple[Counter[str], Effects]:
        """Return all effects and the new ones. A last line without an ending is new only once it has stayed a while."""
        for is_last_attempt in (False, True):
            answer = read_effects(ids)
            present = _count_by_id(answer)
            new = _subtract(answer, present, earlier if self.knows_earlier else present)
            self._note_unfinished(new)
            wait = self._unfinished_counts_at - time.monotonic()
            if wait <= 0 or is_last_attempt:
                break
            time.sleep(wait)
        if name := new.unfinished:
            # A full buffer may end in `done 12`. If job 12 has its line and job 120 has none, this is half of 120's.
            has_longer_id = any(other.startswith(name) and canonical(other) not in new for other in ids)
            if wait > 0 or (new[name] > self._times and has_longer_id):
                new[name] -= 1
        return present, new


class FileTally(Tally):
    """The new effects in a file, of which a poll reads only the new bytes."""

    def __init__(self, witness: FileWitness, times: int, now: Clock) -> None:
        super().__init__(witness, times)
        self._witness = witness
        self._log = LogFile(witness.path, now)
        self._now = now
        self._reading = threading.RLock()  # the account reads while the polls go on
        self._is_closed = False
        self._is_json_array = False
        self._head: Sequence[str] = ()  # of a list: its first earlier lines
        self._lines: list[str] = []  # of a list: its new lines
        self._matches = Counter[str]()  # of a log: the ids on its new lines
        self._last_gap: Gap | None = None
        self._blind_gap: Gap | None = None  # of a log: the last before its first id, when no lost id shows a trim

    def skip_earlier(self) -> None:
        """Do nothing: a file's earlier lines have to be passed in any case."""

    def poll(self, ids: Collection[str]) -> Effects:
        with self._reading:
            return super().poll(ids)

    def count(self, read_effects: WitnessReader, ids: Collection[str], intended: Mapping[str, int]) -> Effects:
        with self._reading:
            effects = super().count(read_effects, ids, intended)
        if (
            self._matches or self._lines
        ) and not self._witness.path.exists():  # it was rotated, and gained nothing more
            effects.doubt = ""
        effects.complete_since = 0.0, ""  # it has been followed through its rotations
        return effects

    def close(self) -> None:
        self._is_closed = True
        with self._reading:
            self._log.close()

    def _read_earlier(self) -> Mapping[str, int] | WitnessReader:
        with self._reading:
            texts = takewhile(lambda _text: not self._is_closed, self._log.read_earlier())
            if self._witness.pattern:
                return self._witness.count_matches(texts)
            lines = tuple(islice(texts, ENTRY_LIMIT))  # the account refuses a longer list
            self._head = lines[:_HEAD]
            return lambda ids: self._count_listed(lines, ids)

    def _poll_new(self, ids: Collection[str]) -> Effects:
        gap = self._last_gap
        last_line = self._follow_log()
        if not ids:
            return Effects()
        # A list that was written anew has all its effects, also those on lines that were taken for old ones.
        if self._is_json_array or self._last_gap is not gap:
            return super()._poll_new(ids)
        if self._witness.pattern is None:
            return self._count_new_lines(last_line, ids)
        new = Effects({key: self._matches[key] for key in map(canonical, ids)})
        if name := canonical(self._witness.count_matches(last_line).unfinished):
            new[name] = self._matches[name] + 1
            new.unfinished = name
        return new

    def _count_seen(self, ids: Collection[str]) -> Counter[str]:
        if self.knows_earlier:
            with suppress(ConfigurationError):  # the reading of the whole file will name the cause
                self._follow_log()
        return self._seen | self._matches | Counter(self._count_new_lines([], ids))

    def _list_kept_ids(self, _keys: Collection[str], seen: Counter[str], earlier: Counter[str]) -> Iterable[str]:
        return chain(seen, earlier)

    def _explain_gap(self, intended: int, *, has_forgotten: bool) -> str:
        if self._is_json_array:
            return super()._explain_gap(intended, has_forgotten=has_forgotten)
        gap = self._last_gap if has_forgotten else self._blind_gap
        return gap.cause if gap and intended <= gap.end else ""

    def _follow_log(self) -> list[str]:
        """Take in the lines up to now, and return the unfinished one, if any. Raises ConfigurationError."""
        started = self._now()
        while not (self._is_closed or self._is_json_array):
            reading = self._log.read()
            if reading.gaps:
                self._last_gap = reading.gaps[-1]
                if self._witness.pattern and not (self._matches or self._earlier):
                    self._blind_gap = self._last_gap
            last_line = [reading.unfinished.text] if reading.unfinished else []
            texts = [entry.text for entry in reading.entries if not entry.may_be_old]
            if self._witness.pattern:
                self._matches.update(_count_by_id(self._witness.count_matches(texts)))
            elif _JSON_ARRAY.match(next(chain(self._head, self._lines, texts, last_line), "")):
                self._is_json_array = True
                self._log.close()
            else:
                self._lines += texts
            if reading.until >= started:
                return last_line
            if reading.problem:
                raise ConfigurationError(reading.problem)
        return []

    def _count_new_lines(self, last_line: list[str], ids: Collection[str]) -> Effects:
        """Count the ids on a list's new lines, which need its header but none of its other earlier lines."""
        if not (self._lines or last_line):
            return Effects()
        answer = self._count_listed([*self._head, *self._lines, *last_line], ids, is_cut=bool(last_line))
        return _subtract(answer, _count_by_id(answer), _count_by_id(self._count_listed(self._head, ids)))

    def _count_listed(self, lines: Sequence[str], ids: Collection[str], *, is_cut: bool = False) -> Effects:
        return count_listed_ids(lines, self._witness.path, ids, is_cut=is_cut, first_word=True)


def _count_by_id(effects: Mapping[str, int]) -> Counter[str]:
    counts = Counter[str]()
    for name, times in effects.items():
        key = canonical(name)
        counts[key] = counts.get(key, 0) + times
    return counts


def _subtract(answer: Mapping[str, int], present: Counter[str], earlier: Counter[str]) -> Effects:
    """Return the effects of `present` beyond the `earlier` ones, with the limits of the answer that had them."""
    new = copy(answer) if isinstance(answer, Effects) else Effects()
    new.clear()
    new.update({key: more for key, times in present.items() if (more := times - earlier.get(key, 0)) > 0})
    new.unanswered = dict(new.unanswered)
    unfinished = canonical(new.unfinished)
    new.unfinished = unfinished if unfinished in new else ""
    return new
