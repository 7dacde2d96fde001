"""The work of `faults`: choose the faults and their target, run them, and write the reports."""

import json
import os
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from datetime import datetime
from itertools import groupby
from pathlib import Path
from typing import Any

import click

from comun import files
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n import language
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.quoting import join_masked
from comun.run_names import name_fault_page
from experimento.cli.options import DEFAULT_FILE
from experimento.cli.options.fault_load import plan_load
from experimento.cli.restart_question import confirm_borrowed_variables
from experimento.comparison.suggestion import suggest_comparison
from experimento.exits import Exit
from experimento.faults.catalogue import Fault, SandboxKind
from experimento.faults.detect.detection import estimate_min_seconds
from experimento.faults.export import build_experiment
from experimento.faults.inject import sandbox as sandboxes
from experimento.faults.inject import support
from experimento.faults.inject.sandbox import Sandbox, open_sandbox
from experimento.faults.plan import ExperimentPlan, FaultLoad
from experimento.faults.report import document as report
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.json_row import serialise_fault_run
from experimento.faults.report.rerun import choose_deciding_options
from experimento.faults.report.translation import translate_fault_run
from experimento.faults.report.verdict_text import pick_worst_exit
from experimento.faults.runner import run_fault
from experimento.faults.target import (
    STOCK,
    ApplicationTarget,
    describe_missing_fault,
    list_faults,
    list_running_processes,
)
from experimento.interrupt import interrupt_on_signals
from experimento.output.document import Table
from experimento.output.terminal import (
    echo,
    make_screen,
    print_document,
    shorten_path,
    to_rich_table,
)
from experimento.processes.restart_plan import list_restart_warnings
from experimento.runs import records
from experimento.supervision import fault_history, rollback, services, windows
from experimento.supervision.fault_events import lock_faults
from experimento.supervision.running import is_alive, read_supervised, require_running_suite
from experimento.system.reading import System
from experimento.workload.next_step import replace_options

_LONG = 60  # a load longer than this many seconds has its duration announced
_STOCK_PROGRAM = "experimento.faults.stock"
_SERVICES_ALONE = N_("--services es para la suite temporal: no va con --here, --stock ni --experiment.")
_ONLY_WSL = N_("solo en WSL")
PLACES = {
    SandboxKind.PLAIN: N_("como la arranca «up»"),
    SandboxKind.LINKED: N_("un proxy entre la suite y su broker"),
    SandboxKind.PRELOADED: N_("fallos simulados de reloj y de disco"),
    SandboxKind.HOSTS: N_("dos máquinas"),
}


def print_faults(described: System | None, services_file: Path | None) -> Exit:
    processes = _list_processes(services_file, _unless_suite(described), here=services_file is None)
    titles = [_("Fallo"), _("Qué se hace")]
    if (described := _unless_suite(described)) is not None:
        faults = list_faults(described).values()
        rows = [[fault.name, fault.title] for fault in faults]
        if not all(map(support.is_supported, faults)):
            titles.append(_("Aquí"))
            rows = [
                [fault.name, fault.title, _("sí") if support.is_supported(fault) else _(_ONLY_WSL)] for fault in faults
            ]
    else:
        titles += [_("Suite"), _("Aquí")]
        rows = [
            [fault.name, fault.title, _(PLACES[fault.place]), _describe_suite_support(fault)]
            for fault in list_faults(None, processes).values()
        ]
    make_screen().print(to_rich_table(Table(titles, rows)))
    return Exit.MET


def _describe_suite_support(fault: Fault) -> str:
    """Say whether this machine can inject one of the suite's faults, or what it lacks."""
    if not support.is_supported(fault):
        return _(_ONLY_WSL)
    if windows.IS_WINDOWS:
        return _("con --here")
    return sandboxes.find_missing_prerequisite(fault.place) or _("sí")


