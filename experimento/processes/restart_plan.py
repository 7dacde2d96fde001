"""Plan the restart of an instance before it is ended, and refuse if it would not come back as it was."""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from shutil import which

from celery_accounting.settings import PAUSES_VARIABLE
from comun.config.settings import get_user_environment
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.text import clean
from experimento.journal.worker_records import read_launches
from experimento.processes.edited_code import find_syntax_error
from experimento.processes.erased_environment import RebuiltEnvironment, rebuild_environment
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance
from experimento.processes.launch_folder import explain_wrong_folder
from experimento.processes.local import LocalInstance
from experimento.processes.pids import names_spared_process
from experimento.processes.redis_restart import RedisState, build_redis_start, read_redis_state
from experimento.supervision import rollback
from experimento.system.commands import find_obstacle, split_commands
from experimento.system.reading import System

_LAUNCH_WORD = re.compile(  # one of the words before a command's program
    r"(?P<gap>(?:[\s;&]|\\\n)*)(?:(?:exec|env|nohup|setsid)(?=\s)|-u +(?P<unset>\w+)(?=\s)"
    r"""|(?P<set>[A-Za-z_]\w*)=(?:[^\s;&'"\\]|\\.|'[^']*'|"(?:[^"\\]|\\.)*")*)"""
)
_VARIABLE = re.compile(r"\$\{?(\w+)")
_BARE_WORD = re.compile(r"(?<![^\s;&|'\"(])[\w.-]+(?=\s|$)")  # it may name a program on PATH


@dataclass(frozen=True, slots=True)
class Restart:
    """How to start an instance again. It holds secrets."""

    instance: Instance
    command: str = field(repr=False)  # empty if a supervisor starts it
    environment: Mapping[str, str] = field(repr=False)
    warning: str = ""
    redis: RedisState | None = None  # of a broker whose settings are put back
    borrowed: Collection[str] = ()  # the variables whose values are unknown, and come from this terminal

    @property
    def stale_files(self) -> list[Path]:
        """The PID file to remove. A program refuses to start while that PID exists, even as a zombie."""
        pid_file = self.instance.process.pid_file
        if pid_file and self.command and not names_spared_process(self.instance.process, self.instance.system.folder):
            return [self.instance.system.folder / pid_file]
        return []

    def list_steps(self) -> list[rollback.Step]:
        """Return the undo steps that start the instance."""
        steps = [rollback.remove(path) for path in self.stale_files]
        if self.command:
            folder = self.instance.system.folder
            returns = self.instance.process.has_commands
            steps.append(rollback.start(self.command, folder, self.environment, returns=returns))
        if self.redis:
            steps.append(rollback.configure(self.redis.url, self.redis.settings))
        return steps


def plan_restart(
    instance: Instance, original: Mapping[str, str] | None, *, earlier: Mapping[str, str] | None = None
) -> Restart:
    """Plan a restart with the instance's `original` environment, or with the suite's if that is unknown.

    `earlier` is the environment of its last plan, in case it has died since.
    Raises SuiteError if the restart would fail.
    """
    process = instance.process
    start = instance.choose_start()
    warnings = [instance.describe_spared_process()]
    borrowed: Collection[str] = ()
    if original is not None:
        environment = _complete_environment(original, start)
    elif process.start and process.name != BROKER and not instance.is_managed:
        environment, borrowed, self_loaded = _recover_environment(instance, start, earlier)
        warnings.append(_describe_recovery(process.name, [*borrowed, *self_loaded]))
    else:
        environment = _borrow_suite_environment(instance)

    _check_command(instance, "start", start, environment)
    _check_command(instance, "stop", process.stop, get_user_environment())
    _check_command(instance, "kill", process.kill, get_user_environment())
    if process.name != BROKER and (where := find_syntax_error(instance, environment)):
        raise SuiteError(
            _(
                "«{name}» no volvería a arrancar, así que no se detiene: hay un error de sintaxis en {where}.",
                name=process.name,
                where=clean(where, 300),
            )
        )

    redis_state = read_redis_state(instance)
    command = build_redis_start(instance, redis_state) if redis_state else start
    if original is not None and not instance.is_managed:
        command = _keep_variables(command, original)
    warning = " ".join(filter(None, warnings))
    restorable_state = redis_state if redis_state and redis_state.settings else None
    return Restart(instance, command, environment, warning, restorable_state, borrowed)


