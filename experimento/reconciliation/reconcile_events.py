"""Compare the ledger's events with the lines of `logs.txt`, joined on hop and wall-clock time."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import NamedTuple

import numpy as np

from comun.i18n.language import _, ngettext
from comun.messages import Hop
from experimento.reconciliation.evidence import Scope, SuiteSnapshot
from experimento.reconciliation.findings import MAX_CANDIDATES, Discrepancies, Discrepancy, Kind, Witness
from experimento.reconciliation.id_columns import Integers
from experimento.reconciliation.log_lines import TEMPLATES, LogLines, parse_log_lines, parse_wall_time

NOT_OURS = 0  # hop value of a line that matches no template
_NO_TIME = -2  # wall time of a line without a timestamp; -1 marks an out-of-range event time
NumberedLine = tuple[int, bytes]


class MissingLines(NamedTuple):
    """Events without a line: template, wall time and number of missing lines."""

    template: Integers
    wall: Integers
    lacking: Integers


class ForeignLines(NamedTuple):
    """Lines without an event: hop or NOT_OURS, wall time, and number in the file."""

    hop: Integers
    wall: Integers
    number: Integers


def compare_events(evidence: SuiteSnapshot, scope: Scope, findings: Discrepancies) -> None:
    """Report every missing, duplicated, altered or unexpected line of `logs.txt`."""
    if evidence.logs is not None:
        _EventComparison(evidence, evidence.logs, scope, findings).run()


class _EventComparison:
    """A single pass over the templates. Without discrepancies, each costs two sorts and one comparison."""

    def __init__(self, evidence: SuiteSnapshot, lines: LogLines, scope: Scope, findings: Discrepancies) -> None:
        self._rows = evidence.rows
        self._tasks = [task for task, _ in evidence.plain]
        self._lines = lines
        self._scope = scope
        self._findings = findings
        self._walls = evidence.walls
        self._format_line_number = evidence.logs_place
        # A `write_log` line may match a template. It is then expected among that template's lines, numbered by the
        # index of its task.
        text = "".join(line for _, line in evidence.plain).encode()
        self._plain = parse_log_lines(np.frombuffer(text, dtype=np.uint8), 0)
        self._owners: dict[int, tuple[Integers, Integers]] = {}
        self._unclaimed = cache(self._find_unclaimed)

    def run(self) -> None:
        """Compare each template's lines, then classify the differences."""
        missing = []
        foreign = []
        for template in range(len(TEMPLATES)):
            for lacking, strays in self._compare(template):
                missing.append(lacking)
                foreign.append(strays)
        others = compare_plain_lines(self._plain.others, self._tasks, self._lines.others, self._scope, self._findings)
        if others:
            # An unknown line may be an altered check line. Its timestamp, if any, identifies the check.
            walls = np.array([parse_wall_time(text) for _, text in others])
            numbers = np.array([number for number, _ in others])
            foreign.append(ForeignLines(np.full(len(others), NOT_OURS), np.where(walls < 0, _NO_TIME, walls), numbers))
        if missing or foreign:
            self._report(_concatenate(MissingLines, missing), _concatenate(ForeignLines, foreign), dict(others))

    def _compare(self, template: int) -> Iterator[tuple[MissingLines, ForeignLines]]:
        hop, status, __ = TEMPLATES[template]
        is_selected = (
            self._rows.present(hop) if status is None else self._rows.present(hop) & (self._rows.status == status)
        )
        owners = np.flatnonzero(is_selected)
        walls = np.concatenate((self._walls(self._rows.times[hop - 1][owners]), self._plain.walls[template]))
        # Lines carry no id, so hop and time identify them (decision 0005). They are written in arrival order, so sort
        # both columns first.
        expected = np.sort(walls)
        logged = np.sort(self._lines.walls[template])
        if np.array_equal(expected, logged):
            return
        # Owners are needed only when something differs. An index beyond the rows refers to a `write_log` task.
        owners = np.concatenate((owners, self._plain.numbers[template] + len(self._rows.ids)))
        order = np.argsort(walls, kind="stable")
        self._owners[template] = walls[order], owners[order]
        times, required, actual = _find_unequal_counts(expected, logged)
        # Report a timestamp only if a check in scope has it, even if a check out of scope shares it.
        is_selected = np.concatenate((self._scope.rows, self._scope.plain))[owners]
        in_scope = self._scope.everything | np.isin(times, walls[is_selected])
        self._report_duplicates(template, times, np.where(in_scope & (required > 0), actual - required, 0))
        is_short = (required > actual) & in_scope
        # A line without an event has no owner, so `_report` decides by its time whether it is in scope.
        unmatched = np.isin(self._lines.walls[template], times[required == 0])
        yield (
            MissingLines(np.full(is_short.sum(), template), times[is_short], (required - actual)[is_short]),
            ForeignLines(
                np.full(unmatched.sum(), hop),
                self._lines.walls[template][unmatched],
                self._lines.numbers[template][unmatched],
            ),
        )

    def _report_duplicates(self, template: int, times: Integers, surplus: Integers) -> None:
        duplicated = np.flatnonzero(surplus > 0)

        def describe_duplicate(index: int) -> Discrepancy:
            wall = int(times[duplicated[index]])
            extra = int(surplus[duplicated[index]])
            numbers = self._lines.numbers[template][self._lines.walls[template] == wall][:5].tolist()
            lines = ", ".join(map(self._format_line_number, numbers))
            detail = ngettext(
                "su línea está {n} vez de más (líneas {lines})",
                "su línea está {n} veces de más (líneas {lines})",
                extra,
                n=extra,
                lines=lines,
            )
            return self._make_discrepancy(Kind.DUPLICATED, template, wall, detail, extra)

        self._findings.add_each(Kind.DUPLICATED, Witness.LOGS, surplus[duplicated], describe_duplicate)

    def _report(self, missing: MissingLines, foreign: ForeignLines, texts: dict[int, bytes]) -> None:
        """Report a missing event and a foreign line of equal time as altered, and the rest as lost or unexpected."""
        # Pair across templates: a line edited into another template's text is missing from one and foreign in the
        # other. Only one pair is formed per timestamp.
        __, event, line = np.intersect1d(missing.wall, foreign.wall, return_indices=True)

        def describe_altered(index: int) -> Discrepancy:
            template, wall, __ = (int(column[event[index]]) for column in missing)
            number = self._format_line_number(int(foreign.number[line[index]]))
            detail = _("la línea {number} tiene su hora, pero dice otra cosa", number=number)
            return self._make_discrepancy(Kind.ALTERED, template, wall, detail, 1)

        self._findings.add_each(Kind.ALTERED, Witness.LOGS, np.ones(len(event), dtype=np.int64), describe_altered)
        missing.lacking[event] -= 1
        missing_rows = np.flatnonzero(missing.lacking)

        def describe_lost(index: int) -> Discrepancy:
            template, wall, lacking = (int(column[missing_rows[index]]) for column in missing)
            return self._make_discrepancy(
                Kind.LOST, template, wall, _("el libro la da por escrita, pero falta la línea"), lacking
            )

        self._findings.add_each(Kind.LOST, Witness.LOGS, missing.lacking[missing_rows], describe_lost)
        rest = np.ones(len(foreign.hop), dtype=bool)
        rest[line] = False
        # A line's own timestamp may be wrong or missing, so it is also in scope if the preceding line is.
        nearby_walls = foreign.wall if self._scope.everything else self._find_preceding_times(foreign)
        strays = np.flatnonzero(rest & (self._scope.spans(foreign.wall) | self._scope.spans(nearby_walls)))

        def describe_unexpected(index: int) -> Discrepancy:
            hop, wall, number = (int(column[strays[index]]) for column in foreign)
            return self._describe_foreign_line(hop, wall, number, texts.get(number, b""))

        self._findings.add_each(
            Kind.UNEXPECTED, Witness.LOGS, np.ones(len(strays), dtype=np.int64), describe_unexpected
        )

    def _make_discrepancy(self, kind: Kind, template: int, wall: int, detail: str, count: int) -> Discrepancy:
        """Make a finding about the event or events of a template that share one wall time."""
        walls, owners = self._owners[template]
        start, end = np.searchsorted(walls, (wall, wall + 1))
        names = []
        for owner in owners[start : min(end, start + MAX_CANDIDATES)].tolist():
            plain = owner - len(self._rows.ids)
            names.append(self._rows.ids.text(owner) if plain < 0 else f"write_log {self._tasks[plain]}")
        return Discrepancy(kind, Witness.LOGS, TEMPLATES[template].hop, tuple(names), detail, count)

    def _describe_foreign_line(self, hop: int, wall: int, number: int, text: bytes) -> Discrepancy:
        if hop == NOT_OURS:
            excerpt = text[:120].decode(errors="replace")
            return Discrepancy(
                Kind.UNEXPECTED,
                Witness.LOGS,
                None,
                (),
                _("línea {number}, de nadie: «{shown}»", number=self._format_line_number(number), shown=excerpt),
            )
        names = tuple(self._find_claimants(Hop(hop), wall)[:MAX_CANDIDATES])
        detail = _("línea {number}: el libro de registro no la da por escrita", number=self._format_line_number(number))
        return Discrepancy(Kind.UNEXPECTED, Witness.LOGS, Hop(hop), names, detail)

    def _find_claimants(self, hop: Hop, wall: int) -> list[str]:
        """Return the checks that made this hop at this time, but for which the ledger expects no line here."""
        walls, rows = self._unclaimed(hop)
        names = [self._rows.ids.text(row) for row in rows[walls == wall].tolist()]
        if hop is Hop.REQUESTED:  # a check unknown to the ledger still has this time in its id
            outside = self._scope.outside
            names += [outside.text(int(index)) for index in np.flatnonzero(self._walls(outside.requested) == wall)]
        return names

    def _find_unclaimed(self, hop: Hop) -> tuple[Integers, Integers]:
        rows = np.flatnonzero(~self._rows.present(hop) & (self._rows.times[hop - 1] != 0))
        return self._walls(self._rows.times[hop - 1][rows]), rows

    def _find_preceding_times(self, foreign: ForeignLines) -> Integers:
        """Return for each line the wall time of the nearest line of a template at or above it."""
        numbers = np.concatenate(self._lines.numbers)
        walls = np.concatenate(self._lines.walls)
        order = np.argsort(numbers)
        index = np.searchsorted(numbers[order], foreign.number, side="right") - 1
        return np.where(index >= 0, walls[order[np.maximum(index, 0)]], _NO_TIME) if len(order) else foreign.wall


