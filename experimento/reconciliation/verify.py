"""Entry points that reconcile a log directory with the outbox, for `verify` and for every run."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from comun import store
from comun.messages import Status
from comun.store.outbox import Outbox
from experimento.reconciliation.evidence import SuiteSnapshot
from experimento.reconciliation.findings import ReconciliationReport
from experimento.reconciliation.id_columns import IdColumns
from experimento.reconciliation.ledger_files import take_snapshot
from experimento.reconciliation.reconcile import reconcile
from experimento.runs import trails
from experimento.supervision.running import Running


def reconcile_suite(suite: Running, ids: Iterable[str] | None = None) -> ReconciliationReport:
    """Reconcile all checks of a suite, or only the accepted `ids`.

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
    """Reconcile a directory with the outbox that `read_outbox` returns. The suite may be running.

    The outbox is read before the ledger, because a check leaves the outbox only after the ledger records its end.
    """
    wanted = None if ids is None else IdColumns.from_texts(ids)
    evidence = take_snapshot(logs_dir, IdColumns.from_texts(read_outbox()))
    return reconcile(_add_new_checks(evidence, logs_dir, read_outbox), wanted)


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