def print_experiment(ctx: click.Context, *, name: str, described: System | None, out: Path, **_load: Any) -> Exit:
    system = _unless_suite(described)
    processes = _list_processes(None, system, here=True)
    (fault,), load = plan_load(ctx, [_find_fault(name, system, processes)], system)
    file = system.file.resolve() if system else None
    folder = out / (f"faults-{name}-{fault_history.key(file)}" if file else f"faults-{name}")
    document = build_experiment(ExperimentPlan(fault, load, folder.resolve()), Settings.load().var_dir.resolve(), file)
    click.echo(json.dumps(document, ensure_ascii=False, indent=1))
    return Exit.MET


def run_named_faults(
    ctx: click.Context,
    *,
    names: Sequence[str],
    here: bool,
    stock: bool,
    late: bool,
    described: System | None,
    out: Path,
    services_file: Path | None,
    **_load: Any,
) -> Exit:
    program = _choose_program(services_file, stock=stock, late=late)
    system = _unless_suite(described)
    processes = _list_processes(services_file, system, here=here)
    faults = [_find_fault(name, system, processes) for name in names]
    for fault in faults:
        support.require_supported(fault, in_temporary_suite=system is None and not here)
    if system is not None:
        if here or stock:
            raise click.UsageError(_("--experiment no va con --here ni con --stock."))
        return _run_faults(*plan_load(ctx, faults, system), out, system=system)
    for fault in faults:
        if here and not fault.here:
            raise click.UsageError(_("«{name}» pide una suite propia: sin --here.", name=fault.name))
        if stock and not fault.of_any:
            raise click.UsageError(_("«{name}» no se puede hacer con --stock.", name=fault.name))
        if why := sandboxes.find_missing_prerequisite(fault.place):
            raise SuiteError(_("«{name}» no se puede inyectar aquí: {why}.", name=fault.name, why=why))
    if here and stock:
        raise click.UsageError(_("--here y --stock no van juntas."))
    return _run_faults(*plan_load(ctx, faults, None, stock=stock), out, here=here, program=program)


def run_all_faults(
    ctx: click.Context,
    *,
    stock: bool,
    late: bool,
    described: System | None,
    out: Path,
    services_file: Path | None,
    **_load: Any,
) -> Exit:
    program = _choose_program(services_file, stock=stock, late=late)
    system = _unless_suite(described)
    processes = _list_processes(services_file, system, here=False)
    if system is not None:
        if stock:
            raise click.UsageError(_("--experiment no va con --here ni con --stock."))
        faults = [
            fault for fault in list_faults(system).values() if "busy" not in fault.arguments
        ]  # not of any process
        for fault in faults:
            if not support.is_supported(fault):
                echo(_("Se omite «{name}»: {why}.", name=fault.name, why=_(_ONLY_WSL)))
        return _run_faults(*plan_load(ctx, [*filter(support.is_supported, faults)], system), out, system=system)
    support.refuse_on_windows("faults suite")
    missing = {kind: sandboxes.find_missing_prerequisite(kind) for kind in SandboxKind}
    applicable = [fault for fault in list_faults(None, processes).values() if fault.of_any or not stock]
    for fault in applicable:
        if missing[fault.place]:
            echo(_("Se omite «{name}»: {why}.", name=fault.name, why=missing[fault.place]))
    faults = [fault for fault in applicable if not missing[fault.place]]
    return _run_faults(*plan_load(ctx, faults, None, stock=stock), out, program=program)


def _unless_suite(described: System | None) -> System | None:
    """Return the described system, or None if it is the suite itself."""
    return None if described is None or described.is_suite else described


def _choose_program(services_file: Path | None, *, stock: bool, late: bool) -> tuple[str, ...]:
    if late and not stock:
        raise click.UsageError(_("--acks-late solo va con --stock."))
    if services_file and stock:
        raise click.UsageError(_(_SERVICES_ALONE))
    if services_file or stock:
        support.refuse_on_windows("--stock" if stock else "--services")
    if services_file:
        return (*sandboxes.UP, "--services", str(services_file.absolute()))
    return (_STOCK_PROGRAM, *(["late"] if late else [])) if stock else sandboxes.UP


