"""Compare a trial's effects with those of the *baselines*: the requests without a fault.

`request` selects the trial's effects and calls `compare_effects`, whose steps are in `_Comparison.list_differences`.
The judge then decides what the differences mean. Mails, calls, publications and Redis commands are counted here.
`rows` and `files` judge SQL and files by what is left at the end.

- A *site* is the place of an effect in the code, such as "the mail that `confirm` sends at tasks.py:12".
  It is *usual* if a baseline has it, and *new* if only the trial does.
- A *tally* counts one site's effects in one request, and how many of them changed something.
- A site's *shortfall* is how many effects it lacks, and its *surplus* is how many extra ones it has.
- A task or the web server is *disrupted* if the fault interrupted it or made it run again.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.bookkeeping import find_payments
from celery_proof.proof.compare.changes import Tally, are_equal
from celery_proof.proof.compare.claims import name_key
from celery_proof.proof.compare.content import has_other_words, list_changed_fields
from celery_proof.proof.compare.files import FileComparison, is_followed_file
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.compare.row_values import RowFinding
from celery_proof.proof.compare.rows import RowComparison
from celery_proof.proof.model.points import Deviation, EffectDifference
from celery_proof.proof.model.recording import RELAY, WEB, OwnedEffect, Owner, Recording, Site


def compare_effects(
    reference: Reference,
    recording: Recording,
    *,
    disrupted: Collection[Owner],
    rerun: Collection[Owner] = (),
    excused: Collection[str] = (),
) -> list[EffectDifference]:
    """Return how a request differs from the baselines.

    `disrupted` names the tasks that were interrupted or ran again. It includes WEB if the web server was killed,
    and only then are the server's usual effects compared. `rerun` names those that ran again. `excused` has the
    targets and the `table.column`s that may be repeated.
    """
    return _Comparison(reference, recording, disrupted, rerun, excused).list_differences()


class _Comparison:
    """The comparison of one request with a reference."""

    def __init__(
        self,
        reference: Reference,
        recording: Recording,
        disrupted: Collection[Owner],
        rerun: Collection[Owner],
        excused: Collection[str],
    ) -> None:
        self._excused = excused
        self._reference = reference
        self._recording = recording
        self._disrupted = disrupted
        self._cut_short = set(disrupted).difference(rerun)
        self._tallies = reference.counter.tally(recording)
        self._files = FileComparison(reference.files, recording)
        self._usual_sites = [site for site in reference.effects if self._is_compared(site)]
        self._interrupted = {owned.site: owned.effect for owned in recording.interrupted}
        # The sites that no baseline has. An effect is deducted from these tallies once it is explained.
        self._new_tallies = {site: tally for site, tally in self._tallies.items() if site not in reference.effects}

    def list_differences(self) -> list[EffectDifference]:
        """Return the effects that are missing, repeated, unexpected, altered or impossible to judge, each once."""
        differences = list(self._list_missing())
        rows = self._compare_rows()
        if differences and self._is_shortfall_harmless(rows):
            differences = []  # no doubt is among them: those need a missing message, which is never harmless

        differences += self._describe_rows(rows.list_repeats())
        differences += self._list_missing_rows(rows, differences)
        differences += [repeat for repeat in self._list_repeated() if repeat.target not in self._excused]

        # `_list_missing` and `_list_repeated` explain some effects of new sites, so this step must follow them.
        differences += self._list_unexpected()
        if self._disrupted:
            differences += self._list_altered(rows, differences)
        differences += self._list_unseen(rows)
        return list(dict.fromkeys(differences))

    def _is_compared(self, site: Site) -> bool:
        """Return whether a usual site is compared. The web server's must be disrupted, and be in every baseline."""
        if site.owner != WEB:
            return True
        return WEB in self._disrupted and self._reference.get_lowest_count(site) > 0

    def _list_missing(self) -> Iterator[EffectDifference]:
        """Yield the effects that happened less often than in any baseline, unless something made up for them."""
        shortfalls = {}
        has_unseen_relay = False
        for site in self._usual_sites:
            effect = self._reference.effects[site]
            if site in self._interrupted or not effect.kind.is_seen:
                continue  # it may have happened, so it is left to `_list_unseen`
            shortfall, doubts = self._take_substitutes(site, self._count_shortfall(site))
            yield from doubts
            if shortfall == 0:
                continue
            if effect.kind is EffectKind.PUBLISH and self._has_published_task_run(site):
                has_unseen_relay = True  # a process that records nothing must have published the task
            elif not self._publishes_ignored_task(effect):
                shortfalls[site] = shortfall

        for site, shortfall in shortfalls.items():
            effect = self._reference.effects[site]
            # That relay may also have marked or deleted its outbox's row in the place of the crashed process.
            updates_stored_data = effect.kind.is_store and effect.action is not Action.ADD
            may_be_done = has_unseen_relay and updates_stored_data
            deviation = Deviation.UNSEEN if may_be_done else Deviation.MISSING
            expected = self._reference.get_lowest_count(site)
            yield self._describe(deviation, site, effect, expected - shortfall, expected)

    def _count_shortfall(self, site: Site) -> int:
        """Return how many effects, distinct items or files a site lacks, whichever is most.

        A loop usually mails two customers. If it mails the first one twice, it lacks no effect, but one item.
        """
        tally = self._tallies.get(site) or Tally(self._reference.effects[site])
        missing_effects = self._reference.get_lowest_count(site) - tally.count
        fewest_items = min(len(usual.items) for usual in self._reference.list_tallies(site))
        missing_items = fewest_items - len(tally.items)
        missing_files = self._files.count_shortfall(site)
        return max(missing_effects, missing_items, missing_files)

    def _take_substitutes(self, site: Site, shortfall: int) -> tuple[int, list[EffectDifference]]:
        """Return what remains of a site's shortfall after equivalent effects of new sites, and the doubts about those.

        The view dies before it publishes `send_invoice`, and a relay publishes it instead. Each such substitute is
        deducted from its own site's tally, so that it is not also reported as unexpected.
        """
        missing = self._reference.effects[site]
        doubts = []
        for new_site, tally in self._new_tallies.items():
            is_relay = new_site.owner == RELAY
            taken = min(shortfall, tally.count)
            if taken == 0 or not _makes_up_for(tally.effect, missing, is_relay=is_relay):
                continue
            if new_site.owner == WEB and WEB not in self._disrupted and tally.effect.changes:
                continue  # the view only got there before its task, and `rows` says whether the row ends the same
            shortfall -= taken
            tally.count -= taken
            tally.changes -= taken
            is_message = missing.kind in (EffectKind.MAIL, EffectKind.HTTP)
            if is_message and not is_relay:  # the same line sent it for another caller, perhaps with other words
                doubts.append(self._describe(Deviation.UNEXPECTED, site, tally.effect, taken))
        return shortfall, doubts

    def _has_published_task_run(self, site: Site) -> bool:
        """Return whether the task that a site should have published ran as often as usual anyway."""
        name = self._reference.effects[site].target
        runs = self._recording.tasks.get(name, 0)
        usual_runs = min(baseline.tasks.get(name, 0) for baseline in self._reference.recordings)
        if usual_runs:
            return runs >= usual_runs
        # Some baseline published it and ended before it ran. That many runs may be late ones of an earlier request.
        return runs > self._reference.get_lowest_count(site)

    def _publishes_ignored_task(self, effect: Effect) -> bool:
        return effect.kind is EffectKind.PUBLISH and effect.target in self._reference.ignored_tasks

    def _compare_rows(self) -> RowComparison:
        """Return the comparison of the database's rows, which is told the sites that ran more often than usual.

        A new site is among those, unless it is a relay's or has made up for a missing effect.
        """
        new_sites = [site for site in self._new_tallies if site.owner != RELAY]
        compared_sites = {*self._usual_sites, *new_sites}
        repeated_sites = {}
        for site, tally in self._tallies.items():
            if site not in compared_sites:
                continue
            usual_count = self._reference.get_highest_count(site)
            if tally.count > usual_count:
                repeated_sites[site] = usual_count
        baselines = self._reference.recordings
        return RowComparison(
            baselines, self._recording, repeated_sites, self._reference.declared, with_web=WEB in self._disrupted
        )

    def _is_shortfall_harmless(self, rows: RowComparison) -> bool:
        """Return whether only rows and files lack some writes, and all end as usual.

        A task that ran undisturbed may also skip a clean-up, since an earlier trial may have left nothing to remove.
        """
        undisturbed = self._recording.tasks.keys() - set(self._disrupted)
        file_sites = []
        other_sites = []
        for site in self._usual_sites:
            if not self._count_shortfall(site):
                continue
            is_clean_up = rows.is_clean_up(site) or self._files.is_clean_up(site)
            if is_clean_up and site.owner in undisturbed:
                continue
            if is_followed_file(self._reference.effects[site]):
                file_sites.append(site)
            else:
                other_sites.append(site)
        if not self._files.can_do_without(file_sites):
            return False
        # This is never true of a mail, which has no rows.
        return all(rows.can_do_without(site, was_cut_short=site.owner in self._cut_short) for site in other_sites)

    def _list_missing_rows(
        self, rows: RowComparison, differences: Sequence[EffectDifference]
    ) -> list[EffectDifference]:
        """Return the statements that ran and left too few rows, unless some harm so far already names their table.

        If a repeated `DELETE` took an invoice's lines, the `INSERT` that added them is not to blame.
        """
        harmed_targets = {(harm.kind, harm.target) for harm in differences if harm.deviation.is_harm}
        losses = self._describe_rows(filter(self._has_statement_run_as_usual, rows.list_missing()))
        return [loss for loss in losses if (loss.kind, loss.target) not in harmed_targets]

    def _has_statement_run_as_usual(self, finding: RowFinding) -> bool:
        """Return whether a finding's statement is in every baseline, and ran no less often in a disrupted trial."""
        if not self._disrupted:
            return False
        site = finding.site
        if site not in self._tallies or site not in self._usual_sites:
            return False
        usual_count = self._reference.get_lowest_count(site)
        return 0 < usual_count <= self._tallies[site].count

    def _describe_rows(self, findings: Iterable[RowFinding]) -> Iterator[EffectDifference]:
        """Yield the findings about rows as differences, merging those of one statement.

        A repeated `UPDATE orders` whose trigger adds to `audit` is one difference, in `orders`. If `orders` itself
        ends as usual, each other table gets a difference of its own.
        """
        for (site, _deviation), group in self._group_row_findings(findings).items():
            tables = dict.fromkeys(finding.table for finding in group)
            own_table = self._tallies[site].effect.target
            is_own_table_known = own_table != "*"
            if is_own_table_known and own_table in tables:
                yield self._merge_row_findings(own_table, group)
                continue
            for table in tables:
                yield self._merge_row_findings(table, [finding for finding in group if finding.table == table])

    def _group_row_findings(self, findings: Iterable[RowFinding]) -> dict[tuple[Site, Deviation], list[RowFinding]]:
        """Return the unexcused findings by site and deviation. A site's harm to a table replaces its doubts there."""
        distinct = dict.fromkeys(finding for finding in findings if not self._is_excused(finding))
        harmed = {(finding.site, finding.table) for finding in distinct if finding.deviation.is_harm}
        groups = defaultdict(list)
        for finding in distinct:
            is_doubt = not finding.deviation.is_harm
            if is_doubt and (finding.site, finding.table) in harmed:
                continue
            groups[finding.site, finding.deviation].append(finding)
        return groups

    def _is_excused(self, finding: RowFinding) -> bool:
        """Return whether a finding is about data that may be written again, such as `jobs.attempts` or a log."""
        if finding.deviation is Deviation.MISSING:  # an excuse covers no loss
            return False
        if finding.name in self._excused:
            return True
        # The extra row of an excused log naturally has other values too.
        return finding.deviation is Deviation.ALTERED and finding.table in self._excused

    def _merge_row_findings(self, table: str, findings: Sequence[RowFinding]) -> EffectDifference:
        """Return one difference, named after `table`, for findings that have the same site and deviation."""
        findings_in_table = [finding for finding in findings if finding.table == table]
        first = findings_in_table[0]
        tally = self._tallies[first.site]
        if first.deviation is Deviation.ALTERED:
            columns = ", ".join(finding.column for finding in findings_in_table)
            return self._describe(first.deviation, first.site, tally.effect._replace(target=f"{table} ({columns})"))

        # Report the numbers of rows if the finding has them, and otherwise how often the statement ran.
        if first.counts:
            count, expected = first.counts
        else:
            count = tally.count
            expected = self._reference.get_highest_count(first.site)
        changed_names: tuple[str, ...] = ()
        if first.deviation is Deviation.REPEATED:
            changed_names = tuple(dict.fromkeys(finding.name for finding in findings))
        difference = self._describe(first.deviation, first.site, tally.effect._replace(target=table), count, expected)
        return replace(difference, changed=changed_names, doubt=first.doubt)

    def _list_repeated(self) -> Iterator[EffectDifference]:
        """Yield the harmful or doubtful repeats at usual sites, apart from the SQL that `rows` judges."""
        sites_with_stale_value = self._reference.counter.find_stale_sites(self._recording)
        for site in self._usual_sites:
            tally = self._tallies.get(site)
            if tally is None or not _is_judged_by_calls(tally.effect):
                continue
            surplus = _count_surplus(tally, self._reference.list_tallies(site))
            if is_followed_file(tally.effect):
                surplus = self._files.count_surplus(site, surplus)

            if surplus:
                yield from self._judge_extra_changes(site, surplus)
            elif site in sites_with_stale_value:  # a repeat writes nothing new, but puts `started` back over `done`
                expected = self._reference.get_highest_count(site)
                if tally.count > expected:
                    yield from self._judge_surplus(site, tally.effect, tally.count, expected)

    def _judge_extra_changes(self, site: Site, surplus: int) -> Iterator[EffectDifference]:
        """Yield the difference, if any, for a usual site that made `surplus` more changes than in any baseline."""
        if self._excuse_if_entries_replaced(site):
            return
        tally = self._tallies[site]
        expected = self._reference.get_highest_count(site)
        if surplus <= tally.doubts:  # every extra change is uncertain, like a charge that timed out
            yield self._describe(Deviation.UNSEEN, site, tally.effect, tally.count, expected)
            return

        # Choose the count that the report shows.
        has_extra_calls = tally.count > expected
        if has_extra_calls and (commands := self._count_repeated_command(site)):
            count, expected = commands
        elif has_extra_calls and not is_followed_file(tally.effect):
            applied_calls = self._recording.list_applied_effects(site)  # without repeats of an idempotency key
            count = max(len(applied_calls), expected + 1)
        else:  # only some of a site's files are left, or some items were added twice and others not at all
            count = expected + surplus
        for difference in self._judge_surplus(site, tally.effect, count, expected):
            yield replace(difference, second_target=self._find_second_target(site))

    def _count_repeated_command(self, site: Site) -> tuple[int, int] | None:
        """Return how often the Redis command that names a site ran, now and usually; None unless it ran more often.

        A pipeline sends `INCR` and `EXPIRE` twice. That is `INCR` twice, and not four times.
        """
        command = self._tallies[site].effect
        if command.kind is not EffectKind.REDIS:
            return None
        count, *usual_counts = [
            sum(effect.target == command.target for effect in recording.select_site(site))
            for recording in (self._recording, *self._reference.recordings)
        ]
        expected = max(usual_counts)
        return (count, expected) if count > expected > 0 else None

    def _find_second_target(self, site: Site) -> str:
        """Return the unusual address that a site called after a usual one, as in a loop over two providers, or ""."""
        calls = [effect for effect in self._recording.select_site(site) if effect.kind is EffectKind.HTTP]
        usual_targets = {call.target for baseline in self._reference.recordings for call in baseline.select_site(site)}
        has_begun_as_usual = bool(calls) and calls[0].target in usual_targets
        if not has_begun_as_usual:  # as when each customer has its own host
            return ""
        return next((call.target for call in calls if call.target not in usual_targets), "")

    def _excuse_if_entries_replaced(self, site: Site) -> bool:
        """Return whether a site's repeat is one half of a harmless pair: a removal, and an addition that replaces it.

        A second run deletes a list in Redis, and fills it again. A first run has nothing to delete, so the deleting
        site may be new. It is then marked as explained.
        """
        effect = self._tallies[site].effect
        if not effect.kind.is_store:  # a mail cannot be taken back
            return False
        if effect.kind is EffectKind.FILE:  # `files` knows what is left of those
            return False
        extra_entries = self._count_extra_entries(site)
        same_target = [other for other, tally in self._tallies.items() if _is_same_target(tally.effect, effect)]
        removers = [other for other in same_target if self._tallies[other].effect.action is Action.REMOVE]

        # An extra removal is harmless if another site wrote as many extra entries.
        if effect.action is Action.REMOVE:
            writers = [other for other in same_target if other not in removers]
            return any(self._count_extra_entries(writer) >= extra_entries for writer in writers)

        # An extra addition is harmless if as many extra entries were removed.
        if effect.action is not Action.ADD:
            return False
        removed_entries = sum(max(0, self._count_extra_entries(remover)) for remover in removers)
        is_replacement = 0 < extra_entries <= removed_entries
        if is_replacement:
            for remover in removers:
                if remover in self._new_tallies:
                    self._new_tallies[remover].changes = 0  # so that `_list_unexpected` skips it
        return is_replacement

    def _count_extra_entries(self, site: Site) -> int:
        """Return how many more entries or rows a site touched than in any baseline; negative if it touched fewer."""
        rows = self._tallies[site].rows
        if site in self._new_tallies:
            return rows
        return rows - max(usual.rows for usual in self._reference.list_tallies(site))

    def _list_unexpected(self) -> Iterator[EffectDifference]:
        """Yield the unexplained changes of new sites. An addition to a target that is always written is a repeat.

        Only a second run calls `/refunds`: that is unexpected. It calls `/charges` from another line: that is a repeat.
        A repeated publication is at most a doubt (see `_judge_surplus`).
        """
        for site, tally in self._new_tallies.items():
            if not self._has_unexplained_changes(site, tally):
                continue
            effect = tally.effect
            same_target = [other for other, usual in self._reference.effects.items() if _is_same_target(usual, effect)]
            expected = sum(self._reference.get_lowest_count(other) for other in same_target)
            adds_to_usual_target = expected > 0 and effect.action is Action.ADD
            is_retry = effect.kind is EffectKind.PUBLISH and effect.target == site.owner  # as when it waits for a lock
            if adds_to_usual_target or is_retry:
                yield from self._judge_surplus(site, effect, expected + tally.changes, expected)
            elif not self._publishes_ignored_task(effect):
                yield self._describe(Deviation.UNEXPECTED, site, effect, tally.count)

    def _has_unexplained_changes(self, site: Site, tally: Tally) -> bool:
        """Return whether a new site made a lasting change that no other step of the comparison accounts for."""
        if tally.changes <= 0:
            return False
        if site.owner == RELAY:  # its effects can only make up for missing ones
            return False
        if not _is_judged_by_calls(tally.effect):
            return False
        if is_followed_file(tally.effect):  # a file counts only by what is left of it at the end
            return bool(self._files.count_surplus(site, tally.changes))
        return True

    def _judge_surplus(self, site: Site, effect: Effect, count: int, expected: int) -> Iterator[EffectDifference]:
        """Yield the difference, if any, for an effect that happened `count` times instead of `expected`."""
        if effect.kind is not EffectKind.PUBLISH:
            deviation = Deviation.UNSEEN if effect.action is Action.UNSURE else Deviation.REPEATED
            yield self._describe(deviation, site, effect, count, expected)
            return

        # Publishing a task twice is no harm in itself: what matters is what that task then does.
        task = effect.target
        if task in self._reference.postponed_tasks:  # tomorrow's reminder is not judged
            return
        if task in self._reference.ignored_tasks:
            return
        were_its_effects_recorded = bool(self._recording.tasks.get(task))
        if not were_its_effects_recorded:
            yield self._describe(Deviation.UNSEEN, site, effect, count, expected)

    def _list_altered(self, rows: RowComparison, differences: Sequence[EffectDifference]) -> list[EffectDifference]:
        """Return the effects whose text or stored values differ from what the baselines agree on, like a charge of 0.

        `differences` are those found so far.
        """
        if len(self._reference.recordings) < 2:  # one baseline cannot show what is the same in every request
            return []
        sites = self._usual_sites
        has_loss = any(difference.deviation is Deviation.MISSING for difference in differences)
        if has_loss:  # a loop that misses some of its messages naturally lacks their words
            sites = [site for site in sites if not self._count_shortfall(site)]

        # After a loss or a repeat, the stored values naturally differ. What a message says is always compared.
        if differences or self._interrupted:
            return list(self._list_altered_calls(sites, compares_fields=False))

        # Saving a whole row writes an excused counter back, so only the rows' real changes are compared then.
        altered = list(self._list_altered_calls(sites, compares_fields=not self._excused))
        altered += self._describe_rows(filter(self._has_statement_run_as_usual, rows.list_altered()))
        return altered

    def _list_altered_calls(self, sites: Iterable[Site], *, compares_fields: bool) -> Iterator[EffectDifference]:
        """Yield a difference for each site that sent unusual words or, with `compares_fields`, unusual values."""
        for site in sites:
            effects = self._recording.list_applied_effects(site)
            if not effects:
                continue
            if self._reference.get_lowest_count(site) == 0:  # some baseline has nothing to compare
                continue
            usual = [baseline.list_applied_effects(site) for baseline in self._reference.recordings]
            changed_fields = list_changed_fields(usual, effects) if compares_fields else []
            if changed_fields or has_other_words(usual, effects):
                yield self._describe(Deviation.ALTERED, site, _name_columns(effects[0], changed_fields))

    def _list_unseen(self, rows: RowComparison) -> list[EffectDifference]:
        """Return the effects that cannot be judged, which leave the trial undecided."""
        effects = self._reference.effects | {site: tally.effect for site, tally in self._tallies.items()}
        doubtful = {site: effect for site, effect in effects.items() if not self._is_countable(site, effect, rows)}
        doubtful |= _find_changed_caches(self._recording)
        # Those doubts matter only in code that the fault disrupted.
        unseen = {site: effect for site, effect in doubtful.items() if site.owner in self._disrupted}
        # A mail that began and never ended is always in doubt.
        unseen |= self._interrupted
        return [self._describe(Deviation.UNSEEN, site, effect) for site, effect in unseen.items()]

    def _is_countable(self, site: Site, effect: Effect, rows: RowComparison) -> bool:
        """Return whether the comparison can tell that a site did too much or too little."""
        if not effect.kind.is_seen:  # such as a child process
            return False
        varies_in_task = site.owner != WEB and self._reference.has_varying_count(site)
        if not varies_in_task:
            return True
        # One baseline sends two mails and another three, so four prove nothing. Rows and files may still decide.
        return rows.is_judged_by_values(site) or self._files.is_clean_up(site)

    def _describe(
        self, deviation: Deviation, site: Site, effect: Effect, count: int = 0, expected: int = 0
    ) -> EffectDifference:
        """Return a difference as the report stores it, with its task and its lines of code."""
        caller = self._reference.find_caller(effect)
        own_line = self._reference.effects.get(site, effect).own_line
        task = self._reference.name_owner(site.owner)
        difference = EffectDifference(
            deviation, task, effect.kind, effect.target, effect.where, count, expected, caller, own_line=own_line
        )
        payments = find_payments([OwnedEffect(site.owner, effect)], self._reference.declared)
        return replace(difference, is_payment=bool(payments))


