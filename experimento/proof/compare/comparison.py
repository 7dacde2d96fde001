"""Compare the effects of a crashed request with those of the baselines: the requests without a crash.

Effects are matched by their task and their site: kind, table and the application's call stack. Each site is then
judged by how often it changed something. `rows` and `files` judge rows and files by what is left at the end.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from experimento.proof.compare.changes import ChangeCounter, Tally, are_equal
from experimento.proof.compare.claims import name_key
from experimento.proof.compare.content import has_other_words, list_changed_fields
from experimento.proof.compare.files import FileComparison, RequestFiles, is_followed_file
from experimento.proof.compare.row_values import RowFinding
from experimento.proof.compare.rows import RowComparison
from experimento.proof.model.declarations import Declarations
from experimento.proof.model.points import Deviation, EffectDifference
from experimento.proof.model.recording import RELAY, WEB, Owner, Recording, Site


class Reference:
    """What the baselines did. With two or more, a site may have a range of counts, and a field a constant value."""

    def __init__(
        self,
        recordings: Sequence[Recording],
        ignored_tasks: Collection[str] = (),
        web: str = "",
        postponed_tasks: Collection[str] = (),
        declared: Declarations | None = None,
    ) -> None:
        """`web` is the name of the web server's `[[process]]`."""
        self._web = web
        self.declared = declared or Declarations()
        self.recordings = recordings
        self.ignored_tasks = ignored_tasks
        self.postponed_tasks = postponed_tasks
        self.counter = ChangeCounter(recordings)
        self.files = [RequestFiles(recording) for recording in recordings]
        self._tallies = [self.counter.tally(recording) for recording in recordings]
        # An example of each site's effects.
        self.effects = {site: tally.effect for tallies in self._tallies for site, tally in tallies.items()}

    def compare(
        self, recording: Recording, *, disrupted: Collection[Owner], excused: Collection[str] = ()
    ) -> list[EffectDifference]:
        """Return how a request differs from the baselines.

        `disrupted` names the tasks that were interrupted or ran again. It includes WEB if the web server was killed,
        and only then are the server's effects compared. `excused` has the targets and the `table.column`s that may
        be repeated.
        """
        return _Comparison(self, recording, disrupted, excused).list_differences()

    def name_owner(self, owner: Owner) -> str:
        """Return the name under which a report shows a task or the web server."""
        return owner if isinstance(owner, str) else self._web

    def is_stable(self, owner: Owner, site: str) -> bool:
        """Return whether every baseline had a site equally often."""
        counts = {len(recording.select_site(Site(owner, site))) for recording in self.recordings}
        return len(counts) == 1

    def find_caller(self, effect: Effect) -> str:
        """Return the innermost calling line that distinguishes an effect from others on its source line, or "".

        Several effects have the same source line if they go through a shared helper.
        """
        stacks = [other.stack for other in self.effects.values() if other.where == effect.where]
        for depth, line in enumerate(effect.stack[1:], start=1):
            if any(len(stack) <= depth or stack[depth] != line for stack in stacks):
                return line
        return ""

    def list_tallies(self, site: Site) -> list[Tally]:
        """Return a known site's tally in each baseline. It is empty where the site did not occur."""
        return [tallies.get(site) or Tally(self.effects[site]) for tallies in self._tallies]

    def get_lowest_count(self, site: Site) -> int:
        return min(tally.count for tally in self.list_tallies(site))

    def get_highest_count(self, site: Site) -> int:
        return max(tally.count for tally in self.list_tallies(site)) if site in self.effects else 0

    def has_varying_count(self, site: Site) -> bool:
        return site in self.effects and len({tally.count for tally in self.list_tallies(site)}) > 1


