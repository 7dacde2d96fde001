"""`python -m experimento check` with a targets file: try each target once (docs/targets.md)."""

import difflib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import click

from comun.causes import Code
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.config.targets import Job, Target, compose_name
from comun.errors import ConfigurationError
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.exits import Exit
from experimento.output.terminal import Paint, echo, make_painter, plain
from experimento.stats.formatting import format_duration
from observatorio.probes.once import check_once
from observatorio.probes.queue_once import CheckOutcome
from observatorio.watch import targets_file

NAGIOS_STATES = ("OK", "WARNING", "CRITICAL", "UNKNOWN")  # by exit code
_NAGIOS_CODES = {Exit.MET: 0, Exit.NOT_MET: 2, Exit.INCONCLUSIVE: 3}
_STATES = {True: ("✓", "green", N_("disponible")), False: ("✕", "red", N_("no disponible"))}
_UNKNOWN = ("?", "yellow", N_("desconocido"))
_NOT_THE_WORKER = (Code.BACKLOG, Code.BROKER, Code.QUEUE_MISSING)  # restarting a worker mends none of these


def check_targets(file: Path, names: Sequence[str], *, is_liveness: bool = False) -> Exit:
    """Print a line for each target. Raises ConfigurationError."""
    targets, outcomes = _try_targets(file, names)
    for line in _describe_targets(targets, outcomes, make_painter()):
        echo(line)
    if names:  # without names the question is also whether the file is valid, and a job can be that
        outcomes = _add_unchecked(targets, outcomes)
    if len(targets) > 1:
        echo(_summarise(outcomes))
    if not is_liveness:
        return _choose_exit(outcomes)
    causes = [outcome.cause for outcome in outcomes.values() if outcome.is_up is False]
    return Exit.NOT_MET if any(cause and cause.code not in _NOT_THE_WORKER for cause in causes) else Exit.MET


def check_as_nagios_plugin(file: Path, names: Sequence[str]) -> int:
    """Print a status line with performance data, then a line for each target. Return the plugin's exit code."""
    try:
        targets, outcomes = _try_targets(file, names)
    except ConfigurationError as exc:
        click.echo(f"{NAGIOS_STATES[3]} - {str(exc).replace('|', '/')}")
        return 3
    lines = [line.replace("|", "/") for line in _describe_targets(targets, outcomes, plain)]
    outcomes = _add_unchecked(targets, outcomes)
    code = _NAGIOS_CODES[_choose_exit(outcomes)]
    if not code and any(outcome.cause and outcome.cause.code is Code.PROBE_REFUSED for outcome in outcomes.values()):
        code = 1
    if len(targets) == 1:
        status = " ".join(lines[0].split()[1:])
        lines = lines[1:]
    else:
        failing = [name for name, outcome in outcomes.items() if not outcome.is_up]
        status = _summarise(outcomes) + (f" ({clean(', '.join(failing), 200)})" if failing else "")
    figures = [f"'{name}'={found.seconds:.4f}s" for name, found in outcomes.items() if found.seconds is not None]
    figures += [f"'{name} length'={found.length}" for name, found in outcomes.items() if found.length is not None]
    click.echo(f"{NAGIOS_STATES[code]} - {status}" + (f" | {' '.join(figures)}" if figures else ""))
    for line in lines:
        echo(line)
    return code


def _add_unchecked(targets: Sequence[Target], outcomes: Mapping[str, CheckOutcome]) -> dict[str, CheckOutcome]:
    """Return an outcome for every target. That of a job is unknown, because only the suite hears its calls."""
    return {target.name: outcomes.get(target.name, CheckOutcome(is_up=None)) for target in targets}


def _try_targets(file: Path, names: Sequence[str]) -> tuple[list[Target], dict[str, CheckOutcome]]:
    settings = replace(Settings.load(), targets=str(file))
    names = [compose_name(name) for name in names]
    known = {target.name: target for target in targets_file.load(settings, needed=names)}
    unknown = next((name for name in names if name not in known), None)
    if unknown is not None:
        similar = ", ".join(difflib.get_close_matches(unknown, known, n=5, cutoff=0))
        message = _(
            "{file} no tiene un destino «{name}»; los más parecidos: {names}",
            file=file,
            name=clean(unknown, 64),
            names=similar,
        )
        raise ConfigurationError(message)
    targets = [known[name] for name in dict.fromkeys(names or known)]
    outcomes = check_once(targets, settings.var_dir / "check")
    return targets, {target.name: outcomes[target.name] for target in targets if target.name in outcomes}


def _describe_targets(targets: Sequence[Target], outcomes: Mapping[str, CheckOutcome], paint: Paint) -> list[str]:
    width = max(len(target.name) for target in targets)
    lines = []
    for target in targets:
        name = target.name.ljust(width)
        if (outcome := outcomes.get(target.name)) is None:
            lines.append(f"- {name}  " + _("válido; un latido solo se vigila con «up»"))
            if isinstance(target.probe, Job) and target.failures > 1:
                lines.append(f"  {' ' * width}  {_explain_job_failures(target)}")
            continue
        mark, colour, state = _UNKNOWN if outcome.is_up is None else _STATES[outcome.is_up]
        lines.append(f"{paint(mark, colour)} {name}  {_(state)}: {_describe_outcome(outcome)}")
        if outcome.obstacle:
            lines.append(f"  {' ' * width}  {outcome.obstacle.describe()}")
    return lines


def _explain_job_failures(target: Target) -> str:
    return _(
        "failures = {failures} cuenta consultas del monitor (una cada {interval}), no ejecuciones: "
        "una sola ejecución fallida puede dar la alerta",
        failures=target.failures,
        interval=spoken(target.interval),
    )


def _describe_outcome(outcome: CheckOutcome) -> str:
    if outcome.cause and outcome.is_up is None and outcome.length is not None:
        return _("{cause}; será no disponible si sigue así durante max_wait", cause=outcome.cause.describe())
    if outcome.cause:
        return outcome.cause.describe()
    if outcome.seconds is None:
        return _("los trabajadores están ocupados, y nada espera") if outcome.is_busy else _("un trabajador está libre")
    if outcome.length is None:
        return _("responde en {time}", time=format_duration(outcome.seconds * 1e6))
    return _("la sonda se ejecutó en {time}", time=format_duration(outcome.seconds * 1e6))


def _summarise(outcomes: Mapping[str, CheckOutcome]) -> str:
    states = [outcome.is_up for outcome in outcomes.values()]
    up, down, unknown = (count(states.count(state)) for state in (True, False, None))
    return _("Disponibles: {up}. No disponibles: {down}. Desconocidos: {unknown}.", up=up, down=down, unknown=unknown)


def _choose_exit(outcomes: Mapping[str, CheckOutcome]) -> Exit:
    states = {outcome.is_up for outcome in outcomes.values()}
    return Exit.NOT_MET if False in states else Exit.INCONCLUSIVE if None in states else Exit.MET
