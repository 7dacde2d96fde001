"""Compare the ledger's answers, in line order, with `call_center_status.txt`."""

from collections.abc import Iterable, Sequence

import numpy as np

from comun.i18n.language import N_, _
from comun.messages import Hop, Status
from experimento.reconciliation.alignment import Region, find_differences
from experimento.reconciliation.evidence import NO_LINE, Mask, Scope, SuiteSnapshot
from experimento.reconciliation.findings import MAX_CANDIDATES, Discrepancies, Discrepancy, Kind, Witness
from experimento.reconciliation.id_columns import Integers
from experimento.reconciliation.log_lines import UNKNOWN, Statuses
from experimento.reconciliation.rewording import make_rewording

GAP = -2  # a line number that the ledger counts but no row has


def compare_answers(
    evidence: SuiteSnapshot, scope: Scope, findings: Discrepancies, reworded: Sequence[Status] = ()
) -> None:
    """Report every missing, surplus or altered line. `reworded` statuses have another text in `logs.txt`."""
    if evidence.answers is None:
        return
    expected, owners = _build_expected_answers(evidence, scope, findings, len(evidence.answers))
    if not np.array_equal(expected, evidence.answers):
        in_scope = np.full(len(owners), scope.everything)
        known = owners >= 0
        in_scope[known] = scope.rows[owners[known]]
        actual = evidence.answers
        if len(actual) == len(expected):
            is_reworded = (actual == UNKNOWN) & np.isin(expected, reworded)
            detail = _("el texto de la respuesta no es el de comun/messages.py")
            if len(rows := owners[is_reworded & in_scope]):
                findings.add(make_rewording(evidence, Witness.ANSWERS, Hop.RECEIVED, detail, rows))
            actual = np.where(is_reworded, expected, actual)
        classifier = _RegionClassifier(evidence, expected, owners, actual, in_scope)
        for region in find_differences(expected, actual):
            # Attribute a region of purely surplus lines to the checks on both sides of it.
            margin = 0 if region.b > region.a else 1
            if scope.everything or in_scope[max(region.a - margin, 0) : region.b + margin].any():
                for finding in classifier.findings(region):
                    findings.add(finding)


def _build_expected_answers(
    evidence: SuiteSnapshot, scope: Scope, findings: Discrepancies, line_count: int
) -> tuple[Statuses, Integers]:
    """Return the status that each line should show and the row that it belongs to (-1: none)."""
    rows = evidence.rows
    written = evidence.answers_written
    numbered = np.flatnonzero(rows.line != NO_LINE)
    size = min(written, len(numbered) + line_count)  # a corrupt count must not cause a huge allocation
    numbers = rows.line[numbered]
    is_valid = (numbers >= 0) & (numbers < size)
    expected = np.full(size, GAP, dtype=np.int8)
    owners = np.full(size, -1, dtype=np.int64)
    expected[numbers[is_valid]] = rows.status[numbered[is_valid]]
    owners[numbers[is_valid]] = numbered[is_valid]
    claims = np.bincount(numbers[is_valid], minlength=size)
    shared = np.zeros(len(numbered), dtype=bool)
    shared[is_valid] = claims[numbers[is_valid]] > 1
    wrong_rows = numbered[(~is_valid | shared) & scope.rows[numbered]]

    def describe_row(index: int) -> Discrepancy:
        row = int(wrong_rows[index])
        detail = _(
            "el libro le da la línea {line} de {written}, que es de otra consulta o no existe",
            line=rows.line[row],
            written=written,
        )
        return Discrepancy(Kind.ALTERED, Witness.LEDGER, Hop.RECEIVED, (rows.ids.text(row),), detail)

    findings.add_each(Kind.ALTERED, Witness.LEDGER, np.ones(len(wrong_rows), dtype=np.int64), describe_row)
    return expected, owners