class _Comparison:
    """The comparison of one request with a reference."""

    def __init__(
        self, reference: Reference, recording: Recording, disrupted: Collection[Owner], excused: Collection[str]
    ) -> None:
        self._excused = excused
        self._reference = reference
        self._recording = recording
        self._disrupted = disrupted
        self._tallies = reference.counter.tally(recording)
        self._files = FileComparison(reference.files, recording)
        self._usual_sites = [site for site in reference.effects if self._is_compared(site)]
        self._interrupted = {owned.site: owned.effect for owned in recording.interrupted}
        # The sites that no baseline has. An effect is deducted from these tallies once it is explained.
        self._new_tallies = {site: tally for site, tally in self._tallies.items() if site not in reference.effects}

    def list_differences(self) -> list[EffectDifference]:
        # The first two steps explain some effects of new sites, so they come before the third.
        differences = list(self._list_missing())
        rows = self._compare_rows()
        if differences and self._is_shortfall_harmless(rows):
            differences = []
        differences += self._describe_rows(rows.list_repeats())
        if not differences:
            differences += self._describe_rows(filter(self._is_after_usual_statement, rows.list_missing()))
        differences += [repeat for repeat in self._list_repeated() if repeat.target not in self._excused]
        differences += self._list_unexpected()
        if self._disrupted:
            # After a loss or a repeat, the stored values naturally differ. What a message says is always compared.
            compares_fields = not differences and not self._interrupted
            has_loss = any(difference.deviation is Deviation.MISSING for difference in differences)
            # A loop that misses some of its messages naturally lacks their words.
            sites = [site for site in self._usual_sites if not (has_loss and self._count_shortfall(site))]
            # Saving a whole row writes an excused counter back, so only the rows' real changes are compared then.
            differences += self._list_altered(sites, compares_fields=compares_fields and not self._excused)
            if compares_fields and len(self._reference.recordings) > 1:
                differences += self._describe_rows(filter(self._is_after_usual_statement, rows.list_altered()))
        differences += self._list_unseen(rows)
        return list(dict.fromkeys(differences))

    def _is_compared(self, site: Site) -> bool:
        """A site of the web server is compared only if the server was crashed, and every baseline has the site."""
        if site.owner != WEB:
            return True
        return WEB in self._disrupted and self._reference.get_lowest_count(site) > 0

    def _compare_rows(self) -> RowComparison:
        """Compare the observed rows. A new site counts as repeated, unless it has made up for a missing effect."""
        sites = [*self._usual_sites, *(site for site in self._new_tallies if site.owner != RELAY)]
        usual_counts = {site: self._reference.get_highest_count(site) for site in self._tallies if site in sites}
        repeated_sites = {site: count for site, count in usual_counts.items() if self._tallies[site].count > count}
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
        for site in filter(self._count_shortfall, self._usual_sites):
            is_clean_up = rows.is_clean_up(site) or self._files.is_clean_up(site)
            if is_clean_up and site.owner in undisturbed:
                continue
            if is_followed_file(self._reference.effects[site]):
                file_sites.append(site)
            else:
                other_sites.append(site)
        return self._files.can_do_without(file_sites) and all(map(rows.can_do_without, other_sites))

    def _is_after_usual_statement(self, finding: RowFinding) -> bool:
        """Return whether a finding's statement ran as often as usual in a disrupted request, but did less."""
        site = finding.site
        if not self._disrupted or site not in self._tallies or site not in self._usual_sites:
            return False
        return 0 < self._reference.get_lowest_count(site) <= self._tallies[site].count

    def _describe_rows(self, findings: Iterable[RowFinding]) -> Iterator[EffectDifference]:
        """Yield one difference for each statement, or one for each table if only its triggers or functions differ."""
        distinct = dict.fromkeys(finding for finding in findings if not self._is_excused(finding))
        harmed = {(finding.site, finding.table) for finding in distinct if finding.deviation.is_harm}
        groups = defaultdict(list)
        for finding in distinct:
            if finding.deviation.is_harm or (finding.site, finding.table) not in harmed:
                groups[finding.site, finding.deviation].append(finding)
        for (site, _deviation), group in groups.items():
            tables = dict.fromkeys(finding.table for finding in group)
            own_table = self._tallies[site].effect.target
            if own_table in tables and own_table != "*":
                yield self._merge_row_findings(own_table, group)
                continue
            for table in tables:
                yield self._merge_row_findings(table, [finding for finding in group if finding.table == table])

    def _is_excused(self, finding: RowFinding) -> bool:
        """The extra row of an excused log naturally has other values too."""
        if finding.deviation is Deviation.ALTERED and finding.table in self._excused:
            return True
        return finding.deviation is not Deviation.MISSING and finding.name in self._excused

    def _merge_row_findings(self, table: str, findings: Sequence[RowFinding]) -> EffectDifference:
        """Return one difference in a table for the findings of one site."""
        own_findings = [finding for finding in findings if finding.table == table]
        deviation, site, _table, _column, doubt, counts = own_findings[0]
        tally = self._tallies[site]
        effect = tally.effect._replace(target=table)
        if deviation is Deviation.ALTERED:
            columns = ", ".join(finding.column for finding in own_findings)
            return self._describe(deviation, site, effect._replace(target=f"{table} ({columns})"))
        usual_count = self._reference.get_highest_count(site)
        difference = self._describe(deviation, site, effect, *(counts or (tally.count, usual_count)))
        changed = tuple(dict.fromkeys(finding.name for finding in findings))
        return replace(difference, changed=changed if deviation is Deviation.REPEATED else (), doubt=doubt)

    def _list_missing(self) -> Iterator[EffectDifference]:
        """Yield the effects that happened less often than in any baseline, unless something made up for them."""
        shortfalls = {}
        has_unseen_relay = False
        for site in self._usual_sites:
            effect = self._reference.effects[site]
            if site in self._interrupted or not effect.kind.is_seen:
                continue
            shortfall, doubts = self._take_substitutes(site, self._count_shortfall(site))
            yield from doubts
            if shortfall == 0:
                continue
            if effect.kind is EffectKind.PUBLISH and self._has_published_task_run(site):
                has_unseen_relay = True
            elif not self._publishes_ignored_task(effect):
                shortfalls[site] = shortfall

        for site, shortfall in shortfalls.items():
            effect = self._reference.effects[site]
            # A relay that records nothing may have marked its outbox's row in the place of the crashed process.
            may_be_done = has_unseen_relay and effect.kind.is_store and effect.action is not Action.ADD
            deviation = Deviation.UNSEEN if may_be_done else Deviation.MISSING
            expected = self._reference.get_lowest_count(site)
            yield self._describe(deviation, site, effect, expected - shortfall, expected)

    def _count_shortfall(self, site: Site) -> int:
        """Return how many effects, or how many distinct items, a site has fewer than in any baseline."""
        tally = self._tallies.get(site) or Tally(self._reference.effects[site])
        fewest_effects = self._reference.get_lowest_count(site)
        fewest_items = min(len(usual.items) for usual in self._reference.list_tallies(site))
        return max(fewest_effects - tally.count, fewest_items - len(tally.items), self._files.count_shortfall(site))

    def _take_substitutes(self, site: Site, shortfall: int) -> tuple[int, list[EffectDifference]]:
        """Cover a site's shortfall with equivalent effects of new sites, and deduct those from their tallies.

        Return the remaining shortfall, and a doubt for each substitute mail or call, which may say something else.
        """
        missing = self._reference.effects[site]
        doubts = []
        for new_site, tally in self._new_tallies.items():
            is_relay = new_site.owner == RELAY
            taken = min(shortfall, tally.count)
            if taken == 0 or not _makes_up_for(tally.effect, missing, is_relay=is_relay):
                continue
            shortfall -= taken
            tally.count -= taken
            tally.changes -= taken
            if not is_relay and missing.kind in (EffectKind.MAIL, EffectKind.HTTP):
                doubts.append(self._describe(Deviation.UNEXPECTED, site, tally.effect, taken))
        return shortfall, doubts

    def _has_published_task_run(self, site: Site) -> bool:
        """Return whether the task that a site should have published ran as often as usual anyway."""
        name = self._reference.effects[site].target
        runs = self._recording.tasks.get(name, 0)
        usual_runs = min(baseline.tasks.get(name, 0) for baseline in self._reference.recordings)
        if usual_runs:
            return runs >= usual_runs
        return runs > self._reference.get_lowest_count(site)

    def _publishes_ignored_task(self, effect: Effect) -> bool:
        return effect.kind is EffectKind.PUBLISH and effect.target in self._reference.ignored_tasks

    def _list_repeated(self) -> Iterator[EffectDifference]:
        """Yield the sites that changed more than in any baseline, or whose repeat left a wrong final value."""
        sites_with_wrong_value = self._reference.counter.find_stale_sites(self._recording)
        for site in self._usual_sites:
            tally = self._tallies.get(site)
            if tally is None or not _is_judged_by_calls(tally.effect):
                continue
            expected = self._reference.get_highest_count(site)
            surplus = _count_surplus(tally, self._reference.list_tallies(site))
            if is_followed_file(tally.effect):
                surplus = self._files.count_surplus(site, surplus)
            if surplus == 0:  # a repeat wrote nothing new, but it may have restored an outdated value
                if tally.count > expected and site in sites_with_wrong_value:
                    yield from self._judge_surplus(site, tally.effect, tally.count, expected)
            elif self._excuse_if_entries_replaced(site):
                continue
            elif surplus <= tally.doubts:  # every extra change is uncertain
                yield self._describe(Deviation.UNSEEN, site, tally.effect, tally.count, expected)
            elif tally.count > expected and not is_followed_file(tally.effect):
                applied = len(self._recording.list_applied_effects(site))
                yield from self._judge_surplus(site, tally.effect, max(applied, expected + 1), expected)
            else:  # only some of a site's files are left, or some items were added twice and others not at all
                yield from self._judge_surplus(site, tally.effect, expected + surplus, expected)

    def _excuse_if_entries_replaced(self, site: Site) -> bool:
        """Return whether a site's repeat is one half of a harmless pair, where the end state cannot be read.

        A second run deletes a list in Redis, and fills it again. A first run has nothing to delete, so the deleting
        site may be new. It is then marked as explained.
        """
        effect = self._tallies[site].effect
        if not effect.kind.is_store or effect.kind is EffectKind.FILE:
            return False
        extra_rows = self._count_extra_rows(site)
        same_target = [other for other, tally in self._tallies.items() if _is_same_target(tally.effect, effect)]
        removers = [other for other in same_target if self._tallies[other].effect.action is Action.REMOVE]
        if effect.action is Action.REMOVE:
            writers = [other for other in same_target if other not in removers]
            return any(self._count_extra_rows(writer) >= extra_rows for writer in writers)

        removed_rows = sum(max(0, self._count_extra_rows(remover)) for remover in removers)
        if not (effect.action is Action.ADD and 0 < extra_rows <= removed_rows):
            return False
        for remover in removers:
            if remover in self._new_tallies:
                self._new_tallies[remover].changes = 0
        return True

    def _count_extra_rows(self, site: Site) -> int:
        """Return how many more rows a site touched than in any baseline. It is negative if it touched fewer."""
        rows = self._tallies[site].rows
        if site in self._new_tallies:
            return rows
        return rows - max(usual.rows for usual in self._reference.list_tallies(site))

    def _list_unexpected(self) -> Iterator[EffectDifference]:
        """Yield the unexplained changes of new sites. An addition to a target that is always written is a repeat."""
        for site, tally in self._new_tallies.items():
            effect = tally.effect
            if tally.changes <= 0 or site.owner == RELAY or not _is_judged_by_calls(effect):
                continue
            if is_followed_file(effect) and not self._files.count_surplus(site, tally.changes):
                continue
            same_target = [other for other, usual in self._reference.effects.items() if _is_same_target(usual, effect)]
            expected = sum(map(self._reference.get_lowest_count, same_target))
            is_retry = effect.kind is EffectKind.PUBLISH and effect.target == site.owner  # as when it waits for a lock
            if is_retry or (expected and effect.action is Action.ADD):
                yield from self._judge_surplus(site, effect, expected + tally.changes, expected)
            elif not self._publishes_ignored_task(effect):
                yield self._describe(Deviation.UNEXPECTED, site, effect, tally.count)

    def _judge_surplus(self, site: Site, effect: Effect, count: int, expected: int) -> Iterator[EffectDifference]:
        """Yield the difference for an effect that happened too often.

        An extra publication yields nothing if its task is ignored or postponed, or ran with its own effects recorded.
        """
        if effect.kind is EffectKind.PUBLISH and effect.target in self._reference.postponed_tasks:
            return
        if effect.kind is not EffectKind.PUBLISH:
            deviation = Deviation.UNSEEN if effect.action is Action.UNSURE else Deviation.REPEATED
            yield self._describe(deviation, site, effect, count, expected)
        elif not self._recording.tasks.get(effect.target) and not self._publishes_ignored_task(effect):
            yield self._describe(Deviation.UNSEEN, site, effect, count, expected)

    def _list_altered(self, sites: Iterable[Site], *, compares_fields: bool) -> Iterator[EffectDifference]:
        """Yield the effects whose text or stored values differ from what two or more baselines agree on."""
        baselines = self._reference.recordings
        if len(baselines) < 2:
            return
        for site in sites:
            crashed = self._recording.list_applied_effects(site)
            if not crashed or self._reference.get_lowest_count(site) == 0:
                continue
            usual = [baseline.list_applied_effects(site) for baseline in baselines]
            fields = list_changed_fields(usual, crashed) if compares_fields else []
            if fields or has_other_words(usual, crashed):
                yield self._describe(Deviation.ALTERED, site, _name_columns(crashed[0], fields))

    def _list_unseen(self, rows: RowComparison) -> list[EffectDifference]:
        """Return the effects that cannot be judged.

        An interrupted effect always counts. If its owner was disrupted, so does an effect of an unseen kind, an effect
        whose count varies between baselines, and a cache entry that got a second value.
        """
        effects = self._reference.effects | {site: tally.effect for site, tally in self._tallies.items()}
        doubtful = {}
        for site, effect in effects.items():
            varies = site.owner != WEB and self._reference.has_varying_count(site)
            is_uncountable = varies and not (rows.is_judged_by_values(site) or self._files.is_clean_up(site))
            if is_uncountable or not effect.kind.is_seen:
                doubtful[site] = effect
        doubtful |= _find_changed_caches(self._recording)
        unseen = {site: effect for site, effect in doubtful.items() if site.owner in self._disrupted}
        unseen |= self._interrupted
        return [self._describe(Deviation.UNSEEN, site, effect) for site, effect in unseen.items()]

    def _describe(
        self, deviation: Deviation, site: Site, effect: Effect, count: int = 0, expected: int = 0
    ) -> EffectDifference:
        caller = self._reference.find_caller(effect)
        own_line = self._reference.effects.get(site, effect).own_line
        task = self._reference.name_owner(site.owner)
        return EffectDifference(
            deviation, task, effect.kind, effect.target, effect.where, count, expected, caller, own_line=own_line
        )


