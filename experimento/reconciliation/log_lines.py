"""Parse both text files into NumPy columns: the template and the wall-clock time of each line."""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from comun.checks import EARLIEST, LATEST
from comun.ledger_format import TEXTS
from comun.messages import Hop, Status
from experimento.reconciliation.id_columns import Integers

Bytes = NDArray[np.uint8]
Statuses = NDArray[np.int8]
UNKNOWN = -1  # status of an unrecognized line in the answers file
QUARTER = 900_000_000  # microseconds; every zone's offset has been a multiple of 15 minutes since 1972
_TIME = re.compile(rb"\[20(\d\d)-(\d\d)-(\d\d) (\d\d):(\d\d):(\d\d)\.(\d{6})\] - ").match
_FRAME = np.frombuffer(b"[20..-..-.. ..:..:..\x2e......] - ", dtype=np.uint8)
_FIXED = [0, 1, 2, 5, 8, 11, 14, 17, 20, 27, 28, 29, 30]  # columns of the frame that never change
_DIGITS = [3, 4, 6, 7, 9, 10, 12, 13, 15, 16, 18, 19, 21, 22, 23, 24, 25, 26]
_WEIGHTS = np.zeros((18, 2))  # a time as two numbers that a float holds exactly: YYMMDDHH and MMSSffffff
_WEIGHTS[:8, 0] = 10.0 ** np.arange(7, -1, -1)
_WEIGHTS[8:, 1] = 10.0 ** np.arange(9, -1, -1)


class Template(NamedTuple):
    """The fixed text of a line that the suite writes. Only RECEIVED includes a status."""

    hop: Hop
    status: Status | None
    tail: Bytes  # the text after the timestamp


TEMPLATES = tuple(
    Template(hop, status, np.frombuffer(text.encode(), dtype=np.uint8)) for (hop, status), text in TEXTS.items()
)


@dataclass(frozen=True, slots=True, eq=False)
class LogLines:
    """A parsed part of `logs.txt`: wall times and line numbers per template, and the full text of other lines."""

    walls: tuple[Integers, ...]
    numbers: tuple[Integers, ...]
    others: list[tuple[int, bytes]]
    count: int

    @classmethod
    def join(cls, parts: list[LogLines]) -> LogLines:
        parts = parts or [parse_log_lines(np.empty(0, dtype=np.uint8), 1)]
        return cls(
            tuple(np.concatenate(columns) for columns in zip(*(part.walls for part in parts), strict=True)),
            tuple(np.concatenate(columns) for columns in zip(*(part.numbers for part in parts), strict=True)),
            [other for part in parts for other in part.others],
            sum(part.count for part in parts),
        )


def parse_log_lines(data: Bytes, first: int) -> LogLines:
    """Parse newline-terminated lines, numbering them from `first`.

    Lines of equal length are copied into a matrix, so that each comparison is a single NumPy call.
    """
    starts, lengths = _find_line_bounds(data)
    is_parsed = np.zeros(len(starts), dtype=bool)
    walls = []
    numbers = []
    for template in TEMPLATES:
        length = len(_FRAME) + len(template.tail)
        lines = np.flatnonzero(lengths == length)
        table = _stack_lines(data, starts[lines], length)
        is_valid = (table[:, len(_FRAME) :] == template.tail).all(axis=1)
        if not is_valid.all():
            lines = lines[is_valid]
            table = table[is_valid]
        wall, is_valid = _parse_wall_times(table)
        lines = lines[is_valid]
        is_parsed[lines] = True
        walls.append(wall[is_valid])
        numbers.append(lines + first)
    rest = np.flatnonzero(~is_parsed)
    others = [(int(n) + first, data[starts[n] : starts[n] + lengths[n]].tobytes()) for n in rest]
    return LogLines(tuple(walls), tuple(numbers), others, len(starts))


def parse_answers(data: Bytes) -> Statuses:
    """Parse complete lines of `call_center_status.txt` into statuses, with UNKNOWN for any other text."""
    starts, lengths = _find_line_bounds(data)
    statuses = np.full(len(starts), UNKNOWN, dtype=np.int8)
    for status in (Status.UNAVAILABLE, Status.AVAILABLE):
        text = np.frombuffer(status.text.encode(), dtype=np.uint8)
        lines = np.flatnonzero(lengths == len(text))
        statuses[lines[(_stack_lines(data, starts[lines], len(text)) == text).all(axis=1)]] = status
    return statuses


def parse_wall_time(line: bytes) -> int:
    """Return the timestamp at the start of a line, in the format of `to_wall_times`, or -1."""
    match = _TIME(line)
    return int(b"".join(match.groups())) if match else -1


def to_wall_times(times: Integers, localtime: Callable[[float], time.struct_time] = time.localtime) -> Integers:
    """Convert epoch microseconds to local wall times as integers YYMMDDHHMMSSffffff; -1 if out of range.

    Comparing wall times avoids the ambiguity of the hour that repeats when daylight saving time ends. `localtime` is
    called once per distinct quarter of an hour.
    """
    is_in_range = (times >= EARLIEST) & (times < LATEST)
    quarters, rest = np.divmod(np.where(is_in_range, times, EARLIEST), QUARTER)
    heads = np.flatnonzero(np.diff(quarters, prepend=-1))
    quarter_walls: dict[int, int] = {}
    for quarter in quarters[heads].tolist():
        if quarter not in quarter_walls:
            quarter_walls[quarter] = int(time.strftime("%y%m%d%H%M", localtime(quarter * 900))) * 100_000_000
    starts = np.array([quarter_walls[quarter] for quarter in quarters[heads].tolist()], dtype=np.int64)
    minutes, micros = np.divmod(rest, 60_000_000)
    wall = np.repeat(starts, np.diff(heads, append=len(times))) + minutes * 100_000_000 + micros
    return np.where(is_in_range, wall, -1)


def _find_line_bounds(data: Bytes) -> tuple[Integers, Integers]:
    """Return the offset of each line and its length in bytes, without the newline."""
    ends = np.flatnonzero(data == ord("\n"))
    starts = np.concatenate((np.zeros(1, dtype=np.int64), ends[:-1] + 1))[: len(ends)]
    return starts, ends - starts


def _stack_lines(data: Bytes, starts: Integers, length: int) -> Bytes:
    if not len(starts):
        return np.empty((0, length), dtype=np.uint8)
    # View each offset of the buffer as an item of `length` bytes, so that indexing copies whole lines.
    windows = np.ndarray((len(data) - length + 1,), dtype=f"V{length}", buffer=data, strides=(1,))
    return np.asarray(windows[starts].view(np.uint8).reshape(len(starts), length))


def _parse_wall_times(table: Bytes) -> tuple[Integers, NDArray[np.bool_]]:
    digits = table[:, _DIGITS] - np.uint8(ord("0"))
    is_valid = (table[:, _FIXED] == _FRAME[_FIXED]).all(axis=1) & (digits < 10).all(axis=1)
    numbers = (digits @ _WEIGHTS).astype(np.int64)
    return numbers[:, 0] * 10_000_000_000 + numbers[:, 1], is_valid
