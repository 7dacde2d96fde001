"""Follow a page of the manual on a copy of the project, and write the real output of its commands into it.

A page's `console` blocks hold `$ command` lines, each followed by its output. Its other blocks hold files.

    @pytest.mark.page("tutorial-operator", ports=[8001])
    def test_the_operator_sees_why_a_target_is_down(page: Page) -> None:
        page.save("targets.toml", "[[target]]")
        page.start("up --targets", ready="Todo listo|All ready").keep("Panel")
        page.run("status", Exit.NOT_MET, until="rechazada|refused")
        assert page.run("maintenance start").has("site")

A test names a command by any part of it, and gets the first such command that has not run yet. The test fails unless
it runs or skips every command. Patterns are regular expressions, so `Spanish|English` serves both languages.

Several tests can share a page. With `sections=["Managed Redis"]` in its mark, a test sees only the commands and blocks
below those English headings, or below the headings at the same positions in the Spanish page.

Normally the test runs in Spanish and writes nothing. `pytest --write-docs [--pages NAME,…]`, which `make docs` calls,
runs it once per language. If it passes, each command's output replaces the lines below that command.
"""

import fcntl
import getpass
import json
import os
import pty
import random
import re
import select
import shutil
import socket
import subprocess
import sys
import tempfile
import termios
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from comun.installation import ROOT
from tests.support import forks
from tests.support.edited_project import Project, copied
from tests.support.waiting import free_port, wait_until

MANUAL_FOLDERS = (ROOT / "docs", ROOT / "celery_proof" / "docs")
COLUMNS = 80
SHOWN_FOLDER = "/home/you/suite"
MONITOR_PORT = 5000
_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)  # and the output below it
_HEADING_OR_BLOCK = re.compile(r"^(#+) ([^\n]*)|^```.*?^```$", re.MULTILINE | re.DOTALL)
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_PRINT_STATE = "import json, os; print(json.dumps([os.getcwd(), dict(os.environ)]))"


@dataclass
class Output:
    """What a command printed. `shown` is the part that goes into the page."""

    command: str
    text: str
    shown: str
    code: int | None = None

    def has(self, pattern: str) -> bool:
        """Return whether the pattern occurs, reading line breaks and runs of spaces as one space."""
        return bool(re.search(pattern, " ".join(self.text.split())))

    def keep(self, *parts: str | tuple[str, str | None]) -> "Output":
        """Show only these parts, in order, with `…` for the lines between them. With no parts, show nothing.

        A pattern selects the next line that matches it. A pair selects from one matching line through another, or
        through the last line if the second is None. `("Verdict", "^$")` is a paragraph, and `("", "^$")` the next one.
        """
        lines, kept, position = self.text.splitlines(), [], 0

        def find(pattern: str, start: int) -> int:
            numbers = [number for number in range(start, len(lines)) if re.search(pattern, lines[number])]
            assert numbers, f"no line from {start + 1} on matches {pattern!r}:\n{self.text}"
            return numbers[0]

        for part in parts:
            first = last = find(part if isinstance(part, str) else part[0], position)
            if not isinstance(part, str):
                last = len(lines) - 1 if part[1] is None else find(part[1], first + 1)
            skipped = lines[position:first]
            kept += [*(["…"] if any(skipped) else skipped), *lines[first : last + 1]]
            position = last + 1
        self.shown = "\n".join([*kept, *(["…"] if kept and any(lines[position:]) else [])])
        return self


