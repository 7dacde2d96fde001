"""Witnesses that read text: a command's output or a file."""

import glob
import re
import subprocess
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO

from comun import files
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.inputs.id_reader import AmbiguousIds, read_ids
from comun.inputs.tables import INVISIBLE
from comun.inputs.text_reader import ENTRY_LIMIT, UnreadableText, decode_line, list_lines, stream_lines
from comun.reasons import describe_error
from comun.shell import mask_output, running_command
from comun.text import clean
from experimento.account.effects import Effects, WitnessReader

ANY_LIST = r"(\S+)"  # the default of `line`: the file is a list of ids in any form
_TIMEOUT = 60.0  # seconds for the whole output
_ERRORS_KEPT = 4_096  # minimum bytes kept from the end of stderr


def make_command_witness(command: str, folder: Path | None = None, patience: float = _TIMEOUT) -> WitnessReader:
    """Return a witness that runs a shell command and reads ids from its output. The command gets no input.

    The witness raises StoreUnavailable after `patience` seconds, and ConfigurationError if the command fails.
    """
    return lambda ids: _count_listed_ids(_run_command(command, folder, patience), _("la salida del testigo"), ids)


def _run_command(command: str, folder: Path | None, timeout: float) -> list[str]:
    deadline = time.monotonic() + timeout
    with running_command(command, folder, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        output = _read_in_thread(process.stdout, lambda stream: list_lines(stream, _("la salida del testigo")))
        errors = _read_in_thread(process.stderr, _read_last_line)
        try:
            lines = output.result(timeout)
            if code := process.wait(max(0.0, deadline - time.monotonic())):
                (last_line,) = errors.result(max(0.0, deadline - time.monotonic()))
                why = clean(mask_output(last_line))
                raise ConfigurationError(_("el testigo terminó con {code}: {why}", code=code, why=why or "—"))
        except (TimeoutError, subprocess.TimeoutExpired):
            raise StoreUnavailable(_("El testigo no contestó en {n} s.", n=round(timeout))) from None
    return lines


def _read_in_thread(pipe: IO[bytes] | None, read: Callable[[IO[bytes]], list[str]]) -> Future[list[str]]:
    """Read and close a pipe in a daemon thread: an orphan of the command may hold it open for ever."""
    assert pipe is not None  # noqa: S101 narrows the type
    result = Future[list[str]]()

    def work() -> None:
        with pipe:
            try:
                result.set_result(read(pipe))
            except Exception as exc:  # noqa: BLE001 raised again in the caller's thread
                result.set_exception(exc)

    threading.Thread(target=work, daemon=True).start()
    return result


def _read_last_line(stream: IO[bytes]) -> list[str]:
    tail = b"".join(deque(iter(lambda: stream.read(_ERRORS_KEPT), b""), maxlen=2))
    return [decode_line(tail.replace(b"\0", b"").strip().rpartition(b"\n")[2])]


def make_file_witness(path: Path, line: str = ANY_LIST) -> WitnessReader:
    """Return a witness that reads a list of ids, or a log in which each match of `line` is one effect.

    The pattern's first group is the id. A missing file only yields a doubt, because the first effect may still create
    it.
    """
    pattern = re.compile(line)

    def read_effects(ids: Collection[str]) -> Mapping[str, int]:
        try:
            with files.open_bytes(path.resolve(), "rb") as stream:
                if line == ANY_LIST:
                    effects = _count_listed_ids(list_lines(stream, path), path, ids, first_word=True)
                else:
                    effects = _count_matches(stream_lines(stream, path, None, allow_nul=True), path, pattern)
        except FileNotFoundError:
            return Effects(doubt=_("el archivo {path} no existe", path=path))
        except OSError as exc:
            raise ConfigurationError(describe_error(exc)) from exc
        effects.complete_since = _find_last_rotation(path), _("el archivo {path} se rotó", path=path)
        return effects

    return read_effects


def _count_listed_ids(lines: Sequence[str], name: object, ids: Collection[str], *, first_word: bool = False) -> Effects:
    try:
        return Effects(Counter(read_ids(lines, name, lambda: ids, witness=True, first_word=first_word)))
    except AmbiguousIds as exc:
        if exc.has_known:
            raise
        return Effects(doubt=exc.cause)  # a later effect may still identify the column


def _count_matches(lines: Iterable[str], path: Path, pattern: re.Pattern[str]) -> Effects:
    effects = Effects()
    group = min(pattern.groups, 1)
    for match in filter(None, map(partial(_search_line, pattern), lines)):
        if name := match[group]:
            effects[name] = effects.get(name, 0) + 1
            if len(effects) > ENTRY_LIMIT:
                raise UnreadableText(path, _("supera el límite de {n} ids", n=count(ENTRY_LIMIT)))
    return effects


def _search_line(pattern: re.Pattern[str], line: str) -> re.Match[str] | None:
    """Search a line without its colours, unless the pattern needs them."""
    return ("\x1b" in line and pattern.search(INVISIBLE.sub("", line))) or pattern.search(line)


def _find_last_rotation(path: Path) -> float:
    """Return when the newest rotated copy (`log.1`, `log-20260101.gz`) was written, 0 without any."""
    times = [0.0]
    for copy in path.parent.glob(f"{glob.escape(path.name)}[.-][0-9]*"):
        with suppress(OSError):
            times.append(copy.stat().st_mtime)
    return max(times)