def _is_judged_by_calls(effect: Effect) -> bool:
    """Return whether an effect is recorded but has no rows to judge it by, so that its calls are counted.

    That is so for a mail, and also for the SQL of an agent that reads no rows.
    """
    return effect.kind.is_seen and effect.changes is None


def _count_surplus(tally: Tally, usual_tallies: Sequence[Tally]) -> int:
    """Return how many more changes a site made than in any baseline, or how many more copies of an item it added."""
    extra_changes = 0
    ran_more_often = tally.count > max(usual.count for usual in usual_tallies)
    if ran_more_often:
        extra_changes = tally.changes - max(usual.changes for usual in usual_tallies)

    # A loop may send its usual two mails, but both to the first customer.
    extra_copies = 0
    adds_every_time = tally.effect.action is Action.ADD and tally.changes == tally.count
    if adds_every_time:
        extra_copies = tally.copies - max(usual.copies for usual in usual_tallies)
    return max(extra_changes, extra_copies, 0)


def _name_columns(effect: Effect, fields: Sequence[str]) -> Effect:
    """Return an effect with the names of these fields' columns in its target, as in `orders (state, total)`."""
    columns = []
    for field in fields:
        _digest, _space, column = field.partition(" ")  # only a column has its name after the digest
        if column:
            columns.append(column)
    if not columns:
        return effect
    return effect._replace(target=f"{effect.target} ({', '.join(columns)})")


