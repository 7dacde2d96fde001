"""Start, track and stop a load run from the panel, as an `experimento load` subprocess.

Only one run is allowed at a time. The subprocess holds the lock and its progress is read from files, so any API process
can report on it.
"""

import json
import os
import secrets
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from comun import files
from comun.config.discovery import list_supervised_processes
from comun.config.settings import Settings, get_bare_environment
from comun.errors import SuiteError
from comun.i18n.language import COMMAND_VARIABLE, N_, _, command, current
from comun.inputs.text_reader import MIB, TooLarge
from comun.installation import WORK_DIR, python_command
from comun.messages import Role
from comun.reasons import describe_error
from comun.run_names import is_folder_name
from comun.text import clean
from observatorio.panel import responses
from observatorio.panel.runs import SUMMARY

PLAN = "run.json"  # in the run's folder; records when the last request ended
COMMAND_TIMEOUT = 60.0  # seconds that a comparison or a translation may take
MAX_TRANSLATIONS = 3  # at a time, in one API process
BUSY = N_("Ya hay una ejecución en marcha; se hace una a la vez.")
_NOT_COMPARED: dict[str, Any] = {"text": "", "figures": [], "conclusion": "", "scope": ""}
_NO_LOCKS = N_("En Windows las ejecuciones se inician desde la terminal: python -m experimento load.")


class RunRefused(SuiteError):
    """Raised when a run cannot be started, stopped or compared now. The message gives the reason."""


class Order(NamedTuple):
    """The parameters of a run: `threads` users that each make `requests` requests, a second apart."""

    threads: int
    requests: int
    name: str


