"""Build the load of a fault experiment from the `load` options, long enough to decide its requirements."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import ceil
from pathlib import Path
from typing import Any

import click
import numpy as np
from click.core import ParameterSource

from comun.config.settings import Settings
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.inputs.quantities import spelled
from experimento.cli.options import load as load_options
from experimento.cli.options.common import parse_window
from experimento.cli.options.detection import plan_repeat, plan_watch
from experimento.cli.options.requirements import parse_for_system, parse_requirements
from experimento.faults.catalogue import DEFAULT_DURATION, LONGEST_HOLD, Fault
from experimento.faults.detect.detection import choose_timing
from experimento.faults.detect.request_faults import explain_unjudgeable
from experimento.faults.plan import FaultLoad, RepeatPlan, compute_excused_window
from experimento.judgement.added_answers import PLANNED_BASELINE
from experimento.judgement.masking import BEYOND_LIMIT, NOTHING
from experimento.limits import OTHER_PAUSE, STOCK_PAUSE, SUITE_PAUSE
from experimento.output.terminal import echo
from experimento.reports.judge_folder import get_default_requirements
from experimento.runs.models import FileEntry
from experimento.stats.formatting import format_duration
from experimento.stats.requirements import Requirement
from experimento.system.file.schema import NEEDS_REQUESTS
from experimento.system.reading import System
from experimento.workload.load import ClosedModel, OpenModel
from experimento.workload.run import count_requests_to_prove

# Seconds of a closed load that is given by its duration, or computed.
SHORTEST = 10
LONGEST = 3_600
_DEFAULT_WATCH = 60.0  # seconds for which a system's own faults are read
_SPARE = 2  # failures that a computed duration allows for
_ANSWER = 0.01  # minimum seconds between a user's requests, for estimates
_ACTIONS = 30.0  # seconds of a repetition that its commands may take, for the upper bound of the load
_LONG_INTERVAL = 60.0  # seconds, assumed for that bound: only the running suite knows a target's interval
# The limits of `load`.
_MOST_SECONDS = 86_400
_MOST_REQUESTS = 10**6
_OF_REPEATED = ("misses==0", "false_alarms==0")  # the default requirements of a repeated fault
_PASSED_ON = ("seed", "timeout", "settle")
_TOO_FEW = N_("Aviso: {n} peticiones no demostrarán los requisitos aunque no falle ninguna: hacen falta unas {needed}.")
_TOO_FEW_MASKED = N_(
    "Aviso: durante el fallo se enviarán unas {n} peticiones, y demostrar «masked» pide unas {needed}; refutarlo, "
    "menos. "
    "Aumente «lasts» en el archivo o --rate, o use --repeat con un [monitor]."
)
_REPEATED_TO_MASK = N_(
    "Demostrar «masked» pide unas {needed} peticiones durante el fallo, que solo tendría unas {n}. Se repetirá "
    "mientras ninguna falle, hasta diez minutos."
)


def plan_load(
    ctx: click.Context, faults: Sequence[Fault], system: System | None, *, stock: bool = False
) -> tuple[list[Fault], FaultLoad]:
    """Return the faults as they will be judged, and their load. `system` is None for the suite.

    Warns if the load is too short to decide. Raises UsageError or ConfigurationError.
    """
    values = dict(ctx.params)
    arrival_option = load_options.choose_arrival_option(ctx, times_threads=True)
    required = parse_for_system(values["texts"], system, with_fault=True)
    if repeat := _plan_detection(ctx, faults, required, system):
        faults = _select_repeatable(faults, arrival_option, stock=stock)
        values["texts"] = values["texts"] or _OF_REPEATED
        required = required or parse_requirements(_OF_REPEATED, with_fault=True)
    if required or repeat or values["maintenance"]:  # explicit requirements or windows disable the built-in exemptions
        faults = [replace(fault, excuse="") for fault in faults]
    faults = [replace(fault, recovers=values.get("recovers") or fault.recovers) for fault in faults]
    if system and not system.has_load:
        return _plan_without_load(ctx, faults, required, repeat)
    values["pause"] = _choose_pause(values["pause"], system, stock=stock)
    interval = max(values["pause"], _ANSWER)
    seconds = _choose_seconds(ctx, arrival_option) or _choose_watch_seconds(ctx, faults)

    def build_model(time: float) -> ClosedModel | OpenModel:
        requests = max(1, round(time / interval))
        return load_options.build_load_model(arrival_option, {**values, "duration": time, "requests": requests})

    def get_rate(model: ClosedModel | OpenModel) -> float:
        return model.rate if isinstance(model, OpenModel) else model.threads / interval

    masked = [requirement for requirement in required if requirement.of_masking]
    load_requirements = [
        requirement for requirement in required or get_default_requirements() if requirement not in masked
    ]
    is_computed = not (seconds or values["duration" if arrival_option else "requests"]) and arrival_option in (
        "",
        "rate",
    )
    sample = build_model(LONGEST)
    to_mask = (
        count_requests_to_prove(masked, sample, values["outage"], _SPARE) if masked and (repeat or is_computed) else 0
    )
    faults = [_set_hold_time(fault, required, system, repeat, 1.1 * to_mask / get_rate(sample)) for fault in faults]
    if masked and is_computed and values["duration"] is None and (repeat is None or repeat.stops_early):
        faults = [replace(fault, repeats_to_mask=_has_own_length(fault, system)) for fault in faults]
    windows = [parse_window(text) for text in values["maintenance"]]
    baseline = _size_baseline(masked, system, get_rate(sample))
    after_injection = max(fault.lasts + fault.watch_time for fault in faults)
    if is_computed:
        needed = count_requests_to_prove(load_requirements, sample, values["outage"], _SPARE)
        seconds_needed = needed / get_rate(sample) + _count_excluded_seconds(faults, windows)
        # Poisson arrivals fall short of their mean, and a closed load rounds its requests down.
        least = 1 if repeat else max(FaultLoad().seconds, ceil(after_injection / 0.7), ceil(baseline + after_injection))
        seconds = min(LONGEST, max(least, ceil(1.1 * seconds_needed + (0 if arrival_option else interval))))
    model = load_options.build_load_model(arrival_option, values) if seconds is None else build_model(seconds)
    if seconds is None:
        seconds = model.duration if isinstance(model, OpenModel) else model.requests * interval
    if not repeat:  # the user may have fixed a length that leaves less room
        baseline = max(0.0, min(baseline, seconds - after_injection))
    # A command's fault may begin late, and only the run shows how long any fault has to be held.
    is_open_ended = is_computed and not repeat and any(fault.action == "command" or fault.outlasts for fault in faults)
    planned = model.planned
    if repeat or is_open_ended:
        model = _extend_until_stopped(model, baseline + 2 * seconds + _bound_repetitions(repeat, faults, system))
    options = (
        *_iter_model_options(model),
        *_iter_connection_options(ctx, model, system),
        *_iter_judge_options(ctx, values, is_suite=system is None),
    )
    load = FaultLoad(
        values["threads"], values["pause"], seconds, options, model.rate if isinstance(model, OpenModel) else None,
        repeat, baseline,
        least_requests=planned if is_open_ended else 0,
        monitor_entries=() if system else _list_monitor_entries(values.get("described")),
        hypothesis=values["described"].describe_hypothesis() if values.get("described") else {},
    )  # fmt: skip
    if not repeat:
        counted = _estimate_counted(planned, seconds, [*windows, *_list_excused_windows(faults, load)])
        _warn_if_too_few(
            counted, count_requests_to_prove(_select_of_requests(load_requirements), model, values["outage"])
        )
    if masked and (injected := [fault for fault in faults if not fault.is_own]):
        _warn_about_masking(injected, repeat, get_rate(model), count_requests_to_prove(masked, model, values["outage"]))
    return list(faults), load


def _plan_detection(
    ctx: click.Context, faults: Sequence[Fault], required: Sequence[Requirement], system: System | None
) -> RepeatPlan | None:
    """Return how the monitor is watched; None for a single injection. Raises UsageError for what cannot be judged."""
    own_faults = [fault for fault in faults if fault.is_own]
    for requirement in required:
        for fault in own_faults:  # first, or the user would add a [put] in vain
            if system and (why := explain_unjudgeable(requirement, system.tables, fault.name)):
                raise click.UsageError(why)
        if system and not system.has_load and requirement.needs_requests:
            raise click.UsageError(_(NEEDS_REQUESTS, requirement=requirement.text))
    if not (system and own_faults and system.tables.monitor):
        return plan_repeat(ctx, required, system)
    has_injections = any(not fault.is_own and fault.name != NOTHING for fault in faults)
    repeat = plan_repeat(ctx, required, system) if has_injections else None
    return repeat or plan_watch(ctx, required, system.tables.monitor)


def _plan_without_load(
    ctx: click.Context, faults: Sequence[Fault], required: Sequence[Requirement], repeat: RepeatPlan | None
) -> tuple[list[Fault], FaultLoad]:
    """Return the faults and the plan for a file without `[put]`. Raises UsageError."""
    load_options.refuse_request_options(ctx, "outage")
    load = FaultLoad(
        seconds=ctx.params["duration"] or (_DEFAULT_WATCH if any(fault.is_own for fault in faults) else 0.0),
        repeat=repeat,
        unloaded_requirements=tuple(requirement.text for requirement in required),
    )
    return [_set_hold_time(fault, required, None, repeat, 0) for fault in faults], load


def _choose_watch_seconds(ctx: click.Context, faults: Sequence[Fault]) -> float | None:
    """Return for how long a system's own faults are read; None if all are injected, or the load sets its own length."""
    if not any(fault.is_own for fault in faults):
        return None
    if seconds := ctx.params["duration"]:
        return None if ctx.params["shape"] or ctx.params["replay"] else float(seconds)
    return None if any(ctx.params[name] for name in ("requests", "shape", "replay")) else _DEFAULT_WATCH


