"""Entry points that reconcile a log directory with the outbox, for `verify` and for every run."""

import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from comun import store
from comun.config.settings import Settings
from comun.i18n.language import _
from comun.messages import Status
from comun.store.intake_files import FOLDER, SWEEP_PERIOD, list_other_folders, read_saved_ids
from comun.store.outbox import Outbox
from experimento.reconciliation.evidence import SuiteSnapshot
from experimento.reconciliation.findings import ReconciliationReport
from experimento.reconciliation.id_columns import IdColumns
from experimento.reconciliation.ledger_files import take_snapshot
from experimento.reconciliation.reconcile import reconcile
from experimento.reconciliation.stranded_checks import find_stranded_checks
from experimento.runs import trails
from experimento.supervision.running import Running

_POLL_PAUSE = 0.1  # seconds


def reconcile_all(suite: Running, settings: Settings) -> ReconciliationReport:
    """Reconcile all checks of a suite, with those that only the API's intake files have.

    Raises StoreUnavailable, LedgerUnreadable or FilesUnavailable.
    """
    client = store.connect(suite.store, timeout=10)
    read_outbox = Outbox(client).all_ids
    others = list_other_folders(settings.var_dir, suite.store, client)
    unseen = [folder for folder in others if not folder.is_at(Path(folder.var_dir))]
    var_dirs = [settings.var_dir, *(Path(folder.var_dir) for folder in others if folder not in unseen)]

    def read_saved() -> list[str]:
        return [check_id for var_dir in var_dirs for check_id in read_saved_ids(var_dir, suite.store) or ()]

    saved_ids = read_saved()  # first, because a check goes from there to the outbox, and on to the ledger
    stranded = find_stranded_checks(settings.var_dir, suite.logs_dir, suite.store)
    evidence = _take_evidence(suite.logs_dir, read_outbox)

    saved = IdColumns.from_texts(check_id for check_id in saved_ids if check_id > evidence.cut.up_to)
    untraced = saved.subset(~evidence.pending.holds(saved) & ~evidence.rows.ids.holds(saved))
    missing = _wait_for_writes(untraced, read_saved, read_outbox, settings.accept_timeout)
    notes = list(evidence.notes)
    if len(missing):
        notes.append(_("La API guarda en VAR_DIR consultas que el broker ha perdido. Arránquela, y las reenviará."))
    for checks in stranded:
        stranded_ids = IdColumns.from_texts(checks.ids)
        missing = missing.joined(stranded_ids.subset(~evidence.rows.ids.holds(stranded_ids)))
        notes.append(checks.describe())
    if read_saved_ids(settings.var_dir, suite.store) is None:
        text = _(
            "No se ve en VAR_DIR={var_dir} el archivo de consultas aceptadas de cada API, así que no se sabe si falta "
            "alguna que el broker haya perdido. Con --ids se comprueban las que usted indique.",
            var_dir=settings.var_dir,
        )
        notes.append(text)
    for folder in unseen:
        peer_note = settings.var_dir / FOLDER / f"*-{folder.token}.peer"
        text = _(
            "No se ve el archivo de consultas aceptadas de la API de {host}, en {var_dir}, así que no se sabe si falta "
            "alguna suya. Ejecute verify allí. Si esa API ya no existe, borre {note}.",
            host=folder.host,
            var_dir=folder.var_dir,
            note=peer_note,
        )
        notes.append(text)
    return reconcile(replace(evidence, missing=missing, notes=tuple(notes)))


def _wait_for_writes(
    suspects: IdColumns,
    read_saved: Callable[[], list[str]],
    read_outbox: Callable[[], list[str]],
    timeout: float,
) -> IdColumns:
    """Return the saved checks that stay out of the outbox. A running API writes or refuses each within `timeout`."""
    deadline = time.monotonic() + timeout + SWEEP_PERIOD
    while len(suspects) and time.monotonic() < deadline:
        time.sleep(_POLL_PAUSE)
        suspects = suspects.subset(~IdColumns.from_texts(read_outbox()).holds(suspects))
        suspects = suspects.subset(IdColumns.from_texts(read_saved()).holds(suspects))
    return suspects


def reconcile_suite(suite: Running, ids: Iterable[str]) -> ReconciliationReport:
    """Reconcile the accepted `ids` of a suite.

    Raises StoreUnavailable, LedgerUnreadable, or MalformedMessage for an invalid id.
    """
    outbox = Outbox(store.connect(suite.store, timeout=10))  # its reply may have a hundred thousand ids
    return reconcile_directory(suite.logs_dir, outbox.all_ids, ids)


def reconcile_run(suite: Running, ids: Iterable[str]) -> dict[str, Any]:
    """Reconcile a run's accepted checks, and return the report as stored in the run folder."""
    return reconcile_suite(suite, ids).as_dict()


def reconcile_directory(
    logs_dir: Path, read_outbox: Callable[[], Iterable[str]], ids: Iterable[str] | None = None
) -> ReconciliationReport:
    """Reconcile a directory with the outbox that `read_outbox` returns. The suite may be running."""
    wanted = None if ids is None else IdColumns.from_texts(ids)
    return reconcile(_take_evidence(logs_dir, read_outbox), wanted)


def _take_evidence(logs_dir: Path, read_outbox: Callable[[], Iterable[str]]) -> SuiteSnapshot:
    """The outbox is read before the ledger, because a check leaves the outbox only after the ledger records its end."""
    evidence = take_snapshot(logs_dir, IdColumns.from_texts(read_outbox()))
    return _add_new_checks(evidence, logs_dir, read_outbox)


def _add_new_checks(evidence: SuiteSnapshot, logs_dir: Path, read_outbox: Callable[[], Iterable[str]]) -> SuiteSnapshot:
    """Add to `pending` the checks accepted between reading the outbox and reading the ledger.

    They are unfinished in the ledger and would look lost. Each is either in the outbox now or has finished since.
    """
    unfinished = evidence.rows.ids.subset(evidence.rows.status == Status.IN_FLIGHT)
    suspects = unfinished.subset(~evidence.pending.holds(unfinished))
    if not len(suspects):
        return evidence
    waiting = IdColumns.from_texts(read_outbox()).holds(suspects)
    texts = [suspects.text(index) for index in range(len(suspects))]
    ended = {
        check_id for check_id, trail in trails.read_ledger_trails(logs_dir, texts).items() if trail.status is not None
    }
    is_accounted_for = waiting | np.array([text in ended for text in texts])
    return replace(evidence, pending=evidence.pending.joined(suspects.subset(is_accounted_for)))