class Page:
    """A page of the manual in one language, and the copy of the project in which its commands run.

    `ports` maps each port that the page names to the one in use. `replacements` maps any other text of the page to
    what the test uses instead, such as a broker's URL. Both are undone in the output that is written.
    """

    def __init__(
        self, name: str, language: str, project: Project, ports: Mapping[int, int], sections: Sequence[str] = ()
    ) -> None:
        self.name, self.language, self.project, self.ports = name, language, project, ports
        self.replacements: dict[str, str] = {}
        self.directory = project.folder
        self.is_written = False  # whether the output goes into the page, so that it must fit the page's text
        text = find_page(name, language).read_text()
        self._text = "".join(text[start:end] for start, end in _find_sections(name, text, sections))
        self._pending = _list_commands(name, language, sections)
        self._outputs: list[tuple[str, int, Output]] = []  # page, number of the command in it, output
        self._terminals = ExitStack()

    def block(self, part: str) -> str:
        """Return the first block, other than a console, that contains `part`."""
        blocks = [text for kind, text in _BLOCK.findall(self._text) if kind != "console" and part in text]
        assert blocks, f"{self.name} has no block with {part!r}"
        return self._to_real(blocks[0])

    def save(self, name: str, part: str, *, append: bool = False) -> None:
        """Save the block that contains `part` as a file."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text((path.read_text() + "\n" if append else "") + self.block(part))

    def run(self, part: str, *codes: int, until: str | None = None) -> Output:
        """Run a command in a terminal and check its exit code, by default 0.

        With `until`, repeat it until it has such an exit code and its output has that pattern.
        An `export` or `cd` command applies to the commands that follow it.
        """
        number, command = self._take(part)
        attempts: list[Output] = []

        def attempt() -> bool:
            attempts[:] = [self._execute(command)]
            return attempts[0].code in (codes or (0,)) and attempts[0].has(until or "")

        with suppress(AssertionError):
            wait_until(attempt, 60 if until is not None else 0, step=0.5)
        (output,) = attempts
        assert output.code in (codes or (0,)), f"{command}: exit code {output.code}\n{output.text}"
        assert output.has(until or ""), f"{command}: no {until!r} in\n{output.text}"
        self._outputs.append((self.name, number, output))
        return output

    def start(self, part: str, ready: str = "", *, terminal: str = "up", instead: str | None = None) -> Output:
        """Start a command that keeps running, and return its output once that has the pattern `ready`.

        `project.stop(terminal)` stops it. `instead` is the command to run in place of one such as `make run`.
        """
        number, command = self._take(part)
        real = self._to_real(instead or command)
        process = self.project.start(terminal, f"env {real}", str(self.directory))
        with suppress(AssertionError):
            wait_until(lambda: re.search(ready, self.project.output(terminal)) or process.poll() is not None, 40)
        text = _to_screen(self.project.output(terminal))
        assert re.search(ready, text), f"{command}: no {ready!r} in\n{text}"
        self._outputs.append((self.name, number, output := Output(command, text, text)))
        return output

    def skip(self, *parts: str) -> None:
        """Leave these commands and their output as they are. With no parts, leave all that have not run."""
        for part in parts or list(self._pending.values()):
            self._take(part)

    def copy(self, output: Output, name: str, part: str | None = None) -> Output:
        """Also write an output in another page, below the same command or the first that contains `part`.

        Return the copy, which can keep other lines.
        """
        commands = [match[1] for match in _find_commands(find_page(name, self.language).read_text())]
        numbers = [number for number, command in enumerate(commands) if (part or output.command) in command]
        assert numbers, f"{name} has no command with {part or output.command!r}"
        self._outputs.append((name, numbers[0], copy := Output(commands[numbers[0]], output.text, output.shown)))
        return copy

    def finish(self, *, write: bool) -> None:
        """Fail if a command was neither run nor skipped. With `write`, put the outputs into the pages."""
        assert not self._pending, f"the test never ran these commands of {self.name}: {list(self._pending.values())}"
        for name, number, output in self._outputs if write else ():
            with find_page(name, self.language).open("r+") as file:
                fcntl.flock(file, fcntl.LOCK_EX)  # tests that run in parallel may write to the same page
                text = file.read()
                match = _find_commands(text)[number]
                assert match[1] == output.command, f"{name} changed during the test"
                shown = self._to_shown(output.shown).strip("\n")
                file.seek(0)
                file.write(text[: match.start(2)] + (f"{shown}\n" if shown else "") + text[match.end(2) :])
                file.truncate()

    def close(self) -> None:
        self._terminals.close()

    def _take(self, part: str) -> tuple[int, str]:
        numbers = [number for number, command in self._pending.items() if part in command]
        assert numbers, f"{self.name} has no command left with {part!r}: {list(self._pending.values())}"
        return numbers[0], self._pending.pop(numbers[0])

    def _execute(self, command: str) -> Output:
        real, options = self._to_real(command), {"cwd": self.directory, "env": self.project.env}
        if command.startswith(("export ", "unset ", "cd ")):
            state = subprocess.check_output(["sh", "-c", f"{real} && python -c '{_PRINT_STATE}'"], **options)
            directory, self.project.env = json.loads(state)
            self.directory = Path(directory)
            return Output(command, "", "", 0)
        if not self.is_written:
            real = forks.fork_commands(real)
        screen, device = pty.openpty()
        for descriptor in (screen, device):  # kept open, for what the command leaves running in the background
            self._terminals.callback(os.close, descriptor)
        termios.tcsetwinsize(device, (24, COLUMNS))
        written = b""
        with subprocess.Popen(
            ["sh", "-c", real], stdin=subprocess.DEVNULL, stdout=device, stderr=device, **options
        ) as process:
            while True:
                has_ended = process.poll() is not None
                if select.select([screen], [], [], 0.05)[0]:
                    written += os.read(screen, 65536)
                elif has_ended:
                    break
        text = _to_screen(written.decode(errors="replace"))
        return Output(command, text, text, process.returncode)

    def _to_real(self, text: str) -> str:
        return _replace_ports(_replace(text, self.replacements), self.ports)

    def _to_shown(self, text: str) -> str:
        text = _replace_ports(text, {real: shown for shown, real in self.ports.items()})
        text = _replace(text, {real: shown for shown, real in self.replacements.items()})
        folders = {str(self.project.folder): SHOWN_FOLDER, sys.prefix: f"{SHOWN_FOLDER}/venv", str(ROOT): SHOWN_FOLDER}
        text = _replace(text, folders | {f"{Path.home()}/": "/home/you/", f"{getpass.getuser()}@": "you@"})
        host = socket.gethostname()
        return re.sub(rf"\b{re.escape(host)}\b", "laptop", text) if host != "localhost" else text


def find_page(name: str, language: str) -> Path:
    """Return the file of a page of docs/ or celery_proof/docs/, or of `README` or `examples/README`."""
    if name.endswith("README"):
        return ROOT / f"{name}{'.en' if language == 'en' else ''}.md"
    pages = [folder / ("" if language == "en" else language) / f"{name}.md" for folder in MANUAL_FOLDERS]
    return next(page for page in pages if page.exists())


def _list_commands(name: str, language: str, sections: Sequence[str] = ()) -> dict[int, str]:
    """Return the commands in these sections of a page, by their number in the whole page."""
    text = find_page(name, language).read_text()
    spans = _find_sections(name, text, sections)
    commands = enumerate(_find_commands(text))
    return {number: match[1] for number, match in commands if any(start <= match.start() < end for start, end in spans)}


@contextmanager
def open_page(
    name: str, language: str, folder: Path, *, write: bool, ports: Iterable[int] = (), sections: Sequence[str] = ()
) -> Iterator[Page]:
    """Give a page with a copy of the project and its examples, and stop everything that runs in it afterwards."""
    with ExitStack() as stack:
        if write:  # a path and ports as long as those shown, so that lines wrap and tables align as for the reader
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="m-", dir="/tmp"))).resolve()
        leftovers = shutil.ignore_patterns("*.pid", "*.log", "*.sqlite3*", "celery-accounting")
        shutil.copytree(ROOT / "examples", folder / "examples", ignore=leftovers)
        shutil.copy(ROOT / "test_monitor.py", folder)
        project = stack.enter_context(copied(folder))
        real_ports = {port: _find_short_port() if write else free_port() for port in (MONITOR_PORT, *ports)}
        project.port = real_ports[MONITOR_PORT]
        project.env |= {"MONITOR_PORT": str(project.port), "LANGUAGE": language, "PYTHONPATH": str(folder)}
        project.env |= {"no_proxy": "127.0.0.1,localhost", "PYTHONUNBUFFERED": "1"}
        project.env |= {"TERM": "dumb", "NO_COLOR": "1", "COLUMNS": str(COLUMNS)}
        page = Page(name, language, project, real_ports, sections)
        page.is_written = write
        stack.callback(page.close)
        yield page


def _find_short_port() -> int:
    """Return a free port of four digits that no page names."""
    while True:
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port := random.randrange(7001, 7999)))
            return port


def _find_sections(name: str, text: str, titles: Sequence[str]) -> list[tuple[int, int]]:
    """Return where the sections with these English titles start and end in `text`. No titles mean the whole page."""
    english_titles = [heading[2] for heading in _find_headings(find_page(name, "en").read_text())]
    headings = _find_headings(text)
    spans = []
    for title in titles:
        heading, *later_headings = headings[english_titles.index(title, 1) :]  # 0 is the page's title
        ends = [later.start() for later in later_headings if len(later[1]) <= len(heading[1])]
        spans.append((heading.start(), min(ends, default=len(text))))
    return spans or [(0, len(text))]


def _find_headings(text: str) -> list[re.Match[str]]:
    return [match for match in _HEADING_OR_BLOCK.finditer(text) if match[1]]


def _find_commands(text: str) -> list[re.Match[str]]:
    consoles = [block for block in _BLOCK.finditer(text) if block[1] == "console"]
    return [command for block in consoles for command in _COMMAND.finditer(text, *block.span(2))]


def _to_screen(written: str) -> str:
    """Return what stays on the screen: no escape sequences, and only the last version of a rewritten line."""
    lines = _ESCAPE.sub("", written).split("\n")
    return "\n".join(line.rstrip("\r").rpartition("\r")[2].rstrip() for line in lines).rstrip("\n")


def _replace(text: str, replacements: Mapping[str, str]) -> str:
    for old, new in replacements.items():
        text = text.replace(old, new)
    return text


def _replace_ports(text: str, ports: Mapping[int, int]) -> str:
    """Replace whole numbers only, and not those in a decimal number or an id."""
    return re.sub(r"(?<![\w.-])\d{4,5}(?![\w-]|\.\d)", lambda port: str(ports.get(int(port[0]), port[0])), text)