def _list_monitor_entries(described: System | None) -> tuple[FileEntry, ...]:
    entries = described.list_entries(Settings.load().var_dir) if described else []
    return tuple(entry for entry in entries if entry["key"].startswith("monitor."))


def _choose_pause(given: float | None, system: System | None, *, stock: bool) -> float:
    if given is not None:
        return given
    if stock:
        return STOCK_PAUSE
    return OTHER_PAUSE if system else SUITE_PAUSE


def _size_baseline(masked: Sequence[Requirement], system: System | None, rate: float) -> float:
    """Return the seconds in which `masked` learns the suite's usual answers. Another system has no such answers."""
    if not masked or system is not None:
        return 0.0
    return min(LONGEST_HOLD, round(PLANNED_BASELINE / rate, 1))


def _count_excluded_seconds(faults: Sequence[Fault], windows: Sequence[tuple[float, float]]) -> float:
    """Return the seconds of a load that its verdict leaves out."""
    excused = max((end - start for start, end in _list_excused_windows(faults, FaultLoad())), default=0.0)
    return excused + sum(end - start for start, end in windows)


def _choose_seconds(ctx: click.Context, arrival_option: str) -> float | None:
    """Return the seconds of `--duration` for a closed load; None if it has none, or is open. Raises UsageError."""
    if arrival_option or not load_options.select_typed_options(ctx, ["duration"]):
        return None
    if load_options.select_typed_options(ctx, ["requests"]):
        raise click.UsageError(_("--{option} no va con --{other}.", option="duration", other="requests"))
    if (seconds := float(ctx.params["duration"])) < SHORTEST:
        raise click.UsageError(_("--duration debe ser de al menos {least}\u202fs.", least=SHORTEST))
    return seconds


