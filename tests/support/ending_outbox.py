"""An outbox for tests that are about it alone: what is taken out has its end in the store, as on the way."""

from collections.abc import Sequence

from comun import store
from comun.ids import requested_at
from comun.store.outbox import Outbox


class EndingOutbox(Outbox):
    """Keeps an end of each check before it is taken out."""

    def finish(self, ids: Sequence[str]) -> None:
        with store.translated():
            for check_id in ids:
                self._client.hset(f"{store.RESULTS}{requested_at(check_id) // 1_000_000}", check_id, "1")
        super().finish(ids)
