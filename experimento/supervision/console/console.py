"""The console of `up`: supervisor messages, process output and, on a terminal, a live status table."""

import os
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

import rich.console

from comun.i18n.language import _, ngettext
from comun.log_lines import format_iso
from comun.messages import Role
from comun.text import clean, escape_lines
from experimento.output.terminal import shorten_path
from experimento.supervision.console.answer_echo import AnswerEcho
from experimento.supervision.console.background_writer import BackgroundWriter
from experimento.supervision.console.lines import (
    LONGEST_LINE,
    LONGEST_OBJECT,
    LineSplitter,
    format_json_line,
    prefix_lines,
    to_json_lines,
)
from experimento.supervision.console.log_file import LogFile
from experimento.supervision.console.print_echo import RATE, PrintEcho
from experimento.supervision.console.table import SuiteSnapshot, render_frame
from experimento.supervision.console.terminal import Terminal
from experimento.supervision.probes import WorkSnapshot
from experimento.supervision.running import Process

OWN = "suite"  # the name shown on the supervisor's own messages
NAME_WIDTH = 10
COLOURS = (36, 33, 32, 35, 34, 91)  # of the names: cyan, yellow, green, magenta, blue, light red
LAST_LINES = 8  # lines of output shown for a process in a crash loop
KEPT_LINES = 24  # shown after a failed `restart`: the tracebacks of several API processes may be interleaved


class Console:
    """Non-blocking output. Background threads do the writing, and drop lines if the destination is too slow.

    A terminal shows the supervisor's messages above a live table. Other destinations get only the messages. Both
    also get what a role prints. With `verbose`, the output of every process replaces the table, each line prefixed with
    the process name. Each process, and the supervisor itself, also has a log file in `directory`.
    """

    def __init__(
        self,
        descriptor: int,
        directory: Path,
        *,
        verbose: bool = False,
        as_json: bool = False,
        has_targets: bool = False,
        besides: Callable[[], Mapping[str, str]] = dict,
        shows_answers: bool = True,
    ) -> None:
        """`as_json` writes every line as a JSON object. `besides` returns the rows below the table, by label.

        With `has_targets`, the call center's rate is shown only once it has had checks. `shows_answers` prints
        the answers of single checks, except as JSON.
        """
        detected = rich.console.Console(force_terminal=True)
        is_terminal = (
            os.isatty(descriptor) and not as_json and not (detected.is_dumb_terminal or detected.legacy_windows)
        )
        self.verbose = verbose
        self.shows_prints = not (verbose or as_json)  # apart from the logs; `verbose` shows both as one stream
        self._bold = is_terminal and verbose
        self._coloured = is_terminal and not detected.no_color
        self._as_json = as_json
        self._answers = AnswerEcho() if shows_answers and not (verbose or as_json) else None
        self._directory = directory
        self._picture = SuiteSnapshot(shows_flow=not has_targets)
        self._besides = besides
        self._has_live_table = is_terminal and not verbose
        self._terminal = Terminal(descriptor, self._draw if self._has_live_table else None)
        self._outlet = BackgroundWriter("console", self._write_lines, self._terminal.pause)
        self._outputs: dict[str, ProcessOutput] = {}
        self._has_reported_error = False
        self._own_file = self.file(OWN)
        self._last_sample: tuple[float, int] | None = None  # previous sample: monotonic seconds, finished checks

    def say(self, text: str) -> None:
        self._outlet.put(self._format_screen_line(text))
        self._own_file.write(self._format_log_line(text))

    def show_answers(self, lines: bytes) -> None:
        """Print the answers among these lines of the monitor's worker, unless there is load."""
        if self._answers:
            for text in self._answers.select(lines, time.monotonic()):
                self._outlet.put(self._format_screen_line(text))

    def voice(self, name: str, *, is_service: bool = False) -> ProcessOutput:
        """Create the output handler of a process. On a terminal, process names cycle through COLOURS."""
        prefix = name.ljust(NAME_WIDTH) + " │ "
        if self._coloured:
            prefix = f"\x1b[{COLOURS[len(self._outputs) % len(COLOURS)]}m{prefix}\x1b[0m"
        self._outputs[name] = ProcessOutput(self, name, prefix.encode(), as_json=self._as_json, is_service=is_service)
        return self._outputs[name]

    def cause(self, name: str, lines: int = LAST_LINES) -> str:
        """Return the last output lines of a process and the path of its log file."""
        last_lines = list(self._outputs[name].last)[-lines:]
        last = "".join(f"\n  {clean(line)}" for line in last_lines) or "\n" + _("  (ninguna)")
        return _(
            "Sus últimas líneas (todas, en {path}):{last}",
            path=shorten_path(self._outputs[name].file.path),
            last=last,
        )

    def show(self, processes: Mapping[str, Process]) -> None:
        self._picture = replace(self._picture, processes=processes)
        if self._has_live_table:
            self._outlet.wake()

    def count(self, work: WorkSnapshot | None) -> None:
        """Update the in-flight count and the completion rate. `work` is None if the broker is unreachable."""
        now = time.monotonic()
        rate = None
        ended = work.ended if work else None
        if self._last_sample and ended is not None and ended >= self._last_sample[1]:
            rate = (ended - self._last_sample[1]) / (now - self._last_sample[0])
        self._last_sample = None if ended is None else (now, ended)
        in_flight = work.in_flight if work else None
        shows_flow = self._picture.shows_flow or bool(rate)
        self._picture = replace(self._picture, rate=rate, in_flight=in_flight, shows_flow=shows_flow)

    def resume(self) -> None:
        """Redraw the table at the cursor, after another program has used the terminal."""
        self._terminal.forget()
        self._outlet.wake()

    def end_table(self) -> None:
        """Freeze the table. Later messages appear below it."""
        self._terminal.end_table(partial(self._draw, picture=self._picture, now=time.time()))
        self._outlet.wake()

    def flush(self, seconds: float = 1.0) -> None:
        """Wait up to `seconds` for pending output to be written."""
        deadline = time.monotonic() + seconds
        files = [self._own_file, *(voice.file for voice in self._outputs.values())]
        flush_screen = self._outlet.flush
        for flush in (
            flush_screen,
            *(file.flush for file in files),
            flush_screen,
        ):  # again at the end, to show file errors
            flush(max(0.0, deadline - time.monotonic()))

    def put(self, lines: bytes) -> None:
        self._outlet.put(lines)

    def file(self, name: str) -> LogFile:
        return LogFile(self._directory / f"{name}.log", tell=self._format_dropped_notice, complain=self._report_error)

    def _write_lines(self, lines: bytes, dropped: int) -> None:
        if dropped:  # the dropped lines came after the buffered ones
            lines += self._format_screen_line(
                ngettext(
                    "Nadie leía: se ha descartado {n} línea.",
                    "Nadie leía: se han descartado {n} líneas.",
                    dropped,
                    n=dropped,
                )
            )
        self._terminal.take(lines)

    def _draw(
        self, columns: int, rows: int, picture: SuiteSnapshot | None = None, now: float | None = None
    ) -> list[bytes]:
        snapshot = replace(picture or self._picture, besides=self._besides())
        return render_frame(snapshot, now or time.time(), columns, rows)

    def _format_screen_line(self, text: str) -> bytes:
        if self._as_json:
            return self._format_log_line(text)
        first = further = f"{OWN:{NAME_WIDTH}} │ "
        if self._has_live_table:
            first = f"{time.strftime('%H:%M:%S')} "
            further = ""
        lines = escape_lines(text).rstrip("\n").replace("\n", f"\n{further}").split("\n")
        lines[0] = first + lines[0]
        return "".join(f"\x1b[1m{line}\x1b[0m\n" if self._bold else f"{line}\n" for line in lines).encode()

    def _format_log_line(self, text: str) -> bytes:
        if self._as_json:
            return format_json_line(OWN, escape_lines(text).rstrip("\n"), format_iso(time.time()))
        lines = escape_lines(text).rstrip("\n").replace("\n", "\n    ")
        return f"[{time.strftime('%Y-%m-%d %H:%M:%S')}] {lines}\n".encode()

    def _format_dropped_notice(self, dropped: int) -> bytes:
        return self._format_log_line(
            ngettext(
                "El disco no daba abasto: se ha descartado {n} línea.",
                "El disco no daba abasto: se han descartado {n} líneas.",
                dropped,
                n=dropped,
            )
        )

    def _report_error(self, text: str) -> None:
        if not self._has_reported_error:
            self._has_reported_error = True
            self.say(text)


