"""Rebuild an environment that `setproctitle` has erased, from a record that has only the names of some variables."""

import os
from collections import ChainMap
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

import psutil

from celery_accounting.secret_patterns import MASK
from celery_accounting.settings import PAUSES_VARIABLE
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.text import clean
from experimento.processes.command_line import TERMINAL_VARIABLE, is_needed_variable
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER
from experimento.processes.local import LocalInstance
from experimento.processes.machine import DENIED, LocalProcess
from experimento.processes.setup_files import list_assigned_variables, list_self_loaded_variables, read_setup_values
from experimento.system.file import env_file


class RebuiltEnvironment(NamedTuple):
    """The variables for a restart, and the names of those whose values are only probably the process's."""

    variables: dict[str, str]
    borrowed: Collection[str] = ()  # from this terminal
    self_loaded: Collection[str] = ()  # left to the application's `.env` file


def rebuild_environment(
    instance: LocalInstance, start: str, recorded: Mapping[str, str], ours: Mapping[str, str]
) -> RebuiltEnvironment:
    """Complete the `recorded` variables with `ours`. Raises SuiteError if a restart could lose or change one."""
    system = instance.system
    needed = {name: value for name, value in recorded.items() if is_needed_variable(name) and name != PAUSES_VARIABLE}
    known = {name: value for name, value in needed.items() if value != MASK}
    masked = needed.keys() - known.keys()
    assigned = masked & list_assigned_variables(start, system.folder)
    self_loaded = (masked - assigned) & list_self_loaded_variables(recorded, instance.top_as_found.cwd)
    borrowed = masked - assigned - self_loaded

    _refuse_overridden(instance, start, assigned, ours)
    if unknown := sorted(borrowed - _select_usable(instance, borrowed, recorded, ours)):
        raise SuiteError(_describe_unknown(instance, unknown, ours))

    if "PATH" in known and "PATH" in ours:  # `start` may need either to find its program
        known["PATH"] += os.pathsep + ours["PATH"]
    # A variable of this terminal would take precedence over the application's `.env` file.
    variables = {name: value for name, value in ours.items() if name in recorded and name not in self_loaded}
    return RebuiltEnvironment(variables | known | {TERMINAL_VARIABLE: _identify_terminal()}, borrowed, self_loaded)


def _refuse_overridden(instance: LocalInstance, start: str, assigned: set[str], ours: Mapping[str, str]) -> None:
    """Raise SuiteError if this terminal fills a `${NAME}` of `start` with another value than the `env_file` has."""
    file = instance.system.tables.env_file
    stored = env_file.read(instance.system.folder / file) if file else {}
    used = {name for name in assigned if ours.get(name) and ours[name].partition("'")[0] in start}
    overridden = {name for name in used if stored.get(name) and stored[name] != ours[name]}
    if overridden:
        raise SuiteError(
            _(
                "«{name}» no se detiene: esta terminal y {file} dan valores distintos a estas variables, y no se sabe "
                "cuáles tiene. Ejecute «unset {names}», o corrija ese archivo.",
                name=instance.process.name,
                file=clean(file),
                names=clean(" ".join(sorted(overridden)), 1_000),
            )
        )


def _select_usable(
    instance: LocalInstance, names: set[str], recorded: Mapping[str, str], ours: Mapping[str, str]
) -> set[str]:
    """Return the variables that this terminal has, unless there is evidence that the instance has another value.

    The first source that knows a variable decides: the application's other processes, the instance's ancestors, this
    terminal if it started the instance, and the files that set up a shell.
    """
    if names.isdisjoint(ours):
        return set()
    witnesses = ChainMap(*_read_related_environments(instance))
    if _was_started_here(instance, recorded):
        witnesses.maps.append(dict(ours))
    values = dict(read_setup_values(instance.top_as_found.cwd or instance.system.folder, ours))
    values.update({name: {value} for name, value in witnesses.items()})
    return {name for name in names if name in ours and values.get(name, set()) <= {ours[name]}}


def _read_related_environments(instance: LocalInstance) -> Iterator[dict[str, str]]:
    """Yield the environments of the application's other processes, and then those of the instance's ancestors."""
    for table in instance.system.tables.process:
        if table.name not in (BROKER, instance.process.name):
            with suppress(SuiteError):
                yield from (other.read_environment() or {} for other in find_instances(instance.system, table.name))
    with suppress(*DENIED):
        yield from (LocalProcess.of(parent.pid).environment or {} for parent in instance.tree[0].parents())


def _was_started_here(instance: LocalInstance, recorded: Mapping[str, str]) -> bool:
    """Return whether the instance was started from this terminal, by the user or by an earlier restart."""
    with suppress(OSError):
        return _identify_terminal() in (recorded.get(TERMINAL_VARIABLE), str(os.getsid(instance.top)))
    return False


def _identify_terminal() -> str:
    return str(os.getsid(_find_user_command().pid))


def _find_user_command() -> psutil.Process:
    """Return the process that the user started. The suite's own children may have other sessions."""
    command = psutil.Process()
    with suppress(*DENIED):
        while (parent := command.parent()) and parent.exe() == command.exe():
            command = parent
    return command


def _describe_unknown(instance: LocalInstance, names: Collection[str], ours: Mapping[str, str]) -> str:
    message = _(
        "«{name}» podría perder el valor de estas variables al reiniciarse, así que no se detiene: {names}. Escriba al "
        "principio de su «start» «export NOMBRE=valor;», o «unset NOMBRE;» si no la necesita.",
        name=instance.process.name,
        names=clean(", ".join(names), 1_000),
    )
    if shared := [name for name in names if name in ours]:
        message += " " + _(
            "Si esta terminal tiene los mismos valores que el proceso, basta con escribir allí «export {names};».",
            names=clean(" ".join(shared), 1_000),
        )
    return message
