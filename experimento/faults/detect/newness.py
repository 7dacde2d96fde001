"""Decide which lines of a system's own faults and alarms are new. Times are microseconds.

Some may be old ones that a source shows late, or again. The usual reading leaves those out. Each kind of them gets
another reading, in which they are new, and a verdict must hold under all.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from experimento.faults.detect.log_events import SECOND
from experimento.runs.detection import LineDoubt
from experimento.sources.blocks import BLOCK_GAP, Arrival, find_first_block


class SourceLines(NamedTuple):
    """The matching lines of one source, in order of arrival."""

    name: str
    lines: Sequence[Arrival]
    earlier_ids: Collection[str] = ()  # of its lines from before the run
    may_print_history: bool = False  # it is a command whose earlier lines may not have come before the run
    is_followed: bool = False  # that command keeps running, so they may take several readings


class LeftOut(NamedTuple):
    """Lines that may be old."""

    source: str
    entries: int


class NewLines(NamedTuple):
    """One reading of both sources."""

    faults: Sequence[Arrival]
    alarms: Sequence[Arrival]
    start: int  # of the period that counts
    earlier_alarm_ids: Collection[str]
    left_out: dict[LineDoubt, LeftOut]


def select_new_lines(faults: SourceLines, alarms: SourceLines, start: int, new: LineDoubt | None = None) -> NewLines:
    """Return the lines that are certainly new, and the doubtful ones of the kind `new`."""
    left_out: dict[LineDoubt, LeftOut] = {}

    def keep(source: SourceLines, doubt: LineDoubt, kept: Sequence[Arrival]) -> SourceLines:
        if doubt == new or len(kept) == len(source.lines):
            return source
        left_out.setdefault(doubt, LeftOut(source.name, len(source.lines) - len(kept)))
        return source._replace(lines=kept)

    faults, alarms = (keep(each, "returned", _drop_returned(each.lines)) for each in (faults, alarms))
    faults, alarms = (keep(each, "reprinted", drop_reprints(each.lines, each.earlier_ids)) for each in (faults, alarms))

    # The run begins after a block of history in either source, so that no line is left without its partner.
    history_end = -1
    for source in (faults, alarms):
        may_have_history = new != "history" and source.may_print_history
        if may_have_history and (block := find_first_block(source.lines, is_followed=source.is_followed)):
            left_out.setdefault("history", LeftOut(source.name, len(block)))
            history_end = max(history_end, block[-1].at)
    earlier_alarm_ids = {*alarms.earlier_ids, *(line.id for line in alarms.lines if line.at <= history_end)}
    new_faults, new_alarms = ([line for line in each.lines if line.at > history_end] for each in (faults, alarms))
    return NewLines(new_faults, new_alarms, max(start, history_end), earlier_alarm_ids, left_out)


def _drop_returned(lines: Sequence[Arrival]) -> list[Arrival]:
    return [line for line in lines if not line.may_be_old]


def drop_reprints(lines: Sequence[Arrival], earlier_ids: Collection[str]) -> Sequence[Arrival]:
    """Return each new id's first line if a log prints its lines again and again, as a loop around a query does.

    Reprinted lines come together, each after the same line as the last time. The faults of components do not.
    """
    first_lines: dict[str, Arrival] = {}
    predecessors: dict[str, str] = {}
    reprinted = 0
    has_grown = False  # an id was new after another had come again
    for index, line in enumerate(lines):
        previous = lines[max(0, index - 1)]
        if line.id not in first_lines:
            has_grown = index > len(first_lines)
            first_lines[line.id] = line
        elif predecessors[line.id] == previous.id != line.id and line.at - previous.at <= BLOCK_GAP:
            reprinted += 1
        predecessors[line.id] = previous.id
    if 3 * reprinted <= len(lines) - len(first_lines):
        return lines
    if not has_grown:  # old lines, or components that fail in turns: neither can be counted
        return []
    first_print_end = lines[0].at + SECOND
    return [line for line in first_lines.values() if line.id not in earlier_ids or line.at > first_print_end]
