"""Decide which effects and row changes enter a request's recording, when one task may work for several requests.

A task that sends every waiting mail also sends those that a crashed request left. So a piece of work belongs to the
request whose row it concerns, whoever does it. The evidence is, from the strongest to the weakest:

1. The piece changes a row that the request added, or a row of `[put] prepare` that no earlier trial left unfinished.
2. It repeats a value of such a row, as a mail does with its recipient.
3. Its job did as many pieces as it advanced rows: of two mails for two rows, one is each row's.

Without evidence, the request's tasks work for the request and other tasks do not. Where that may be wrong, the site is
recorded as interrupted, which leaves the crash undecided.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from fractions import Fraction
from itertools import groupby
from typing import NamedTuple

from celery_accounting.effects.record import Effect, EffectKind
from celery_proof.proof.compare.actors import Actor, Party
from celery_proof.proof.compare.content import mentions_new_failure
from celery_proof.proof.compare.patterns import OwnRows, Pattern, Patterns, Piece, RowValues, split_effect
from celery_proof.proof.model.recording import RELAY, WEB, OwnedEffect, Site

_MESSAGES = (EffectKind.MAIL, EffectKind.HTTP)


class Act(NamedTuple):
    """An effect, and who had it."""

    actor: Actor
    effect: Effect
    is_after_crash: bool = True
    is_in_failed_run: bool = False  # an injected error may have made its run repeat work

    @property
    def is_in_faulty_run(self) -> bool:
        return self.is_in_failed_run or not self.is_after_crash


class Share(NamedTuple):
    """A request's part of everything that happened."""

    effects: Sequence[OwnedEffect]  # what others did for it has the site at which it usually does that itself
    doubts: Sequence[OwnedEffect]  # the usual effects that may have been done for it
    taken_over: set[str]  # the names of its tasks whose work others did, or may have done
    helpers: set[str]  # the jobs that did
    is_mixed: bool  # some task is known to have worked for a request that did not start it
    has_fault_in_other_work: bool  # the run that had the fault also worked for another request
    rows: set[str]  # the rows that it added, and the prepared ones that it took
    swept_rows: set[str]  # the rows, of any request, that work in the background advanced or released
    is_failed_by_sweeper: bool  # such work made the last change of one of its rows, and stored `failed`
    is_released_by_sweeper: bool  # or that change made a prepared row due again
    is_closed_by_sweeper: bool  # or it stored the usual final state, such as `done`


class _Claim(Enum):
    """Whose a piece is."""

    OWN = auto()
    FOREIGN = auto()
    UNKNOWN = auto()
    SUBSTITUTE = auto()  # it can make up for a missing effect, but is never a repeat
    POSSIBLE_SUBSTITUTE = auto()  # it matters only if the effect is missing, and then that is in doubt


@dataclass(slots=True)
class _Entry:
    """A piece that is being attributed."""

    position: int  # its act's
    act: Act
    piece: Piece
    pattern: Pattern | None
    is_at_usual_site: bool
    is_own_row: bool
    claim: _Claim

    @property
    def is_kept(self) -> bool:
        return self.claim in (_Claim.OWN, _Claim.SUBSTITUTE)

    @property
    def is_task_work(self) -> bool:
        return self.pattern is not None and self.pattern.site.owner != WEB

    @property
    def is_progress(self) -> bool:
        """Whether it advances some request's row in the usual way."""
        if self.pattern is None or not self.pattern.is_progress:
            return False
        return (self.is_own_row and self.is_at_usual_site) or self.pattern.has_result_of(self.piece)