class RunProcess:
    """The most recent run started from the panel, whether active or finished."""

    def __init__(self, settings: Settings) -> None:
        """Create no file and start no process yet."""
        self._settings = settings
        self._folder = settings.var_dir / "panel-run"
        self._folder_file = self._folder / "folder"  # the run writes its folder's path here
        self._output = self._folder / "output.txt"
        self._comparing = threading.Lock()
        self._translating = threading.Semaphore(MAX_TRANSLATIONS)

    def start(self, order: Order) -> str:
        """Start a run and return its id. Raises RunRefused."""
        try:
            self._folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
            if (lock := self._take_lock()) is None:
                raise RunRefused(_(BUSY))
            try:
                return self._launch(order, lock)
            finally:
                os.close(lock)  # the subprocess has inherited the lock
        except OSError as exc:
            raise RunRefused(_("No se puede iniciar: {why}.", why=describe_error(exc))) from exc

    def current(self) -> responses.CurrentRun | None:
        """Return the progress of the most recent run, or None if the panel has never started one."""
        try:
            record: dict[str, Any] = files.read_state(self._folder / "started.json")
        except OSError, ValueError:
            return None
        folder = self._read_run_folder()
        is_over = not self._is_held()
        return {
            "id": record["id"],
            "started": record["started"],
            "threads": record["threads"],
            "requests": record["requests"],
            "name": record["name"],
            "stage": "ended" if is_over else _read_stage(folder),
            "planned": record["threads"] * record["requests"],
            "done": 0 if folder is None else _count_lines(folder / "records.jsonl"),
            "stopping": record["stopped"] is not None,
            "folder": None if folder is None else folder.name,
            "judged": folder is not None and (folder / SUMMARY).exists(),
            "said": self._read_last_output_line() if is_over else "",
        }

    def stop(self, run_id: str) -> None:
        """Stop a run gracefully, like a first Ctrl-C. A repeated call in the same stage does nothing.

        Raises RunRefused if that run is not active.
        """
        current = self.current()
        if current is None or current["id"] != run_id or current["stage"] == "ended":
            raise RunRefused(_("Esa ejecución ya no está en marcha."))
        path = self._folder / "started.json"
        record = files.read_json(path)
        if record["stopped"] != current["stage"]:
            files.replace(path, json.dumps({**record, "stopped": current["stage"]}))
            with suppress(ProcessLookupError):
                # Not SIGINT: a suite started in the background ignores it, and so do its children. The lock is still
                # held, so the pid still belongs to the run.
                os.kill(record["pid"], signal.SIGTERM)

    def interrupt(self, *, stop_waiting: bool = False) -> bool:
        """End the active run's load, and with `stop_waiting` its wait for answers. Return whether a run is active."""
        with suppress(RunRefused, OSError):
            if (current := self.current()) and current["stage"] != "ended":
                if stop_waiting or current["stage"] != "settling":
                    self.stop(current["id"])
                return True
        return False

    def kill(self) -> None:
        """End the active run at once. `experimento report` can still judge its requests."""
        with suppress(RunRefused, OSError, ValueError):
            pid = files.read_state(self._folder / "started.json")["pid"]
            if self._is_held():
                os.kill(pid, signal.SIGKILL)

    def comparison(self, one: Path, other: Path, *, anyway: bool) -> responses.Comparison:
        """Run `compare` and return its result.

        Raises RunRefused if another comparison is in progress, or if the command times out or cannot be started.
        """
        if not self._comparing.acquire(blocking=False):
            raise RunRefused(_("Ya se está haciendo una comparación; espere a que termine."))
        flags = ["--anyway"] if anyway else []
        try:
            result = _capture(_build_command("compare", "--format", "json", *flags, str(one), str(other)))
        except (OSError, subprocess.TimeoutExpired) as exc:
            raise RunRefused(_("La comparación no terminó a tiempo.")) from exc
        finally:
            self._comparing.release()
        warnings = result.stderr.decode(errors="replace")
        report = json.loads(result.stdout) if result.stdout else _NOT_COMPARED
        return {
            "exit": result.returncode,
            "text": warnings + report["text"],
            "warnings": warnings.splitlines(),
            "figures": report["figures"],
            "conclusion": report["conclusion"],
            "scope": report["scope"],
        }

    def translate_report(self, folder: Path) -> bytes | None:
        """Return a run's report in the current language; None if its files do not give it. Raises RunRefused."""
        if not self._translating.acquire(blocking=False):
            raise RunRefused(_("Se están traduciendo otros informes; vuelva a cargar la página."))
        try:
            return _capture(python_command("experimento.reports.translation", str(folder.resolve()))).stdout or None
        except OSError, subprocess.TimeoutExpired:
            return None
        finally:
            self._translating.release()

    def _launch(self, order: Order, lock: int) -> str:
        self._folder_file.unlink(missing_ok=True)
        arguments = [
            *("--threads", str(order.threads), "--requests", str(order.requests), "--name", order.name),
            *("--runs", str(self._settings.runs_dir.resolve()), "--folder-in", str(self._folder_file.resolve())),
        ]
        supervised = list_supervised_processes(self._settings.var_dir, self._settings.broker_url)
        with files.open_bytes(self._output, "wb") as output:
            process = subprocess.Popen(
                _build_command("load", "--from-panel", *arguments),
                cwd=WORK_DIR,
                env={**self._settings.environment(get_bare_environment()), **_build_language_variables()},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                umask=0o077,
                pass_fds=(lock,),
                # A supervisor kills the API's process group, and interrupts the run itself. Without one, the run needs
                # the terminal's Ctrl-C.
                start_new_session=Role.API.id in supervised,
            )
        threading.Thread(target=process.wait, name="run", daemon=True).start()  # reap the child when it exits
        record = {"id": secrets.token_hex(8), "pid": process.pid, "started": time.time(), "stopped": None}
        files.replace(self._folder / "started.json", json.dumps({**record, **order._asdict()}))
        return str(record["id"])

    def _take_lock(self, *, shared: bool = False) -> int | None:
        if sys.platform == "win32":
            raise RunRefused(_(_NO_LOCKS))
        return files.take_lock(self._folder / "lock", shared=shared)

    def _is_held(self) -> bool:
        lock = self._take_lock(shared=True)
        if lock is not None:
            os.close(lock)
        return lock is None

    def _read_run_folder(self) -> Path | None:
        with suppress(OSError, TooLarge, UnicodeDecodeError):
            folder = Path(files.read_text(self._folder_file).strip())
            return folder if is_folder_name(folder.name) else None
        return None

    def _read_last_output_line(self) -> str:
        with suppress(OSError, TooLarge):
            lines = files.read_bytes(self._output).decode(errors="replace").split("\n")
            return next((clean(line, 300) for line in reversed(lines) if line.strip()), "")
        return ""


def _build_command(*words: str) -> list[str]:
    return list(python_command("experimento", *words))


def _capture(argv: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
    """Run a program in the request's language. Raises OSError or TimeoutExpired."""
    return subprocess.run(
        argv,
        cwd=WORK_DIR,
        env={**get_bare_environment(), **_build_language_variables()},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
        timeout=COMMAND_TIMEOUT,
    )


def _build_language_variables() -> dict[str, str]:
    """Return the environment variables that make a command use the request's language and the suite's command name."""
    return {"LANGUAGE": current(), COMMAND_VARIABLE: command()}


def _read_stage(folder: Path | None) -> str:
    if folder is None:
        return "starting"
    with suppress(OSError, TooLarge, ValueError):
        return "settling" if "ended" in files.read_json(folder / PLAN) else "loading"
    return "loading"


def _count_lines(path: Path) -> int:
    with suppress(OSError), files.open_bytes(path, "rb") as file:
        return sum(block.count(b"\n") for block in iter(lambda: file.read(MIB), b""))
    return 0