def _find_changed_caches(recording: Recording) -> dict[Site, Effect]:
    """Return the sites of tasks that gave a cache's entry a second value. It may be a counter, or just a newer copy."""
    first_writes: dict[tuple[Site, str], Effect] = {}
    changed = {}
    for write in recording.effects:
        effect = write.effect
        is_redis_cache = effect.kind is EffectKind.REDIS and effect.action is Action.CACHE
        if write.owner == WEB or not is_redis_cache:
            continue
        first = first_writes.setdefault((write.site, effect.item), effect)
        has_first_value = all(are_equal(value, first.values.get(name, ())) for name, value in effect.values.items())
        if not has_first_value:
            changed[write.site] = effect
    return changed


def _is_same_target(effect: Effect, other: Effect) -> bool:
    """Return whether two effects go to the same table, key, file, address or task."""
    if effect.kind is not other.kind:
        return False
    if effect.kind is EffectKind.REDIS:  # the target is a command and a key, and only the key counts
        return name_key(effect) == name_key(other)
    return effect.target == other.target


def _makes_up_for(substitute: Effect, missing: Effect, *, is_relay: bool) -> bool:
    """Return whether an effect at another site may be the missing one."""
    if not _is_same_target(substitute, missing):
        return False
    if is_relay or substitute.kind is EffectKind.PUBLISH:
        return True
    if substitute.kind.is_store:
        writes_same_fields = missing.values.keys() <= substitute.values.keys()
        return substitute.action is missing.action and writes_same_fields
    return substitute.where == missing.where  # a mail or a call from another line is another message