class _Job:
    """What one run, or one foreign task with its descendants, did."""

    def __init__(self, entries: Sequence[_Entry]) -> None:
        self.party = entries[0].act.actor.party
        self._may_retry = entries[0].act.is_in_failed_run
        self.entries: dict[Pattern, list[_Entry]] = defaultdict(list)
        for entry in entries:
            if entry.pattern:
                self.entries[entry.pattern].append(entry)
        self.other_code = [entry for entry in entries if not entry.is_at_usual_site]
        # Other code that also changes rows which were not waiting has its own purpose, such as adding interest to all.
        routines = {entry.pattern for entry in self.other_code if not entry.is_progress}
        self.progress = [entry for entry in entries if entry.is_progress and entry.pattern not in routines]
        self.own_rows = Counter(entry.pattern for entry in self.progress if entry.pattern and entry.is_own_row)
        self.other_rows = Counter(entry.pattern for entry in self.progress if entry.pattern and not entry.is_own_row)
        self.own_shares = {pattern: self._count_own_pieces(pattern) for pattern in self.entries}

    @property
    def is_sweeping(self) -> bool:
        """Whether it advances the request's rows in the background."""
        return self.party is Party.BACKGROUND and bool(self.own_rows)

    def has_surplus(self, pattern: Pattern) -> bool:
        """Return whether it did more than one request needs, and no retry explains that."""
        return pattern.is_steady and not self._may_retry and len(self.entries[pattern]) > pattern.count

    def _count_own_pieces(self, pattern: Pattern) -> int | None:
        """Return the request's share of a pattern's pieces, if their number is in proportion to the advanced rows."""
        shares = set()
        for progress, rows in (self.own_rows + self.other_rows).items():
            pieces_per_row = Fraction(pattern.count, progress.count)
            if pieces_per_row * rows == len(self.entries[pattern]):
                shares.add(pieces_per_row * self.own_rows[progress])
        if len(shares) != 1:
            return None
        (share,) = shares
        return int(share) if share.denominator == 1 else None


