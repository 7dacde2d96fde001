"""Released names that the suite itself no longer uses. Only `aliases.txt` leads here."""

from contextlib import suppress
from functools import partial

from comun.inputs import quantities
from comun.ledger_format import LOGS, PRESENT
from comun.messaging.envelope import NONE, Kinds
from comun.messaging.remote_control import PING, validate_broadcast

PLAIN_ARCHIVED = f"CASE logs WHEN {PRESENT.format(LOGS)} THEN archived ELSE 1 END"
LEGACY_KEY = "suite:receptor-setting"  # the launcher of version 1.0 writes it; nothing reads it
ZERO: Kinds = {int: (0,), NONE: ...}
only_ping = partial(validate_broadcast, only=PING)


def rate_of(text: str) -> float | None:
    """Return the events per second of a rate such as `600/min` or `200`, else None. `1.500` is read as a decimal."""
    with suppress(quantities.QuantityError):
        return quantities.rate(text, strict=False)
    return None
