"""Compare the outbox, the ledger and the text files, and report every discrepancy."""

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.messages import Hop, Status
from experimento.reconciliation.evidence import NO_LINE, LedgerRows, Mask, Scope, SuiteSnapshot
from experimento.reconciliation.findings import Discrepancies, Discrepancy, Kind, ReconciliationReport, Witness
from experimento.reconciliation.id_columns import IdColumns, Integers
from experimento.reconciliation.reconcile_answers import compare_answers
from experimento.reconciliation.reconcile_events import compare_events
from experimento.reconciliation.rewording import adopt_reworded_lines, advise_new_files

# Required and forbidden hop bits for each status. A row with any other status counts as altered.
_REQUIRED = {Status.UNAVAILABLE: 0b011111, Status.AVAILABLE: 0b011111, Status.UNANSWERED: 0b100001, Status.IN_FLIGHT: 0}
_FORBIDDEN = {
    Status.UNAVAILABLE: 0b100000,
    Status.AVAILABLE: 0b100000,
    Status.UNANSWERED: 0b010000,
    Status.IN_FLIGHT: 0b110000,
}


def reconcile(evidence: SuiteSnapshot, wanted: IdColumns | None = None) -> ReconciliationReport:
    """Reconcile all known checks, or only the `wanted` ids, each of which must appear in some source.

    1. Each id has exactly one outcome. An id that is neither finished nor in the outbox is lost.
    2. Each ledger row is internally consistent.
    3. Each ledger event has its line in `logs.txt`, and each line has its event.
    4. The ledger's answers match the lines of `call_center_status.txt`, in order.
    """
    scope = Scope(evidence, wanted)
    findings = Discrepancies()
    rows = evidence.rows
    pending = np.zeros(len(rows.ids), dtype=bool)
    positions = rows.ids.positions(evidence.pending)
    pending[positions[positions >= 0]] = True
    ended = np.isin(rows.status, (Status.AVAILABLE, Status.UNAVAILABLE, Status.UNANSWERED))
    lost = scope.rows & ~ended & ~pending
    waiting = evidence.pending.holds(scope.outside)
    unknown = scope.outside.subset(~waiting)
    was_cut = np.array([unknown.text(index) <= evidence.cut.up_to for index in range(len(unknown))], dtype=bool)
    vanished = unknown.subset(~was_cut)
    cut = int(was_cut.sum())
    _report_lost_checks(rows, np.flatnonzero(lost), vanished, findings)
    _check_rows(rows, scope.rows, findings)
    evidence, reworded_statuses = adopt_reworded_lines(evidence, scope, findings)
    compare_events(evidence, scope, findings)
    compare_answers(evidence, scope, findings, reworded_statuses)
    lines = {Witness.LOGS: evidence.logs.count if evidence.logs is not None else 0}
    lines[Witness.ANSWERS] = len(evidence.answers) if evidence.answers is not None else 0
    by_status = {status: int((scope.rows & (rows.status == status)).sum()) for status in Status}
    return ReconciliationReport(
        accepted=None if wanted is None else len(wanted),
        checks=int(scope.rows.sum()) + len(scope.outside) + (evidence.cut.total if wanted is None else 0),
        available=by_status[Status.AVAILABLE],
        unavailable=by_status[Status.UNAVAILABLE],
        unanswered=by_status[Status.UNANSWERED],
        in_flight=int((scope.rows & ~ended & pending).sum() + waiting.sum()),
        lost_checks=int(lost.sum()) + len(vanished),
        cut=evidence.cut.total if wanted is None else cut,
        leaving=int((scope.rows & ended & pending).sum()),
        archived=_count_archived_lines(evidence),
        lines={witness.value: number for witness, number in lines.items()},
        counts=findings.counts,
        findings=tuple(findings.kept),
        notes=(
            *evidence.notes,
            *([advise_new_files()] if any(finding.is_reworded for finding in findings.kept) else []),
            *_describe_named_checks(int((scope.rows & rows.ids.named).sum() + scope.outside.named.sum())),
        ),
    )


