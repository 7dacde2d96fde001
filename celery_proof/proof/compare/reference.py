"""Sum up what the baselines did at each site. `comparison` defines the terms."""

from collections.abc import Collection, Sequence

from celery_accounting.effects.record import Effect
from celery_proof.proof.compare.changes import ChangeCounter, Tally
from celery_proof.proof.compare.files import RequestFiles
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.recording import Owner, Recording, Site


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

    def name_owner(self, owner: Owner) -> str:
        """Return the name under which a report shows a task or the web server."""
        return owner if isinstance(owner, str) else self._web

    def is_stable(self, owner: Owner, site: str) -> bool:
        """Return whether every baseline had a site equally often."""
        counts = {len(recording.select_site(Site(owner, site))) for recording in self.recordings}
        return len(counts) == 1

    def find_caller(self, effect: Effect) -> str:
        """Return the innermost calling line that distinguishes an effect from others on its source line, or "".

        A receipt and a reminder are both mailed by one line of `notify()`. The lines that call it tell them apart.
        """
        stacks = [other.stack for other in self.effects.values() if other.where == effect.where]
        calling_lines = effect.stack[1:]
        for depth, line in enumerate(calling_lines, start=1):
            is_shared = all(depth < len(stack) and stack[depth] == line for stack in stacks)
            if not is_shared:
                return line
        return ""

    def list_tallies(self, site: Site) -> list[Tally]:
        """Return a known site's tally in each baseline. It is empty where the site did not occur."""
        return [tallies.get(site) or Tally(self.effects[site]) for tallies in self._tallies]

    def get_lowest_count(self, site: Site) -> int:
        """Return the fewest effects that a usual site has in any baseline."""
        return min(tally.count for tally in self.list_tallies(site))

    def get_highest_count(self, site: Site) -> int:
        """Return the most effects that a site has in any baseline, which is 0 for a new site."""
        if site not in self.effects:
            return 0
        return max(tally.count for tally in self.list_tallies(site))

    def has_varying_count(self, site: Site) -> bool:
        """Return whether the baselines disagree on a site's count, as for a loop over all open orders."""
        if site not in self.effects:
            return False
        counts = {tally.count for tally in self.list_tallies(site)}
        return len(counts) > 1