class Attribution:
    """Divides what happened during one request between that request and the others."""

    def __init__(
        self, patterns: Patterns, acts: Iterable[Act], earlier_rows: Collection[str] = (), *, has_overlap: bool = False
    ) -> None:
        """`earlier_rows` are earlier trials'. With `has_overlap`, its own rows may really be another client's."""
        self._patterns = patterns
        self._earlier_rows = earlier_rows
        self._rows = OwnRows(patterns.prepared_tables, earlier_rows)
        self._other_values = RowValues()
        self._entries = [
            self._enter(position, act, piece) for position, act in enumerate(acts) for piece in split_effect(act.effect)
        ]
        own_entries = [entry for entry in self._entries if entry.act.actor.party.is_request]
        self._own_items = {entry.piece.effect.item for entry in own_entries}
        self._knows_rows = not has_overlap and self._were_rows_observed(own_entries)
        entries_by_job = defaultdict(list)
        for entry in self._entries:
            entries_by_job[entry.act.actor.party, entry.act.actor.job].append(entry)
        self._jobs = [_Job(entries) for entries in entries_by_job.values()]
        has_other_client = any(job.party is Party.CLIENT for job in self._jobs)
        self._has_other_work = has_other_client or any(job.other_rows for job in self._jobs)

    def find_share(self, compared: Collection[Site]) -> Share:
        """Return the request's share. Only the `compared` sites are divided: a lock stays with whoever took it."""
        for job in self._jobs:
            for pattern, entries in job.entries.items():
                if pattern.site in compared:
                    for entry, claim in zip(entries, self._judge_pieces(job, pattern), strict=True):
                        entry.claim = claim
        failure_marks = self._list_failure_marks()
        doubts = [pattern for pattern in self._list_doubts(failure_marks) if pattern.site in compared]
        moved = [entry for entry in self._entries if _has_changed_hands(entry)]
        adopted = [entry for entry in moved if not entry.act.actor.party.is_request]
        given_away = [entry for entry in moved if entry.act.actor.party.is_request]
        replaced = doubts + [entry.pattern for entry in adopted if entry.pattern]
        swept = [
            entry for job in self._jobs if job.party is Party.BACKGROUND for entry in job.progress if entry.is_task_work
        ]
        swept += filter(self._is_release, self._entries)
        return Share(
            effects=_join_pieces(self._entries),
            doubts=[OwnedEffect(pattern.site.owner, pattern.example.effect) for pattern in doubts],
            taken_over={pattern.site.owner for pattern in replaced if isinstance(pattern.site.owner, str)},
            helpers={entry.act.actor.job for entry in adopted},
            is_mixed=any(entry.is_task_work for entry in moved),
            has_fault_in_other_work=any(entry.act.is_in_faulty_run for entry in given_away),
            rows=self._rows.ids,
            swept_rows={entry.piece.change.row for entry in swept if entry.piece.change},
            is_failed_by_sweeper=bool(failure_marks),
            is_released_by_sweeper=any(map(self._is_release, self._list_last_sweeps())),
            is_closed_by_sweeper=any(map(self._is_final_progress, self._list_last_sweeps())),
        )

    def _is_final_progress(self, entry: _Entry) -> bool:
        if not (entry.is_kept and entry.is_progress and entry.is_task_work):
            return False
        steps = [pattern for pattern in self._patterns.list_on_target(entry.piece) if pattern.is_progress]
        return entry.pattern is steps[-1] and not steps[-1].contradicts(entry.piece)

    def _is_release(self, entry: _Entry) -> bool:
        change = entry.piece.change
        if entry.act.actor.party is not Party.BACKGROUND or entry.is_progress:
            return False
        return change is not None and self._patterns.is_release(change)

    def _list_last_sweeps(self) -> list[_Entry]:
        """Return the last change of each of the request's rows, if work in the background made it after the fault."""
        last = {entry.piece.change.row: entry for entry in self._entries if entry.piece.change and entry.is_own_row}
        after_fault = [entry for entry in last.values() if entry.act.is_after_crash]
        return [entry for entry in after_fault if entry.act.actor.party is Party.BACKGROUND]

    def _list_failure_marks(self) -> list[Act]:
        """Return the writes with which a sweeper gave up the request's rows. They do none of its work."""
        usual = [entry.act.effect for entry in self._entries if entry.is_own_row and entry.act.actor.party.is_request]
        return [entry.act for entry in self._list_last_sweeps() if mentions_new_failure(entry.act.effect, usual)]

    def _enter(self, position: int, act: Act, piece: Piece) -> _Entry:
        """Note whose row a piece changes, and give it the claim that holds without further evidence."""
        is_request = act.actor.party.is_request
        change = piece.change
        if change and is_request:
            self._rows.note_own_change(change)
        elif change:
            self._rows.note_foreign_change(change)
        is_own_row = change is not None and change.row in self._rows.ids
        if change and not is_own_row:
            self._other_values.add(change)

        pattern = self._patterns.find_at_site(act.actor.owner, piece)
        is_at_usual_site = pattern is not None
        if not (pattern or is_request):
            pattern = self._patterns.find_similar(piece)
        claim = _Claim.OWN if is_request else self._judge_unusual(act, piece, is_own_row=is_own_row)
        entry = _Entry(position, act, piece, pattern, is_at_usual_site, is_own_row, claim)
        if pattern is None and self._is_earlier_work(entry):
            entry.claim = _Claim.FOREIGN
        return entry

    def _is_earlier_work(self, entry: _Entry) -> bool:
        change = entry.piece.change
        return change is not None and change.row in self._earlier_rows and not entry.is_own_row

    def _judge_unusual(self, act: Act, piece: Piece, *, is_own_row: bool) -> _Claim:
        """Judge another's piece that fits no pattern. It may still do the request's work in its own way."""
        if act.actor.party is not Party.BACKGROUND or not act.is_after_crash:
            return _Claim.FOREIGN
        if _is_relayed_blindly(piece.effect):
            return _Claim.SUBSTITUTE
        patterns = self._patterns.list_on_target(piece)
        has_own_mark = any(self._rows.values.find_links(other.select_marks(piece)) & other.links for other in patterns)
        return _Claim.POSSIBLE_SUBSTITUTE if is_own_row or has_own_mark else _Claim.FOREIGN

    def _were_rows_observed(self, own_entries: Sequence[_Entry]) -> bool:
        """Return False if the request may have added rows that the agent did not read."""
        owners = self._patterns.row_owners
        if any(table in owners for entry in own_entries for table in entry.piece.effect.unread):
            return False
        actors = {entry.act.actor for entry in own_entries}
        was_answered = any(actor.party is Party.OWN and actor.owner != WEB for actor in actors)
        web_tables = {table for table, owner in owners.items() if owner == WEB}
        own_tables = {entry.piece.change.table for entry in own_entries if entry.piece.change and entry.is_own_row}
        return not was_answered or web_tables <= own_tables

    def _judge_pieces(self, job: _Job, pattern: Pattern) -> list[_Claim]:
        """Return the claim on each piece that a job did of a pattern."""
        entries = job.entries[pattern]
        is_publication = pattern.example.effect.kind is EffectKind.PUBLISH
        if is_publication and pattern.site.owner == WEB:  # the effects of the published task decide
            return [entry.claim for entry in entries]
        if not self._knows_rows:
            return [self._judge_without_evidence(job, pattern, entry) for entry in entries]
        claims = [self._judge_by_row(job, pattern, entry) for entry in entries]
        if all(claims):
            return [claim for claim in claims if claim]
        is_mixed = job.other_rows if job.party.is_request else job.own_rows
        if is_mixed:
            return _divide_by_count(job, pattern)
        return [
            claim or self._judge_without_evidence(job, pattern, entry)
            for entry, claim in zip(entries, claims, strict=True)
        ]

    def _judge_by_row(self, job: _Job, pattern: Pattern, entry: _Entry) -> _Claim | None:
        """Return whose a piece is by the row that it changes or names; None if that does not tell."""
        if pattern.is_progress:
            if entry.is_own_row:
                return _claim_own(job, pattern, entry)
            is_stray_write = job.party.is_request and not (entry.is_progress or self._is_earlier_work(entry))
            return _Claim.OWN if is_stray_write else _Claim.FOREIGN
        is_working_alone = job.party.is_request and not (job.other_rows or job.has_surplus(pattern))
        if is_working_alone and (entry.piece.change or not self._has_other_work):
            return _Claim.OWN
        if not pattern.links:
            return None
        own_links = self._rows.values.find_links(pattern.select_marks(entry.piece)) & pattern.links
        if own_links:
            return _claim_own(job, pattern, entry) if own_links == pattern.links else None
        # A request's own task may also write a wrong value, which is nobody's.
        return _Claim.FOREIGN if self._names_only_other_row(pattern, entry) or not job.party.is_request else None

    def _names_only_other_row(self, pattern: Pattern, entry: _Entry) -> bool:
        """Return whether a piece has another request's value where the pattern has its own, as in a foreign key."""
        marks = pattern.select_marks(entry.piece)
        names_own_row = not self._rows.values.find_links(marks).isdisjoint(pattern.links)
        names_other_row = not self._other_values.find_links(marks).isdisjoint(pattern.links)
        return names_other_row and not names_own_row

    def _judge_without_evidence(self, job: _Job, pattern: Pattern, entry: _Entry) -> _Claim:
        """Judge a piece of a job that is not known to have worked both for the request and for another."""
        has_surplus = job.has_surplus(pattern)
        if job.party.is_request:
            may_serve_others = has_surplus and self._has_other_work and entry.is_task_work
            return _Claim.UNKNOWN if may_serve_others and not job.own_shares[pattern] else _Claim.OWN
        if job.party is Party.CLIENT or (self._knows_rows and job.own_shares[pattern] == 0):
            return _Claim.FOREIGN
        is_message = entry.piece.effect.kind in _MESSAGES
        if is_message and pattern.has_own_items and entry.piece.effect.item in self._own_items:
            return _claim_own(job, pattern, entry)
        if job.party is Party.NEXT:
            return _Claim.UNKNOWN if has_surplus else _Claim.FOREIGN
        return _Claim.SUBSTITUTE if entry.claim is _Claim.SUBSTITUTE else _Claim.POSSIBLE_SUBSTITUTE

    def _list_doubts(self, failure_marks: Collection[Act]) -> list[Pattern]:
        """Return the patterns of which the request may have more pieces than are known to be its own."""
        counts = Counter(entry.pattern for entry in self._entries if entry.is_kept)
        # A sweeper with its own code may skip a usual step, or word a mail in another way.
        sweeps = [entry for job in self._jobs if job.is_sweeping for entry in job.other_code]
        candidates = [(pattern, entry) for entry in sweeps for pattern in self._patterns.list_on_target(entry.piece)]
        # The same sweep may also serve other requests.
        candidates = [
            (pattern, entry) for pattern, entry in candidates if not self._names_only_other_row(pattern, entry)
        ]
        doubts = list(self._list_unmatched_messages())
        for entry in self._entries:
            if entry.claim is _Claim.UNKNOWN and entry.pattern:
                doubts.append(entry.pattern)
            elif entry.claim is _Claim.POSSIBLE_SUBSTITUTE and entry.act not in failure_marks:
                patterns = [entry.pattern] if entry.pattern else self._patterns.list_on_target(entry.piece)
                candidates += [(pattern, entry) for pattern in patterns]
        for pattern, entry in candidates:
            if counts[pattern] < pattern.count and pattern.overlaps(entry.piece):
                doubts.append(pattern)
        return list(dict.fromkeys(doubts))

    def _list_unmatched_messages(self) -> Iterator[Pattern]:
        """Yield the mails and calls that a sweeper of the request's rows may have repeated.

        It calls the usual address without the idempotency key. Or it sends the usual mail, and leaves the row due.
        """
        sweeps = [entry for entry in self._entries if entry.act.actor.party is Party.BACKGROUND]
        releasing_jobs = {entry.act.actor.job for entry in sweeps if entry.is_own_row and self._is_release(entry)}
        advancing_jobs = {entry.act.actor.job for entry in sweeps if entry.is_own_row and entry.is_kept}
        sweeping_jobs = releasing_jobs | advancing_jobs
        for entry in sweeps:
            kind = entry.piece.effect.kind
            job = entry.act.actor.job
            if entry.pattern is None:
                if kind is EffectKind.HTTP and job in sweeping_jobs:
                    yield from self._patterns.list_on_target(entry.piece)
            elif kind in _MESSAGES and entry.claim is _Claim.POSSIBLE_SUBSTITUTE and job in releasing_jobs:
                yield entry.pattern