def _select_of_requests(required: Sequence[Requirement]) -> list[Requirement]:
    """One request may make a system record many values, so no load is surely too short for a measure."""
    return [requirement for requirement in required if requirement.needs_requests]


def _warn_if_too_few(requests: int, needed: int, warning: str = _TOO_FEW) -> None:
    if requests < needed:
        echo(_(warning, n=count(requests), needed=count(needed)), err=True)


def _warn_about_masking(faults: Sequence[Fault], repeat: RepeatPlan | None, rate: float, needed: int) -> None:
    briefest = min(faults, key=lambda fault: fault.lasts or DEFAULT_DURATION)
    seconds = (briefest.lasts or DEFAULT_DURATION) * (repeat.times if repeat else 1)
    _warn_if_too_few(round(seconds * rate), needed, _REPEATED_TO_MASK if briefest.repeats_to_mask else _TOO_FEW_MASKED)


def _set_hold_time(
    fault: Fault, required: Sequence[Requirement], system: System | None, repeat: RepeatPlan | None, to_mask: float
) -> Fault:
    """Return the fault with the time for which it is held. Proving `masked` takes `to_mask` seconds of faults in all.

    A fault that is undone at once can hide behind a cache or a retry, so it is held whenever requests are judged on it.
    """
    if fault.is_own:
        return fault
    if repeat and all(requirement.of_monitor for requirement in required):
        title = _("{title}; al repetirlo, dura hasta que el monitor avisa", title=fault.title)
        return replace(fault, lasts=0, title=title)
    # In a single fault, a parent or supervisor replaces its process at once, and waiting would only dilute the outage.
    stays_down = fault.ends_process and any(
        process.name == fault.arguments["process"] and process.start and process.part != "child"
        for process in (system.tables.process if system else ())
    )
    is_judged = any(requirement.needs_fault for requirement in required)
    # An undo within the limit of `time_without_service` would do the system's work.
    outage_limits = [requirement.value / 1e6 for requirement in required if requirement.of_outage]
    to_outlast = ceil(max(outage_limits) + BEYOND_LIMIT) if outage_limits else 0
    is_too_brief = 0 < fault.lasts < to_outlast
    if not (repeat or is_too_brief or (is_judged and (stays_down or fault.action == "command"))):
        return fault
    lasts = fault.lasts or DEFAULT_DURATION
    if (fault.lasts or stays_down) and not _has_own_length(fault, system):
        lasts = min(LONGEST_HOLD, max(lasts, to_outlast, ceil(to_mask / (repeat.times if repeat else 1))))
        fault = replace(fault, outlasts=to_outlast if system else 0)  # the suite has no cache that delays an outage
    title = _("{title}; se mantiene al menos {time}", title=fault.title, time=format_duration(lasts * 1e6))
    return replace(fault, lasts=lasts, title=title)