def _list_processes(services_file: Path | None, system: System | None, *, here: bool) -> list[str]:
    """Return the names of the file's services or, with `here`, of the running suite's processes."""
    if services_file is None:
        return list_running_processes(Settings.load()) if here and system is None else []
    if here or system:
        raise click.UsageError(_(_SERVICES_ALONE))
    return [service.name for service in services.read(services_file, services.build_environment(Settings.load()))]


def _find_fault(name: str, described: System | None, processes: Sequence[str]) -> Fault:
    if fault := list_faults(described, processes).get(name):
        return fault
    if described is None and name in list_faults(None, list_running_processes(Settings.load())):
        message = _(
            "«{name}» es de un proceso que la suite temporal no tiene. Añada --here, o --services con su archivo.",
            name=name,
        )
        raise click.UsageError(message)
    if described is None and DEFAULT_FILE.is_file():
        message = _(
            "La suite no tiene ningún fallo «{name}». Si es de su aplicación, añada: --experiment {file}",
            name=name,
            file=DEFAULT_FILE,
        )
        raise click.UsageError(message)
    raise click.UsageError(describe_missing_fault(described, name))


def _run_faults(
    faults: Sequence[Fault],
    load: FaultLoad,
    out: Path,
    *,
    here: bool = False,
    program: Sequence[str] = sandboxes.UP,
    system: System | None = None,
) -> Exit:
    settings = Settings.load()
    settings = replace(settings, var_dir=settings.var_dir.resolve())  # child processes start in another folder
    with _lock_running_system(settings, here=here, system=system):
        return _run_locked_faults(faults, load, out, settings, here=here, program=program, system=system)


def _lock_running_system(settings: Settings, *, here: bool, system: System | None) -> AbstractContextManager[None]:
    """Return the lock of the system, unless the faults get a temporary suite."""
    if system:
        return lock_faults(fault_history.create(settings.var_dir, system.file))
    if here:
        require_running_suite(settings)
        return lock_faults(settings.var_dir)
    return nullcontext()


def _run_locked_faults(
    faults: Sequence[Fault],
    load: FaultLoad,
    out: Path,
    settings: Settings,
    *,
    here: bool,
    program: Sequence[str],
    system: System | None,
) -> Exit:
    own_history = fault_history.folder(settings.var_dir, system.file if system else None)
    for history in dict.fromkeys((settings.var_dir, own_history)):
        for message in rollback.replay(history, experiments=False):
            echo(message)
    ended = {fault.arguments["process"] for fault in faults if fault.ends_process}
    if system:
        confirm_borrowed_variables(system, ended)
        for warning in list_restart_warnings(system, ended):
            echo(warning)
    folder = records.make_folder(out.resolve(), _("fallos"), datetime.now().astimezone(), is_run=False)
    if all(fault.is_own for fault in faults):
        echo(_("Cada fallo se observa durante {time}.", time=spoken(load.seconds)))
    elif load.repeat:
        echo(_("Repeticiones de cada fallo, en momentos al azar: {n}.", n=count(load.repeat.times)))
        message = _(
            "Duración: al menos {time}, más lo que tarden la detección y la recuperación; el tiempo restante se "
            "calcula con cada repetición.",
            time=spoken(sum(estimate_min_seconds(load, fault, is_suite=system is None) for fault in faults)),
        )
        echo(message)
    elif load.seconds > _LONG:
        echo(_("La carga de cada fallo dura unos {time}.", time=spoken(load.seconds)))
    results: list[FaultRun] = []
    with interrupt_on_signals():
        for kind, group in groupby(faults, key=lambda fault: fault.place):
            with _open_target(kind, settings, here=here, program=program, system=system) as box:
                for fault in group:
                    echo(_("{name}: {title}…", name=fault.name, title=fault.title))
                    times = 1 + sum(earlier.fault.name == fault.name for earlier in results)
                    fault_folder = folder / (fault.name if times == 1 else f"{fault.name}-{times}")
                    fault_run = run_fault(ExperimentPlan(fault, load, fault_folder), box)
                    results.append(fault_run)
                    print_document(report.build_progress(fault_run))
                    _write_reports(results, load, folder, system)
    echo()
    _write_translations(results, load, folder, system)
    page = str(shorten_path(folder / "faults.html"))
    rerun = _build_rerun_command(results, load)
    print_document([report.build_answer(results, page, rerun)])
    if suggestion := suggest_comparison(folder):
        echo(suggestion)
    return pick_worst_exit(results)