class _RegionClassifier:
    """Classify the discrepancies in a region where the ledger and the file differ."""

    def __init__(
        self, evidence: SuiteSnapshot, expected: Statuses, owners: Integers, actual: Statuses, in_scope: Mask
    ) -> None:
        self._ids = evidence.rows.ids
        self._first = evidence.first_answer
        self._format_line_number = evidence.answers_place
        self._expected = expected
        self._owners = owners
        self._actual = actual
        self._in_scope = in_scope

    def findings(self, region: Region) -> Iterable[Discrepancy]:
        """Compare line by line if the lengths match; otherwise compare the count of each status."""
        a, b, c, d = region
        if b - a == d - c:
            for offset in np.flatnonzero((self._expected[a:b] != self._actual[c:d]) & self._in_scope[a:b]):
                yield self._report_mismatch(a + int(offset), c + int(offset))
            return
        balance = {
            value: int((self._expected[a:b] == value).sum()) - int((self._actual[c:d] == value).sum())
            for value in np.union1d(self._expected[a:b], self._actual[c:d]).tolist()
        }
        missing = [value for value, count in balance.items() for _ in range(count)]
        surplus = [value for value, count in balance.items() for _ in range(-count)]
        altered = min(len(missing), len(surplus))
        changed = N_("en lugar de «{wanted}» dice otra cosa ({where})")
        yield from self._report_by_status(Kind.ALTERED, region, missing[:altered], changed)
        yield from self._report_by_status(
            Kind.LOST, region, missing[altered:], N_("falta «{wanted}» ({where})"), missing[:altered]
        )
        extra = N_("sobra «{wanted}» ({where})")
        for value in dict.fromkeys(surplus[altered:]):
            kind = Kind.DUPLICATED if (self._expected[a:b] == value).any() else Kind.UNEXPECTED
            yield from self._report_by_status(kind, region, [v for v in surplus[altered:] if v == value], extra)

    def _report_by_status(
        self, kind: Kind, region: Region, values: list[int], sentence: str, reported: Sequence[int] = ()
    ) -> Iterable[Discrepancy]:
        a, b, c, d = region
        for value in dict.fromkeys(values):
            candidates = np.flatnonzero(self._expected[a:b] == value) + a
            count = values.count(value)
            if kind in (Kind.LOST, Kind.ALTERED):  # report no more checks than are in scope
                in_scope = candidates[self._in_scope[candidates]]
                candidates = in_scope if count == len(candidates) else candidates
                count = min(count, len(in_scope) - reported.count(value))
                if count <= 0:
                    continue
            ids = tuple(self._ids.text(int(row)) for row in self._owners[candidates[:MAX_CANDIDATES]] if row >= 0)
            location = (
                _("línea {n}", n=self._format_line(c))
                if d - c <= 1
                else _("líneas {first} a {last}", first=self._format_line(c), last=self._format_line(d - 1))
            )
            detail = _(sentence, wanted=_format_status(value), where=location)
            if len(ids) > count:
                detail = _("{detail}; es de una de {n} consultas seguidas", detail=detail, n=len(ids))
            yield Discrepancy(kind, Witness.ANSWERS, Hop.RECEIVED, ids, detail, count)

    def _format_line(self, index: int) -> str:
        return self._format_line_number(index + self._first)

    def _report_mismatch(self, index: int, line: int) -> Discrepancy:
        row = int(self._owners[index])
        actual_text = _format_status(int(self._actual[line]))
        if row < 0:
            detail = _(
                "línea {line}: «{shown}» no es de ninguna fila del libro de registro",
                line=self._format_line(line),
                shown=actual_text,
            )
            return Discrepancy(Kind.UNEXPECTED, Witness.ANSWERS, Hop.RECEIVED, (), detail)
        detail = _(
            "línea {line}: dice «{shown}» y debería decir «{wanted}»",
            line=self._format_line(line),
            shown=actual_text,
            wanted=_format_status(int(self._expected[index])),
        )
        return Discrepancy(Kind.ALTERED, Witness.ANSWERS, Hop.RECEIVED, (self._ids.text(row),), detail)


def _format_status(value: int) -> str:
    return Status(value).text if value in list(Status) else _("texto ajeno")