def _find_unequal_counts(expected: Integers, logged: Integers) -> tuple[Integers, Integers, Integers]:
    """Return the times whose counts differ between two sorted columns, and their count in each."""
    both = np.concatenate((expected, logged))
    order = np.argsort(both, kind="stable")
    # Find the start of each run of equal times. -2 is below every value here, including the out-of-range -1.
    heads = np.flatnonzero(np.diff(both[order], prepend=-2))
    # Sum +1 per expected and -1 per seen entry. A nonzero sum is a mismatch.
    balance = np.add.reduceat(np.where(order < len(expected), 1, -1), heads)
    times = both[order[heads[balance != 0]]]
    required, actual = (
        np.searchsorted(column, times, side="right") - np.searchsorted(column, times) for column in (expected, logged)
    )
    return times, required, actual


def _concatenate[T: (MissingLines, ForeignLines)](kind: type[T], parts: list[T]) -> T:
    columns = zip(*parts, strict=True) if parts else [[np.empty(0, dtype=np.int64)]] * 3
    return kind(*(np.concatenate(column) for column in columns))


def compare_plain_lines(
    sent: Iterable[NumberedLine],
    tasks: Sequence[str],
    seen: Iterable[NumberedLine],
    scope: Scope,
    findings: Discrepancies,
) -> list[NumberedLine]:
    """Compare the lines that match no template with those `sent`, and return the lines without a sender.

    `sent` pairs each text with its index in `tasks`, and `seen` pairs it with its line number.
    """
    senders = _group_by_text(sent)
    numbers = _group_by_text(seen)
    if scope.everything:  # these lines belong to no check, so a list of ids excludes them
        for text, indices in senders.items():
            surplus = len(numbers.get(text, ())) - len(indices)
            names = tuple(f"write_log {tasks[index]}" for index in indices)
            if surplus < 0:
                detail = _("falta su línea: «{shown}»", shown=_make_excerpt(text))
                findings.add(Discrepancy(Kind.LOST, Witness.LOGS, None, names, detail, -surplus))
            elif surplus:
                detail = ngettext(
                    "su línea está {n} vez de más: «{shown}»",
                    "su línea está {n} veces de más: «{shown}»",
                    surplus,
                    n=surplus,
                    shown=_make_excerpt(text),
                )
                findings.add(Discrepancy(Kind.DUPLICATED, Witness.LOGS, None, names, detail, surplus))
    return [(number, text) for text, lines in numbers.items() if text not in senders for number in lines]


def _group_by_text(lines: Iterable[NumberedLine]) -> dict[bytes, list[int]]:
    result = defaultdict(list)
    for number, text in lines:
        result[text].append(number)
    return result


def _make_excerpt(text: bytes) -> str:
    return text[:120].decode(errors="replace")