def _describe_named_checks(named: int) -> list[str]:
    """Return a note that explains why the answers file has fewer lines than there are answers."""
    text = ngettext(
        "{n} consulta es de un destino con nombre: está en logs.txt, pero no en call_center_status.txt.",
        "{n} consultas son de destinos con nombre: están en logs.txt, pero no en call_center_status.txt.",
        named,
        n=count(named),
    )
    return [text] if named else []


def _report_lost_checks(rows: LedgerRows, lost: Integers, vanished: IdColumns, findings: Discrepancies) -> None:
    def describe_broken_trail(index: int) -> Discrepancy:
        row = int(lost[index])
        hop = Hop(max((int(rows.hops[row]) & 0b111111).bit_length(), 1))
        detail = _(
            "el rastro termina en el salto {hop:d} ({component}) y ya no está en el outbox",
            hop=hop,
            component=_(hop.component),
        )
        return Discrepancy(Kind.LOST, Witness.LEDGER, hop, (rows.ids.text(row),), detail)

    def describe_untraced(index: int) -> Discrepancy:
        detail = _("aceptada, pero ni el outbox ni el libro de registro la conocen")
        return Discrepancy(Kind.LOST, Witness.OUTBOX, None, (vanished.text(index),), detail)

    findings.add_each(Kind.LOST, Witness.LEDGER, np.ones(len(lost), dtype=np.int64), describe_broken_trail)
    findings.add_each(Kind.LOST, Witness.OUTBOX, np.ones(len(vanished), dtype=np.int64), describe_untraced)


def _check_rows(rows: LedgerRows, in_scope: Mask, findings: Discrepancies) -> None:
    wrong_bits = np.where(np.isin(rows.status, list(Status)), 0, 0b010000)
    for status in Status:
        bits = (_REQUIRED[status] & ~rows.hops) | (_FORBIDDEN[status] & rows.hops)
        wrong_bits |= np.where(rows.status == status, bits, 0)
    for hop in list(Hop)[1:]:  # the time of hop 1 is in the id
        has_time = (rows.times[hop - 1] != 0).astype(np.int64)
        wrong_bits |= (rows.hops >> (hop - 1) & 1 ^ has_time) << (hop - 1)
    wrong_bits |= np.where(~_mask_answered_checks(rows) & (rows.line != NO_LINE), 0b010000, 0)
    wrong_bits |= rows.archived & ~rows.hops
    inconsistent = np.flatnonzero(in_scope & (wrong_bits != 0))

    def describe_row(index: int) -> Discrepancy:
        row = int(inconsistent[index])
        bits = int(wrong_bits[row]) & 0b111111
        hop = Hop((bits & -bits).bit_length()) if bits else None
        detail = _(
            "la fila se contradice: estado {status}, saltos {hops:06b}, línea {line}",
            status=rows.status[row],
            hops=rows.hops[row],
            line=rows.line[row],
        )
        return Discrepancy(Kind.ALTERED, Witness.LEDGER, hop, (rows.ids.text(row),), detail)

    findings.add_each(Kind.ALTERED, Witness.LEDGER, np.ones(len(inconsistent), dtype=np.int64), describe_row)


def _mask_answered_checks(rows: LedgerRows) -> Mask:
    """Return a mask of the checks that wrote to `call_center_status.txt`: the call center's answered ones."""
    return np.isin(rows.status, (Status.AVAILABLE, Status.UNAVAILABLE)) & ~rows.ids.named


def _count_archived_lines(evidence: SuiteSnapshot) -> int:
    """Count the lines that the present files are not expected to hold."""
    rows = evidence.rows
    archived_hops = rows.hops if evidence.logs is None else rows.archived
    plain = evidence.plain_archived + (len(evidence.plain) if evidence.logs is None else 0)
    answered = _mask_answered_checks(rows)
    answers = answered if evidence.answers is None else answered & (rows.line == NO_LINE)
    return int(np.bitwise_count(archived_hops).sum()) + plain + int(answers.sum())