@contextmanager
def _open_target(
    kind: SandboxKind, settings: Settings, *, here: bool, program: Sequence[str], system: System | None
) -> Iterator[Sandbox]:
    if system:  # already running, in its own environment
        target = ApplicationTarget(settings, system.file.resolve(), system)
        yield Sandbox(target.history, settings, variables=target.environment)
        return
    if here:
        suite = require_running_suite(settings)
        suite_settings = replace(settings, logs_dir=suite.logs_dir)
        yield Sandbox(settings.var_dir, suite_settings)
        return
    folder = settings.var_dir / rollback.FOLDER / f"suite-{os.getpid()}-{kind.value}"
    _remove_stale_sandboxes(settings)
    try:
        with open_sandbox(kind, settings, folder, program) as box:
            if program[0] == _STOCK_PROGRAM:
                box.variables["EXPERIMENT"] = str(STOCK)
            echo(_("Suite del experimento: {url}/", url=box.suite().url))
            yield box
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    shutil.rmtree(folder, ignore_errors=True)  # not reached after an error: the folder stays until the next run


def _remove_stale_sandboxes(settings: Settings) -> None:
    """Remove the sandbox folders of earlier runs whose processes have all exited."""
    for folder in (settings.var_dir / rollback.FOLDER).glob("suite-*"):
        if not is_alive(int(folder.name.split("-")[1])) and read_supervised(folder) is None:
            shutil.rmtree(folder, ignore_errors=True)


def _build_rerun_command(results: Sequence[FaultRun], load: FaultLoad) -> str:
    """Return this command with a sample that can decide; "" if a larger one would not help."""
    options = choose_deciding_options(results, load)
    return replace_options(language.command(), sys.argv[1:], options) if options else ""


def _render_page(results: Sequence[FaultRun], load: FaultLoad, system: System | None) -> str:
    command_line = f"{language.command()} {join_masked(*sys.argv[1:])}"
    rerun = _build_rerun_command(results, load)
    return report.render_page(results, load, command_line, system.tables.name if system else "", rerun)


def _write_translations(results: Sequence[FaultRun], load: FaultLoad, folder: Path, system: System | None) -> None:
    """Write the page in each other language, for the panel. Unlike a load's, it cannot be made again from the files."""
    for code in set(language.LANGUAGES) - {language.current()}:
        with language.use_language(code):
            translated = [translate_fault_run(fault_run, folder) for fault_run in results]
            files.replace(folder / name_fault_page(code), _render_page(translated, load, system))


def _write_reports(results: Sequence[FaultRun], load: FaultLoad, folder: Path, system: System | None) -> None:
    source = {"name": system.tables.name, "file": str(system.file.resolve())} if system else None
    rerun = _build_rerun_command(results, load)
    files.replace(folder / "faults.md", report.render_markdown(results, load, rerun))
    files.replace(folder / "faults.html", _render_page(results, load, system))
    rows = [serialise_fault_run(fault_run) for fault_run in results]
    records.write_document(
        folder / "faults.json", {"experiment": source, "exit": pick_worst_exit(results), "faults": rows}
    )