def _claim_own(job: _Job, pattern: Pattern, entry: _Entry) -> _Claim:
    """Judge a piece that concerns the request. Another job's piece counts only if that job does the request's work."""
    if job.party.is_request or job.own_rows:
        return _Claim.OWN
    if job.party is not Party.BACKGROUND:  # with just its own request's pieces, the match is a coincidence
        return _Claim.OWN if job.has_surplus(pattern) else _Claim.FOREIGN
    is_same_message = not entry.piece.effect.kind.is_store
    return _Claim.OWN if entry.is_at_usual_site or is_same_message else _Claim.POSSIBLE_SUBSTITUTE


def _divide_by_count(job: _Job, pattern: Pattern) -> list[_Claim]:
    """Divide the pieces of a job that advanced the rows of a request other than the one that started it."""
    entries = job.entries[pattern]
    total = len(entries)
    if not all(pattern.has_usual_size(entry.piece) for entry in entries):
        return [_Claim.UNKNOWN] * total
    share = job.own_shares[pattern]
    may_be_once_per_run = total <= pattern.count
    if share is None and may_be_once_per_run:
        is_replacement = job.party is Party.BACKGROUND and not job.other_rows
        return [_Claim.OWN if job.party.is_request or is_replacement else _Claim.POSSIBLE_SUBSTITUTE] * total
    if share is None or (share == 0 and may_be_once_per_run and job.party is Party.OWN):
        return [_Claim.UNKNOWN] * total
    claims = [_Claim.OWN] * share + [_Claim.FOREIGN] * (total - share)
    return claims if job.progress[0].is_own_row else claims[::-1]


