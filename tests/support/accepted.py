"""A `Results` that adds each check to the outbox before settling it, as the real request path does."""

from collections.abc import Sequence

from comun.checks import Check
from comun.store.outbox import Outbox
from monitor.results import Results


class AcceptedResults(Results):
    """Puts each check into the outbox before it is settled."""

    def settle(self, checks: Sequence[Check]) -> tuple[list[Check], list[bool]]:
        """Accept, then settle."""
        Outbox(self._client).add([check.id for check in checks], 0)
        return super().settle(checks)
