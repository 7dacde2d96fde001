"""Describe a running process as a `[[process]]` table: how to find it, and how to start it again."""

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import psutil

from celery_accounting.secret_patterns import MASK
from comun.i18n.language import _
from comun.text import clean
from experimento.journal.workers import Launch
from experimento.processes.ancestors import find_supervisor, find_wrapper
from experimento.processes.command_line import SecretStore, build_pattern, build_start_command
from experimento.processes.machine import DENIED, LocalProcess, make_relative
from experimento.processes.paths import escape_pattern
from experimento.processes.titles import ProcessTitle, RecoveredProcess, parse_title, recover_process


class ProcessTable(NamedTuple):
    """The keys of a `[[process]]` table, and a remark about them."""

    keys: dict[str, str]
    remark: str
    is_complete: bool = True  # the process can be started again after a fault
    is_guess: bool = False  # `start` has the variables of another process


def describe_worker(
    worker: LocalProcess,
    folder: Path,
    vault: SecretStore,
    ours: Mapping[str, str],
    server: Sequence[LocalProcess] = (),
    *,
    launch: Launch | None = None,
) -> ProcessTable:
    """Describe a worker for the experiment file in `folder`. `ours` is the suite's environment."""
    if parse_title(worker.words) is None:
        return describe_process(worker, folder, vault, ours, locator=None, is_worker=True)
    environments = [process.environment or {} for process in server]
    recovered = recover_process(worker, launch, [*environments, ours])
    return describe_titled_process(worker, recovered, folder, vault, ours, is_worker=True)


def describe_titled_process(
    process: LocalProcess,
    recovered: RecoveredProcess | None,
    folder: Path,
    vault: SecretStore,
    ours: Mapping[str, str],
    *,
    is_worker: bool = False,
) -> ProcessTable:
    """Describe a process that is found by its title, and started with what was recovered of it."""
    locator = _build_locator(process, folder)
    if recovered is None:
        return describe_process(process, folder, vault, ours, locator=locator, is_worker=is_worker, has_title=True)
    # A restart may not find this environment. So write `SHOP_KEY` for `-A shop`, even if this terminal has it too.
    command_names = {re.split("[.:_]", word.rpartition("=")[2])[0].upper() for word in recovered.process.words}
    own_variables = {name for name in recovered.process.environment or () if name.partition("_")[0] in command_names}
    ours = {name: value for name, value in ours.items() if name not in own_variables}
    table = describe_process(
        recovered.process, folder, vault, ours, locator=locator, is_worker=is_worker, is_guess=recovered.is_guess
    )
    is_started_directly = "exec env" in table.keys.get("start", "") and "wrapper" not in table.keys
    if not is_started_directly:
        return table
    unknown = list(recovered.unknown_variables)
    if MASK in recovered.process.words:
        unknown.append(_("el argumento «***»"))
    if not recovered.can_start:
        why = _("setproctitle ha borrado el valor de {names}", names=clean(", ".join(unknown)))
        if MASK not in recovered.process.words:
            why += ". " + _("Para no editar la tabla, exporte esas variables y repita «init» con --force")
        return table._replace(remark=why, is_complete=False)
    if unknown:
        remark = _(
            "A «start» le faltan estas variables: {names}. Si la aplicación no las carga por sí misma, expórtelas y "
            "repita «init».",
            names=clean(", ".join(unknown)),
        )
        return table._replace(remark=remark, is_guess=True)
    return table._replace(is_guess=recovered.is_guess)


def describe_process(
    process: LocalProcess,
    folder: Path,
    vault: SecretStore,
    ours: Mapping[str, str],
    *,
    locator: Mapping[str, str] | None,
    is_worker: bool = False,
    has_title: bool = False,
    is_guess: bool = False,
) -> ProcessTable:
    """Describe any process. It is started again through its wrapper, as a deploy would.

    `has_title`: it has overwritten its command line. `is_guess`: its `environment` was taken from another process.
    """
    keys = dict(locator or _build_locator(process, folder))
    keys["part"] = "group"
    wrapper = find_wrapper(process.pid, is_worker=is_worker)
    if wrapper:
        pattern = build_pattern(wrapper, folder, wildcard=".+")
        keys["wrapper"] = f"^{pattern}$"
    top = wrapper or process

    supervisor, start = find_supervisor(top.pid)
    if supervisor == _("un bucle de shell") and not is_worker:
        supervisor = ""  # a loop over Celery restarts nothing else
    if supervisor.startswith("systemd"):
        keys["sigterm"] = "all"  # its default KillMode
    if start:
        return ProcessTable({**keys, "start": start}, remark="")
    if supervisor:
        return ProcessTable(keys, _("Lo reinicia {supervisor}.", supervisor=supervisor))

    if why := _explain_no_start_command(top, has_title=has_title and not wrapper):
        return ProcessTable({**keys, "start": "…"}, why, is_complete=False)
    is_environment_readable = wrapper is not None or not is_guess
    keys["start"] = build_start_command(top, folder, vault, ours, keeps_path=is_environment_readable)
    if is_worker:
        return ProcessTable(keys, _("Si cambia las opciones o las variables del trabajador, cámbielas también aquí."))
    return ProcessTable(keys, remark="")


def _build_locator(process: LocalProcess, folder: Path) -> dict[str, str]:
    """Return the keys that find a process: its `pid_file`, or else its `command` and `cwd`."""
    title = parse_title(process.words)
    if title:
        process = replace(process, words=title.arguments)
    if pid_file := _find_pid_file(process):
        return {"pid_file": make_relative(pid_file, folder)}
    pattern = build_pattern(process, folder, wildcard=r"\S+")
    locator = {"command": _anchor_pattern(pattern, title)}
    if process.cwd:
        locator["cwd"] = make_relative(process.cwd, folder)
    return locator


def _find_pid_file(process: LocalProcess) -> Path | None:
    """Return the file of a process's `--pidfile` option, if it holds that process's PID."""
    option = re.search(r"--pidfile[= ](\S+)", " ".join(process.words))
    if option and process.cwd:
        path = process.cwd / option[1]
        with suppress(OSError, ValueError):
            if int(path.read_text()) == process.pid:
                return path
    return None


def _anchor_pattern(pattern: str, title: ProcessTitle | None) -> str:
    """Extend the pattern of a process's words to the line that the system shows for it."""
    if title and title.arguments:  # the worker's state comes between its name and its arguments
        return rf"^{escape_pattern(title.name)} \S+ \({pattern}\)"
    if title:
        return f"^{escape_pattern(title.name)}"
    if pattern != pattern.rstrip():  # another program's title, whose padding varies
        return f"^{pattern.rstrip()} *$"
    return f"^{pattern}$"


def _explain_no_start_command(process: LocalProcess, *, has_title: bool) -> str:
    """Return why no start command can be written, or ""."""
    if os.name == "nt":
        return _("en Windows no se deduce su comando de arranque")
    if has_title or (process.words and process.words[0].startswith("[celeryd")):
        return _("setproctitle ha borrado su línea de comandos")
    with suppress(*DENIED):
        is_same_user = psutil.Process(process.pid).username() == psutil.Process().username()
        if is_same_user and process.words and process.cwd and process.environment is not None:
            return ""
    return _("es de otro usuario, o no se puede leer su entorno")
