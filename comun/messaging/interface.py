"""The `Queues` interface, which each broker implements."""

from collections.abc import Sequence
from typing import Any, Protocol, cast

ENTRY = "suite_entry"  # message property with the original entry (truncated) and its length
ENTRY_KEPT = 65_536  # bytes of an entry kept in a dead letter; a truncated one cannot be replayed
Put = tuple[str, str | bytes]  # a queue name, and an entry serialised by `envelope.wrap`


class Queues(Protocol):
    """Publish to and inspect the suite's queues. Broker operations raise StoreUnavailable while it is unreachable."""

    def put(self, messages: Sequence[Put]) -> None:
        """Publish messages and return once the broker has them. After an error, some may have been published."""

    def waiting(self) -> dict[str, int]:
        """Return the length of each queue, excluding unacknowledged messages."""

    def is_busy(self) -> bool:
        """Return whether any queue has a waiting message."""

    def oldest(self) -> dict[str, str | None]:
        """Return the oldest entry of each queue (None if it is empty), or `{}` if the broker cannot peek."""

    def taken(self, request: Any) -> bytes:
        """Return the raw queue entry behind a Celery request, truncated to `ENTRY_KEPT` bytes."""
        return cast(bytes, request.properties[ENTRY][0])

    def keep(self, tags: Sequence[str]) -> None:
        """Renew the visibility timeout of these delivery tags, so that the messages are not redelivered."""