def _is_relayed_blindly(effect: Effect) -> bool:
    """Return whether a relay's effect is taken on trust: a publication, or a write whose rows were not read."""
    return effect.kind is EffectKind.PUBLISH or (effect.kind is EffectKind.SQL and effect.changes is None)


def _has_changed_hands(entry: _Entry) -> bool:
    """Return whether a piece is, or may be, for a request other than the one that started its job."""
    if entry.act.actor.party.is_request:
        return entry.claim is not _Claim.OWN
    return entry.claim in (_Claim.OWN, _Claim.UNKNOWN)


def _join_pieces(entries: Iterable[_Entry]) -> list[OwnedEffect]:
    """Return the effects that have pieces of the request, each with only those pieces."""
    kept = (entry for entry in entries if entry.is_kept)
    effects = []
    for (_position, split_row), group in groupby(kept, key=_identify_statement):
        parts = list(group)
        owner, effect = _place_effect(parts[0])
        changes = tuple(part.piece.change for part in parts if part.piece.change)
        if effect.changes and len(changes) < len(effect.changes):
            rows = sum(change.table == effect.target for change in changes)
            effect = effect._replace(changes=changes, rows=rows, item=split_row or effect.item)
        effects.append(OwnedEffect(owner, effect))
    return effects


def _identify_statement(entry: _Entry) -> tuple[int, str]:
    """Return a key for the effect that a piece joins. A sweeper's bulk write is split if the usual code has a loop."""
    is_split = entry.pattern and not entry.is_at_usual_site and len(entry.pattern.example.effect.changes or ()) == 1
    return entry.position, entry.piece.change.row if is_split and entry.piece.change else ""


def _place_effect(entry: _Entry) -> OwnedEffect:
    """Return a piece's effect at the site where the comparison expects it."""
    effect = entry.piece.effect
    if entry.act.actor.party.is_request:
        return OwnedEffect(entry.act.actor.owner, effect)
    if entry.claim is _Claim.SUBSTITUTE or entry.pattern is None:
        return OwnedEffect(RELAY, effect)
    usual = entry.pattern.example.effect
    return OwnedEffect(entry.pattern.site.owner, effect._replace(stack=usual.stack, target=usual.target))