def preview_restarts(system: System, names: Iterable[str]) -> Iterator[Restart]:
    """Yield the plan of each of these `[[process]]` tables that can be restarted, apart from the broker's."""
    for name in sorted(set(names) - {BROKER}):
        with suppress(SuiteError):  # the fault reports it
            for instance in find_instances(system, name)[:1]:
                yield plan_restart(instance, instance.read_environment())


def list_restart_warnings(system: System, names: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each of these `[[process]]` tables that cannot be restarted just as it says."""
    return (restart.warning for restart in preview_restarts(system, names) if restart.warning)


def _check_command(instance: Instance, key: str, command: str, environment: Mapping[str, str]) -> None:
    """Raise SuiteError if the table has a command under `key` that cannot run."""
    process = instance.process
    if not command:
        return
    why = find_obstacle(command, instance.system.folder, environment)
    if not why and key == "start" and isinstance(instance, LocalInstance) and not instance.is_managed:
        running = replace(instance.top_as_found, environment=dict(environment))  # a title may have erased its own
        why = explain_wrong_folder(command, instance.system.folder, running)
    if why:
        raise SuiteError(_("«{key}» de «{name}» no puede funcionar: {why}.", key=key, name=process.name, why=why))


def _borrow_suite_environment(instance: Instance) -> dict[str, str]:
    """Return the suite's environment, without the variables that would change the instance."""
    environment = dict(get_user_environment())
    environment.pop(PAUSES_VARIABLE, None)
    # Celery's command line obeys BROKER_URL, which would move the worker to the suite's broker.
    is_other_broker = environment.get("BROKER_URL") != instance.system.broker.url
    if is_other_broker and "BROKER_URL" not in instance.process.start:
        environment.pop("BROKER_URL", None)
    return environment


def _recover_environment(instance: Instance, start: str, earlier: Mapping[str, str] | None) -> RebuiltEnvironment:
    """Return a substitute for an environment that cannot be read. Raises SuiteError."""
    ours = _borrow_suite_environment(instance)
    launch = next((launch for launch in read_launches(instance.system.journals) if instance.has(launch.process)), None)
    if launch is None or not isinstance(instance, LocalInstance):
        return RebuiltEnvironment(dict(earlier or ours))
    rebuilt = rebuild_environment(instance, start, launch.variables, ours)
    return rebuilt._replace(variables=_complete_environment(rebuilt.variables, start))


def _describe_recovery(name: str, inferred: Collection[str]) -> str:
    warning = _("No se puede leer el entorno de «{name}»: se reinicia con el de esta orden.", name=name)
    if inferred:
        warning += " " + _(
            "Estas variables tomarán el valor de esta terminal o de su «.env»: {names}. Si lo arrancó con otro, "
            "póngalo en «start».",
            names=clean(", ".join(sorted(inferred)), 1_000),
        )
    return warning


def _complete_environment(original: Mapping[str, str], start: str) -> dict[str, str]:
    """Add what `start` needs from the suite's environment: the variables that it names, and PATH for its programs."""
    ours = get_user_environment()
    names = [name for name in _VARIABLE.findall(start) if name != PAUSES_VARIABLE]
    environment = {name: ours[name] for name in names if name in ours}
    environment.update(original)
    programs = [word for word in _BARE_WORD.findall(start) if which(word, path=ours.get("PATH"))]
    if not all(which(program, path=original.get("PATH", os.defpath)) for program in programs):
        environment["PATH"] = f"{original.get('PATH', os.defpath)}:{ours['PATH']}"
    return environment


def _keep_variables(start: str, original: Mapping[str, str]) -> str:
    """Rewrite the last command of `start` so that it leaves the variables of the `original` environment alone.

    If the process has A and B, `env -u A B=1 celery` becomes `env B="$B" celery`. The values in `start` date from
    `init`, and would undo a later change, such as one that `diagnose` advised.
    """
    commands = split_commands(start)
    if not commands:
        return start
    kept_names = original.keys() - {"PATH", PAUSES_VARIABLE}  # `start` may need its PATH to find the program
    position = commands[-2].end if len(commands) > 1 else 0
    rewritten = start[:position]
    while word := _LAUNCH_WORD.match(start, position):
        name = word["set"] or word["unset"]
        if name not in kept_names:
            rewritten += word[0]
        elif word["set"]:
            rewritten += word["gap"] + f'{name}="${name}"'
        else:
            rewritten += word["gap"]
        position = word.end()
    return rewritten + start[position:]
