"""Render the process table: once for `status`, and continuously for `up`."""

import io
from collections.abc import Container, Mapping
from dataclasses import dataclass, field

from rich import box
from rich.console import Group
from rich.table import Table
from rich.text import Text

from comun.config.durations import spoken
from comun.i18n.figures import decimal
from comun.i18n.language import N_, _
from experimento.output.terminal import make_literal_console
from experimento.supervision.running import Process

STATES = {  # state: label and style
    "starting": (N_("arrancando"), "yellow"),
    "ready": (N_("listo"), "green"),
    "stopped": (N_("detenido"), "dim"),
    "unresponsive": (N_("bloqueado"), "bold red"),  # shown, but never stored
    "held": (N_("retenido por un fallo"), "yellow"),  # likewise
    "unknown": (N_("no se sabe"), "yellow"),  # likewise: the store refuses its heartbeats
    "given up": (N_("abandonado"), "bold red"),
}
WIDE = 48  # minimum terminal width for the restarts column


@dataclass(frozen=True, slots=True)
class SuiteSnapshot:
    """A snapshot of the suite for the live table."""

    processes: Mapping[str, Process] = field(default_factory=dict)
    rate: float | None = None  # finished checks per second
    in_flight: int | None = None  # checks; None: the broker does not answer
    besides: Mapping[str, str] = field(default_factory=dict)  # extra rows below the table, by label
    shows_flow: bool = True  # False: the row of checks appears only if the broker does not answer


def mark_held(processes: Mapping[str, Process], held_names: Container[str]) -> dict[str, Process]:
    """Return the rows of the process table, with those that a fault keeps dead or paused as held."""
    rows = dict(processes)
    for name, process in processes.items():
        if name in held_names and process.state in ("stopped", "unresponsive"):
            rows[name] = process._replace(state="held")
    return rows


def build_process_table(processes: Mapping[str, Process], now: float) -> Table:
    """Return the table for `status`. `now` is in epoch seconds."""
    result = Table(_("Proceso"), _("Estado"), "PID", _("Desde hace"), _("Reinicios"))
    for name, process in processes.items():
        pid = "—" if process.pid is None else str(process.pid)
        result.add_row(name, _format_state(process), pid, spoken(now - process.since), str(process.restarts))
    return result


def _build_live_table(processes: Mapping[str, Process], now: float, columns: int) -> Table:
    """Return the compact table for `up`: no PIDs, and no restart counts on a narrow terminal."""
    result = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False)
    for title in (_("Proceso"), _("Estado"), _("Desde hace"), _("Reinicios"))[: 4 if columns >= WIDE else 3]:
        result.add_column(title, no_wrap=True)
    for name, process in processes.items():
        cells = (name, _format_state(process), spoken(now - process.since), str(process.restarts))
        result.add_row(*cells[: len(result.columns)])
    return result


def _format_state(process: Process) -> Text:
    label, style = STATES[process.state]
    return Text(_(label), style)


def render_frame(picture: SuiteSnapshot, now: float, columns: int, rows: int) -> list[bytes]:
    """Render the live table and its footer as terminal lines, cropped to `columns` and `rows`."""
    console = make_literal_console(file=io.StringIO(), force_terminal=True, width=columns, legacy_windows=False)
    footer = Table.grid(padding=(0, 2))
    flow = {_("Consultas"): _describe_flow(picture)} if picture.shows_flow or picture.in_flight is None else {}
    for name, text in {**flow, **picture.besides}.items():
        footer.add_row(Text(name, "bold"), Text(text, no_wrap=True, overflow="ellipsis"))
    with console.capture() as drawn:
        console.print(Group("", _build_live_table(picture.processes, now, columns), "", footer))
    return [f"{line.rstrip()}\n".encode() for line in drawn.get().rstrip("\n").split("\n")[:rows]]


def _describe_flow(picture: SuiteSnapshot) -> str:
    if picture.in_flight is None:
        return _("el broker no responde")
    rate = "—" if picture.rate is None else decimal(picture.rate, 1)
    return _("{rate} por segundo, {in_flight} en curso", rate=rate, in_flight=picture.in_flight)
