"""Open the file, command or query of a `[monitor]`, a `[[fault]]` or a `[[measure]]`, as a source of lines."""

from collections import deque
from decimal import Decimal
from pathlib import Path

from comun.errors import ConfigurationError, SuiteError
from comun.i18n.language import _, get_text
from comun.inputs.id_spelling import id_text
from comun.inputs.quantities import spelled
from comun.inputs.text_reader import MIB
from comun.secrets import mask
from experimento.sources import Backlog, Clock, Reading, Source
from experimento.sources.command import EndingCommand, FollowedCommand, omits_history
from experimento.sources.file import LogFile
from experimento.sources.lines import strip_colours
from experimento.sources.polling import BackgroundSource, Listing, PolledSource
from experimento.system.file import shell
from experimento.system.file.fault_tables import CommandFault, Monitor
from experimento.system.file.measure_table import Measure

LINE_PATIENCE = 1_000_000  # microseconds after which a line without an ending counts as whole
_HISTORY = 16 * MIB  # bytes of an existing log that are read
SHOWN = 160  # characters of a line or a response that a report may quote
_PAUSE = 0.05  # seconds between two runs of a query or a command, by default
_LogTable = CommandFault | Monitor | Measure
_CELL_END = "\t"  # after the first column of a row
_ROW_ID = "\x1f"  # precedes the `id` of a measure's row


class Log:
    """A source of lines. The cells of a row form a line, with spaces between them."""

    def __init__(self, source: Source, name: str, now: Clock, *, has_rows: bool = False, command: str = "") -> None:
        self.name = mask(name)
        self.last_entry = 0  # when its latest line came; 0 if none has since the run began
        self.is_followed = isinstance(source, FollowedCommand)
        # A command may be slow to print its earlier lines. If it ends, its pipe may fail in the reading before the run.
        self.may_print_history = bool(command) and not (self.is_followed and omits_history(command))
        self._backlog = Backlog(self.name, now)
        self.has_rows = has_rows
        self.is_missing = False  # its file does not exist
        self._source = source
        self._has_lines = False
        self._first_problem = ""

    @property
    def has_exited(self) -> bool:
        """Whether it is a followed command that has ended. A file or a table may still come back."""
        return isinstance(self._source, FollowedCommand) and self._source.has_exited

    def read_earlier(self, most: int | None = None) -> deque[str]:
        """Return the last lines from before the run. A failure shows in the next reading."""
        lines = deque[str](maxlen=most)
        try:
            lines.extend(self._source.read_earlier())
        except SuiteError as exc:
            self._first_problem = get_text(exc)
        self._has_lines = bool(lines)
        return lines

    def read(self) -> Reading:
        """Raises Flood."""
        reading = self._source.read()
        self._backlog.note(reading)
        if last_line := reading.unfinished or next(reversed(reading.entries), None):
            self.last_entry = last_line.latest
        if self._first_problem:  # a reading in the background may not have failed yet
            reading = reading._replace(problem=reading.problem or self._first_problem)
            self._first_problem = ""
        self.is_missing = reading.is_missing
        self._has_lines |= bool(reading.entries)
        return reading

    def split_id(self, text: str) -> tuple[str, str]:
        """Return the first column of a row or "", and the line."""
        return (text.partition(_CELL_END)[0], text.replace(_CELL_END, " ", 1)) if self.has_rows else ("", text)

    def doubt_emptiness(self) -> str:
        """Return why the lack of lines may be a mistake in the experiment file, or ""."""
        if self.is_missing:
            return _("aún no existe; se leerá si aparece")
        if self.has_rows and not self._has_lines:
            return _("aún no tiene filas; una tabla o un archivo SQLite que no existe cuenta como vacío")
        return ""

    def close(self) -> None:
        self._source.close()


def open_log(table: _LogTable, folder: Path, now: Clock, pause: float | None = None) -> Log:
    """Start reading a table's `log`, `sql` or `command`. Raises SuiteError."""
    if table.log:
        return Log(LogFile(folder / table.log, now, _HISTORY), table.log, now)
    pause = pause or _PAUSE
    if table.sql:
        list_lines = _list_values if isinstance(table, Measure) else _list_rows
        rows = PolledSource(lambda: list_lines(table, folder), now)
        return Log(BackgroundSource(rows, now, pause), _name_database(table.database), now, has_rows=True)

    name = mask(shell.get_program_name(table.command))
    followed = FollowedCommand(table.command, folder, name, now)
    try:
        if not followed.is_listing():
            _require_pattern(table, followed)
            return Log(followed, name, now, command=table.command)
    except BaseException:
        followed.close()
        raise
    command = EndingCommand(table.command, folder, name, lists_errors=True)
    listings = PolledSource(command.fetch, now, command.close)
    return Log(BackgroundSource(listings, now, pause), name, now, command=table.command)


def _require_pattern(table: _LogTable, command: FollowedCommand) -> None:
    key = "down" if isinstance(table, Monitor) else "line"
    if not (getattr(table, key) or command.has_exited):  # the exit code is then the better message
        raise ConfigurationError(_("un «command» que no termina necesita «{key}»", key=key))


def _list_rows(table: _LogTable, folder: Path) -> Listing:
    from experimento.sources.sql import list_rows  # noqa: PLC0415 only a query needs it

    lines = []
    for row in list_rows(table.database, table.sql, folder, during_load=True):
        first, *others = ("" if cell is None else id_text(cell) for cell in row)
        lines.append(f"{first}{_CELL_END}{' '.join(others)}" if others else first)
    return Listing(lines)


def _list_values(table: _LogTable, folder: Path) -> Listing:
    """List each row's `value`, and then what tells the row from others: its `id`, or else all its cells."""
    from experimento.sources.sql import list_named_rows  # noqa: PLC0415 only a query needs it

    columns, rows = list_named_rows(table.database, table.sql, folder, during_load=True)
    names = [name.lower() for name in columns]
    if not names:  # the table does not exist yet
        return Listing([])
    if "value" not in names:
        raise ConfigurationError(_("la consulta necesita una columna «value», como en SELECT id, ms AS value FROM …"))
    value = names.index("value")
    if "id" not in names:
        return Listing([f"{_spell_value(row[value])}{_CELL_END}{' '.join(map(id_text, row))}" for row in rows])
    key = names.index("id")
    return Listing([f"{_spell_value(row[value])}{_CELL_END}{_ROW_ID}{id_text(row[key])}" for row in rows])


def find_row_id(entry: str) -> str | None:
    """Return the `id` in a measure's row; None if its query has no such column."""
    _value, mark, name = entry.partition(_CELL_END + _ROW_ID)
    return name if mark else None


def _spell_value(cell: object) -> str:
    """Spell a number so that it has one reading. `1.125` might be 1125."""
    if isinstance(cell, float | Decimal):
        return spelled(cell)
    return "NULL" if cell is None else id_text(cell).replace(_CELL_END, " ")


def _name_database(address: str) -> str:
    """Return a database's name or file, without its server and credentials."""
    return address.rpartition("@")[2].partition("?")[0].rpartition("/")[2] or "SQL"


def quote_line(line: str) -> str:
    """Return the start of a line, without colours or secrets."""
    return mask(strip_colours(line[: 100 * SHOWN]), end=SHOWN)
