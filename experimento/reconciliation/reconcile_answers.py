"""Compare the ledger's answers, in line order, with `call_center_status.txt`."""

from collections.abc import Iterable, Sequence

import numpy as np

from comun.i18n.language import N_, _
from comun.messages import Hop, Status
from experimento.reconciliation.alignment import Region, differences
from experimento.reconciliation.evidence import NO_LINE, Evidence
from experimento.reconciliation.findings import CANDIDATES_KEPT, Finding, Findings, Kind, Witness
from experimento.reconciliation.id_columns import Integers
from experimento.reconciliation.log_lines import Statuses
from experimento.reconciliation.scope import Mask, Scope

GAP = -2  # a line number that the ledger counts but no row has


def compare_answers(evidence: Evidence, scope: Scope, findings: Findings) -> None:
    """Report every missing, surplus or altered line of the answers file."""
    if evidence.answers is None:
        return
    expected, owners = _expected(evidence, scope, findings, len(evidence.answers))
    if not np.array_equal(expected, evidence.answers):
        in_scope, known = np.full(len(owners), scope.everything), owners >= 0
        in_scope[known] = scope.rows[owners[known]]
        judge = _Judge(evidence, expected, owners, evidence.answers, in_scope)
        for region in differences(expected, evidence.answers):
            # Attribute a region of purely surplus lines to the checks on both sides of it.
            beside = 0 if region.b > region.a else 1
            if scope.everything or in_scope[max(region.a - beside, 0) : region.b + beside].any():
                for finding in judge.findings(region):
                    findings.add(finding)


def _expected(evidence: Evidence, scope: Scope, findings: Findings, seen: int) -> tuple[Statuses, Integers]:
    """Return the status that each line should show and the row that it belongs to (-1: none)."""
    rows, written = evidence.rows, evidence.answers_written
    numbered = np.flatnonzero(rows.line != NO_LINE)
    size = min(written, len(numbered) + seen)  # a corrupt count must not cause a huge allocation
    numbers = rows.line[numbered]
    good = (numbers >= 0) & (numbers < size)
    expected = np.full(size, GAP, dtype=np.int8)
    owners = np.full(size, -1, dtype=np.int64)
    expected[numbers[good]] = rows.status[numbered[good]]
    owners[numbers[good]] = numbered[good]
    claims = np.bincount(numbers[good], minlength=size)
    shared = np.zeros(len(numbered), dtype=bool)
    shared[good] = claims[numbers[good]] > 1
    wrong = numbered[(~good | shared) & scope.rows[numbered]]

    def make(index: int) -> Finding:
        row = int(wrong[index])
        detail = _(
            "el libro le da la línea {line} de {written}, que es de otra consulta o no existe",
            line=rows.line[row],
            written=written,
        )
        return Finding(Kind.ALTERED, Witness.LEDGER, Hop.RECEIVED, (rows.ids.text(row),), detail)

    findings.add_each(Kind.ALTERED, Witness.LEDGER, np.ones(len(wrong), dtype=np.int64), make)
    return expected, owners


class _Judge:
    """Classify the discrepancies in a region where the ledger and the file differ."""

    def __init__(self, evidence: Evidence, expected: Statuses, owners: Integers, seen: Statuses, meant: Mask) -> None:
        self._ids, self._first = evidence.rows.ids, evidence.first_answer
        self._place = evidence.answers_place
        self._expected, self._owners, self._seen, self._meant = expected, owners, seen, meant

    def findings(self, region: Region) -> Iterable[Finding]:
        """Compare line by line if the lengths match; otherwise compare the count of each status."""
        a, b, c, d = region
        if b - a == d - c:
            for offset in np.flatnonzero((self._expected[a:b] != self._seen[c:d]) & self._meant[a:b]):
                yield self._different(a + int(offset), c + int(offset))
            return
        balance = {
            value: int((self._expected[a:b] == value).sum()) - int((self._seen[c:d] == value).sum())
            for value in np.union1d(self._expected[a:b], self._seen[c:d]).tolist()
        }
        missing = [value for value, count in balance.items() for _ in range(count)]
        surplus = [value for value, count in balance.items() for _ in range(-count)]
        altered = min(len(missing), len(surplus))
        changed = N_("en lugar de «{wanted}» dice otra cosa ({where})")
        yield from self._grouped(Kind.ALTERED, region, missing[:altered], changed)
        yield from self._grouped(
            Kind.LOST, region, missing[altered:], N_("falta «{wanted}» ({where})"), missing[:altered]
        )
        extra = N_("sobra «{wanted}» ({where})")
        for value in dict.fromkeys(surplus[altered:]):
            kind = Kind.DUPLICATED if (self._expected[a:b] == value).any() else Kind.UNEXPECTED
            yield from self._grouped(kind, region, [v for v in surplus[altered:] if v == value], extra)

    def _grouped(
        self, kind: Kind, region: Region, values: list[int], sentence: str, told: Sequence[int] = ()
    ) -> Iterable[Finding]:
        a, b, c, d = region
        for value in dict.fromkeys(values):
            candidates, count = np.flatnonzero(self._expected[a:b] == value) + a, values.count(value)
            if kind in (Kind.LOST, Kind.ALTERED):  # report no more checks than are in scope
                in_scope = candidates[self._meant[candidates]]
                candidates, count = (
                    in_scope if count == len(candidates) else candidates,
                    min(count, len(in_scope) - told.count(value)),
                )
                if count <= 0:
                    continue
            ids = tuple(self._ids.text(int(row)) for row in self._owners[candidates[:CANDIDATES_KEPT]] if row >= 0)
            where = (
                _("línea {n}", n=self._number(c))
                if d - c <= 1
                else _("líneas {first} a {last}", first=self._number(c), last=self._number(d - 1))
            )
            detail = _(sentence, wanted=_text(value), where=where)
            if len(ids) > count:
                detail = _("{detail}; es de una de {n} consultas seguidas", detail=detail, n=len(ids))
            yield Finding(kind, Witness.ANSWERS, Hop.RECEIVED, ids, detail, count)

    def _number(self, index: int) -> str:
        return self._place(index + self._first)

    def _different(self, index: int, line: int) -> Finding:
        row, shown = int(self._owners[index]), _text(int(self._seen[line]))
        if row < 0:
            detail = _(
                "línea {line}: «{shown}» no es de ninguna fila del libro de registro",
                line=self._number(line),
                shown=shown,
            )
            return Finding(Kind.UNEXPECTED, Witness.ANSWERS, Hop.RECEIVED, (), detail)
        detail = _(
            "línea {line}: dice «{shown}» y debería decir «{wanted}»",
            line=self._number(line),
            shown=shown,
            wanted=_text(int(self._expected[index])),
        )
        return Finding(Kind.ALTERED, Witness.ANSWERS, Hop.RECEIVED, (self._ids.text(row),), detail)


def _text(value: int) -> str:
    return Status(value).text if value in list(Status) else _("texto ajeno")