def _has_own_length(fault: Fault, system: System | None) -> bool:
    """Return whether a fault is a `[[fault]]` that states its `lasts`."""
    tables = system.tables.fault if system else ()
    return any(table.name == fault.name and "lasts" in table.model_fields_set for table in tables)


def _select_repeatable(faults: Sequence[Fault], arrival_option: str, *, stock: bool) -> list[Fault]:
    """Return the faults to repeat, without the baseline, in which there is nothing to detect. Raises UsageError."""
    for option in [*({arrival_option} - {"", "rate"}), *(["stock"] if stock else [])]:
        raise click.UsageError(_("--{option} no va con un fallo repetido (--repeat o detección).", option=option))
    if not (repeatable := [fault for fault in faults if fault.name != NOTHING]):
        raise click.UsageError(_("«{name}» no rompe nada que un monitor pueda detectar.", name=NOTHING))
    return repeatable


def _extend_until_stopped(model: ClosedModel | OpenModel, seconds: float) -> ClosedModel | OpenModel:
    """Return a load that outlasts `seconds` and whatever the run adds. The experiment stops it when it is over."""
    if isinstance(model, ClosedModel):
        return replace(model, requests=_MOST_REQUESTS)
    return replace(model, duration=min(_MOST_SECONDS, ceil(seconds + 2 * LONGEST_HOLD)))


def _bound_repetitions(repeat: RepeatPlan | None, faults: Sequence[Fault], system: System | None) -> float:
    """Return the most seconds that a fault's planned injections, and the waits for its monitor, can take."""
    longest_fault = max(fault.lasts + fault.outlasts + 2 * fault.recovers for fault in faults)
    if repeat is None:
        return longest_fault
    has_target = bool(system and system.tables.monitor and system.tables.monitor.target)
    times = choose_timing(repeat, _LONG_INTERVAL if has_target else None)
    return repeat.times * (longest_fault + 4 * times.spread + 2 * times.timeout + _ACTIONS) + repeat.healthy


def _list_excused_windows(faults: Sequence[Fault], load: FaultLoad) -> list[tuple[float, float]]:
    return [compute_excused_window(fault, load) for fault in faults if fault.excuse]


def _estimate_counted(planned: int, seconds: float, windows: Sequence[tuple[float, float]]) -> int:
    """Estimate how many of the planned requests lie outside the windows."""
    moments = np.linspace(0, seconds, 1_000, endpoint=False)
    outside = np.ones(len(moments), bool)
    for start, end in windows:
        outside &= (moments < start) | (moments >= end)
    return round(planned * float(outside.mean()))


def _iter_model_options(model: ClosedModel | OpenModel) -> Iterator[str]:
    if isinstance(model, ClosedModel):
        yield from ("--threads", str(model.threads), "--requests", str(model.requests), "--pause", spelled(model.pause))
        yield from ["--lockstep"] if model.lockstep else []
    elif model.replay:
        yield from ("--replay", str(Path(model.replay).resolve()))
    else:
        if model.shape:
            yield from ("--shape", model.shape)
        else:
            yield from ("--rate", f"{spelled(model.rate)}/s", "--duration", f"{spelled(model.duration)}s")
        yield from ("--arrivals", model.arrivals.value)


def _iter_connection_options(
    ctx: click.Context, model: ClosedModel | OpenModel, system: System | None
) -> Iterator[str]:
    """Yield `--connections`, unless it is a default from the file that `load` would refuse. Raises UsageError."""
    is_open = isinstance(model, OpenModel)
    mode = load_options.choose_connection_mode(ctx, is_open=is_open)
    uses_http = system is None or bool(system.tables.put.url)
    if mode and is_open and uses_http:
        yield from ("--connections", mode.value)


def _iter_judge_options(ctx: click.Context, values: Mapping[str, Any], *, is_suite: bool) -> Iterator[str]:
    """Yield the remaining `load` options. Defaults from another system's file are omitted: `load` reads them."""
    sources = (ParameterSource.COMMANDLINE, *([ParameterSource.DEFAULT_MAP] if is_suite else []))
    for name in _PASSED_ON:
        if ctx.get_parameter_source(name) in sources:
            yield from (f"--{name}", spelled(values[name]))
    for text in values["texts"]:
        yield from ("--require", text)
    for text in values["maintenance"]:
        yield from ("--maintenance", text)
    if values["outage"] is not None:
        yield from ("--outage", values["outage"].text)