class ProcessOutput:
    """The output handler of one process: log its lines, echo them if `verbose`, and keep the most recent ones."""

    def __init__(self, console: Console, name: str, prefix: bytes, *, as_json: bool, is_service: bool = False) -> None:
        self.file = console.file(name)
        self.last: deque[str] = deque(maxlen=KEPT_LINES)
        self._console = console
        self._name = name
        self._prefix = prefix
        self._as_json = as_json
        self._lines = LineSplitter(LONGEST_OBJECT if as_json else LONGEST_LINE, is_foreign=is_service)
        self._printed_lines = LineSplitter()
        self._echo = PrintEcho()

    def feed(self, chunk: bytes) -> None:
        self._write(self._lines.feed(chunk))

    def end(self) -> None:
        self._write(self._lines.end())

    def feed_printed(self, chunk: bytes) -> None:
        """Take a chunk of a role's stdout, if that has a pipe of its own."""
        self._show_printed(self._printed_lines.feed(chunk))

    def end_printed(self) -> None:
        self._show_printed(self._printed_lines.end())

    def _show_printed(self, lines: bytes) -> None:
        self.file.write(lines)
        was_limited = self._echo.is_limited
        if shown_lines := self._echo.select(lines, time.monotonic()):
            self._console.put(prefix_lines(shown_lines, self._prefix))
        if self._echo.is_limited and not was_limited:
            text = _("«{name}» imprime mucho: aquí se muestran {rate} líneas por segundo, y las demás están en {path}.")
            self._console.say(text.format(name=self._name, rate=RATE, path=shorten_path(self.file.path)))

    def _write(self, lines: bytes) -> None:
        if not lines:
            return
        self.last.extend(line.decode() for line in lines.rsplit(b"\n", KEPT_LINES + 1)[-KEPT_LINES - 1 : -1])
        if self._as_json:
            lines = to_json_lines(lines, self._name, format_iso(time.time()))
        self.file.write(lines)
        if self._console.verbose:
            self._console.put(lines if self._as_json else prefix_lines(lines, self._prefix))
        elif self._name == Role.MONITOR.id:
            self._console.show_answers(lines)
