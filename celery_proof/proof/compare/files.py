"""Judge a request's files by what is left of them at the end.

A retry clears its folder and writes `index.html` again. That is one more removal and one more write than usual, but
it leaves what one run leaves. A file is known only by the digest of its path, so its history stands for its content.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.model.recording import RELAY, OwnedEffect, Recording, Site, removes_file


def is_followed_file(effect: Effect) -> bool:
    """Return whether an effect changes a known path. A write to a file that was already open has none."""
    return effect.kind is EffectKind.FILE and bool(effect.item) and effect.action is not Action.CACHE


def drop_compaction(writes: Sequence[OwnedEffect]) -> list[OwnedEffect]:
    """Leave out the older files that a line removes while it writes new ones.

    A search index merges its segments in every fifth request, whether or not that request has a fault.
    """
    written = [write for write in writes if write.effect.kind is EffectKind.FILE and not removes_file(write.effect)]
    writing_sites = {write.site for write in written}
    own_files = {(write.owner, write.effect.item) for write in written}
    return [
        write for write in writes if write.site not in writing_sites or (write.owner, write.effect.item) in own_files
    ]


@dataclass
class _FileHistory:
    """What a request did to one path."""

    changes: list[OwnedEffect] = field(default_factory=list)
    is_carried_over: bool = False  # a run read the file, removed it and wrote it again, perhaps with what it had read
    content: list[OwnedEffect] = field(default_factory=list)  # the last write from its start, and the appends since
    older_removal: OwnedEffect | None = None  # the request found the file there, and removed it without writing it
    was_written: bool = False
    consumed: list[OwnedEffect] = field(default_factory=list)  # the writes that something else took away
    rewritten: list[OwnedEffect] = field(default_factory=list)  # those that were overwritten, maybe with the same text

    def apply(self, change: OwnedEffect) -> None:
        effect = change.effect
        follows_removal = bool(self.changes) and not self.content
        self.is_carried_over |= follows_removal and effect.action is Action.UNSURE
        self.changes.append(change)
        if effect.action is Action.REMOVE:
            if not self.was_written:
                self.older_removal = change
            self.content = []
            self.rewritten = []
            return
        if effect.is_new:
            self.consumed += self.content
            self.content = []
        elif effect.action is Action.SET:
            self.rewritten += [write for write in self.content if not _is_replaced_by_other_text(write, change)]
            self.content = []
        self.content.append(change)
        self.was_written = True

    @property
    def lasting(self) -> list[OwnedEffect]:
        """The effects that decide how the file ends, or may."""
        if self.is_carried_over and self.content:
            return self.changes
        if self.older_removal and not self.content:
            return [self.older_removal]
        return self.content


def _is_replaced_by_other_text(write: OwnedEffect, later: OwnedEffect) -> bool:
    """A task writes `done`, and its second run writes `started`. Two tasks may write one file in either order."""
    are_texts_known = bool(write.effect.parts and later.effect.parts)
    return write.owner == later.owner and are_texts_known and write.effect.parts != later.effect.parts


class RequestFiles:
    """The files that one request changed. Each counter is by site."""

    def __init__(self, recording: Recording) -> None:
        histories = defaultdict[str, _FileHistory](_FileHistory)
        changes = drop_compaction(recording.effects)
        for change in changes:
            if is_followed_file(change.effect) and change.owner != RELAY:
                histories[change.effect.item].apply(change)
        self.left_paths = {path for path, history in histories.items() if history.content}
        self.older_removals = {path: file.older_removal for path, file in histories.items() if file.older_removal}
        self.lasting = Counter(change.site for history in histories.values() for change in history.lasting)
        self.rewritten = Counter(write.site for history in histories.values() for write in history.rewritten)
        self.consumed = Counter(write.site for history in histories.values() for write in history.consumed)

        # A child process, or the rename of a whole folder, also moves files away without a record of each.
        has_unseen_work = not all(effect.kind.is_seen for _owner, effect in recording.effects)
        has_removed_unknown_path = bool(self.older_removals) or len(changes) < len(recording.effects)
        if has_unseen_work or has_removed_unknown_path:
            self.consumed.clear()


class FileComparison:
    """The files of one request and those of the baselines."""

    def __init__(self, baselines: Sequence[RequestFiles], recording: Recording) -> None:
        self._baselines = baselines
        self._files = RequestFiles(recording)
        self._clearing_sites = _find_clearing_sites(baselines)

    def count_surplus(self, site: Site, extra_effects: int) -> int:
        """Return how many of a site's extra effects are left at the end, or were consumed by another process.

        A task drops `order.xml` into a spool, an uploader takes it, and the retry drops it again. That is a repeat.
        """
        if site in self._clearing_sites:
            return 0
        extra_lasting = self._files.lasting[site] - max(usual.lasting[site] for usual in self._baselines)
        extra_consumed = self._files.consumed[site] - max(usual.consumed[site] for usual in self._baselines)
        return max(0, min(extra_effects, extra_lasting)) + max(0, extra_consumed)

    def count_shortfall(self, site: Site) -> int:
        """Return how many of a site's usual writes are not left at the end, as when a retry only clears the folder."""
        if site in self._clearing_sites:
            return 0
        left = self._files.lasting[site] + self._files.rewritten[site] + self._files.consumed[site]
        return max(0, min(usual.lasting[site] for usual in self._baselines) - left)

    def is_clean_up(self, site: Site) -> bool:
        """Return whether a site removes what the previous request wrote, and so may find nothing."""
        return site in self._clearing_sites

    def can_do_without(self, sites: Collection[Site]) -> bool:
        """Return whether the files end as usual without some effects of these sites, such as a write of `started`."""
        if not sites:
            return True
        return any(self._files.lasting == usual.lasting for usual in self._baselines)


def _find_clearing_sites(baselines: Sequence[RequestFiles]) -> set[Site]:
    """Return the sites that remove the files which the previous baseline left. Earlier trials decide how many."""
    return {
        removal.site
        for previous, baseline in pairwise(baselines)
        for path, removal in baseline.older_removals.items()
        if path in previous.left_paths
    }
