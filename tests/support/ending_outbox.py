"""An outbox for isolated tests: it stores a result for each check it finishes, as the real request path does."""

from collections.abc import Sequence

from comun import store
from comun.ids import requested_at
from comun.store.outbox import Outbox


class EndingOutbox(Outbox):
    """Stores a result for each check before removing it."""

    def finish(self, ids: Sequence[str]) -> None:
        with store.translate_errors():
            for check_id in ids:
                self._client.hset(f"{store.RESULTS}{requested_at(check_id) // 1_000_000}", check_id, "1")
        super().finish(ids)