def _is_judged_by_calls(effect: Effect) -> bool:
    """Return whether an effect is known only from its call. That includes the SQL of an agent that reads no rows."""
    return effect.kind.is_seen and effect.changes is None


def _count_surplus(tally: Tally, usual_tallies: Sequence[Tally]) -> int:
    """Return how many more changes a site made than in any baseline, or how many more copies of an item it added."""
    extra_changes = 0
    if tally.count > max(usual.count for usual in usual_tallies):
        extra_changes = tally.changes - max(usual.changes for usual in usual_tallies)
    extra_copies = 0
    if tally.effect.action is Action.ADD and tally.changes == tally.count:
        extra_copies = tally.copies - max(usual.copies for usual in usual_tallies)
    return max(extra_changes, extra_copies, 0)


def _name_columns(effect: Effect, fields: Sequence[str]) -> Effect:
    """Add the names of columns to an effect's target, as in `orders (state, total)`."""
    names = [field.partition(" ")[2] for field in fields]  # a field is a digest, and then its name if it is a column
    columns = ", ".join(name for name in names if name)
    if not columns:
        return effect
    return effect._replace(target=f"{effect.target} ({columns})")


def _find_changed_caches(recording: Recording) -> dict[Site, Effect]:
    """Return the sites of tasks that gave a cache's entry a second value. It may be a counter, or just a newer copy."""
    first_writes: dict[tuple[Site, str], Effect] = {}
    changed = {}
    for write in recording.effects:
        effect = write.effect
        if write.owner == WEB or effect.kind is not EffectKind.REDIS or effect.action is not Action.CACHE:
            continue
        first = first_writes.setdefault((write.site, effect.item), effect)
        if not all(are_equal(value, first.values.get(name, ())) for name, value in effect.values.items()):
            changed[write.site] = effect
    return changed


def _is_same_target(effect: Effect, other: Effect) -> bool:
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
