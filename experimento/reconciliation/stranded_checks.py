"""Find the accepted checks that wait for another store than the suite's. No running process will answer them."""

from pathlib import Path
from typing import NamedTuple

from comun import store
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.ledger_format import LEDGER
from comun.store.intake_files import OtherStore, list_other_stores
from comun.store.outbox import Outbox
from experimento.supervision.broker import SOCKET


class StrandedChecks(NamedTuple):
    """Checks that got 200, and have no answer. The six terminals may have used a Redis that `up` does not."""

    ids: list[str]
    store: OtherStore

    def describe(self) -> str:
        problem = ngettext(
            "{n} consulta aceptada con otro broker sigue sin respuesta.",
            "{n} consultas aceptadas con otro broker siguen sin respuesta.",
            len(self.ids),
            n=count(len(self.ids)),
        )
        discarding = _("Para descartarlas, borre los archivos {pattern}", pattern=self.store.files)
        return f"{problem} {self._describe_cure()} {discarding}"

    def _describe_cure(self) -> str:
        setting = self.store.setting
        if not setting:
            return _("Para que se respondan, arranque la suite con el BROKER_URL que tenía entonces.")
        if self.store.url.endswith(SOCKET):  # the embedded broker
            return _("Para que se respondan, arranque la suite sin {setting}.", setting=setting)
        return _(
            "Para que se respondan, arranque ese Redis, aunque esté vacío, y la suite con "
            "{setting}={url} en su entorno.",
            setting=setting,
            url=self.store.url,
        )


def find_stranded_checks(var_dir: Path, logs_dir: Path, store_url: str) -> list[StrandedChecks]:
    """Return them by store. Raises StoreUnavailable, LedgerUnreadable, FilesUnavailable or NewerFormat."""
    stranded = []
    for other in list_other_stores(var_dir, store_url):
        # One Redis can have two addresses. The outbox comes first, because a check goes from there to the ledger.
        in_flight = Outbox(store.connect(store_url)).in_flight(other.ids)
        if ids := _drop_ended(sorted(set(other.ids).difference(in_flight)), logs_dir):
            stranded.append(StrandedChecks(ids, other))
    return stranded


def _drop_ended(ids: list[str], logs_dir: Path) -> list[str]:
    """An API that was killed keeps the ids of checks that the other roles went on to answer."""
    if not (ids and (logs_dir / LEDGER).exists()):
        return ids
    from experimento.runs.trails import read_ledger_trails  # noqa: PLC0415 an ordinary `up` does without it

    trails = read_ledger_trails(logs_dir, ids)
    ended = {check_id for check_id, trail in trails.items() if trail.status is not None}
    return [check_id for check_id in ids if check_id not in ended]
