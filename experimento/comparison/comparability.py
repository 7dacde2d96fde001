"""Detect differences in load, settings, code or machine that could confound a comparison of runs."""

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum

from comun.i18n.language import N_, _
from experimento.judgement.wording import format_setting
from experimento.reports.provenance import describe_commit, format_gibibytes
from experimento.runs.models import Provenance
from experimento.runs.run_folder import Run


class Aspect(StrEnum):
    """A respect in which runs can differ."""

    LOAD = "load"
    SETTINGS = "settings"
    CODE = "code"
    MACHINE = "machine"

    @property
    def text(self) -> str:
        """The translated name, as used by `compare --changed`."""
        return _(_NAMES[self])

    @property
    def differs(self) -> str:
        """The sentence that reports a difference in this aspect."""
        return _(_DIFFERS[self])


_NAMES = {
    Aspect.LOAD: N_("carga"),
    Aspect.SETTINGS: N_("ajustes"),
    Aspect.CODE: N_("código"),
    Aspect.MACHINE: N_("máquina"),
}
_DIFFERS = {
    Aspect.LOAD: N_("No llevaron la misma carga"),
    Aspect.SETTINGS: N_("No se hicieron con los mismos ajustes"),
    Aspect.CODE: N_("No se hicieron con el mismo código"),
    Aspect.MACHINE: N_("No se hicieron en la misma máquina"),
}
_LOAD = {  # plan keys that define the load, with their labels
    "experiment": N_("sistema"),
    "request": N_("petición"),
    "model": N_("modelo"),
    "threads": N_("hilos"),
    "pause": N_("pausa (s)"),
    "lockstep": N_("en ráfagas"),
    "rate": N_("ritmo (por s)"),
    "arrivals": N_("llegadas"),
    "shape": N_("perfil"),
    "maintenance": N_("mantenimiento (s)"),
    "timeout": N_("espera máxima (s)"),
    "deadline": N_("plazo (s)"),
    "reconciled": N_("conciliada"),
}
_WORDS = {
    **{"None": "—", "True": N_("sí"), "False": N_("no"), "closed": N_("cerrado"), "open": N_("abierto")},
    **{"constant": N_("a ritmo constante"), "poisson": N_("de Poisson")},
}
_LOCATION_SETTINGS = {  # settings that locate a suite without changing its behaviour
    *("VAR_DIR", "LOGS_DIR", "RUNS_DIR", "BROKER_PORT"),
    *("MONITOR_HOST", "MONITOR_HOSTS", "MONITOR_PORT", "MONITOR_TOKEN"),
}


def find_differences(runs: Sequence[Run]) -> dict[Aspect, list[str]]:
    """Return the aspects in which the runs differ, with the differing values. Run length is ignored.

    A value that a run did not record is not a difference; `find_unrecorded` reports those.
    """
    absent = {Aspect.SETTINGS: _("por omisión")}  # label for a setting left at its default
    by_aspect = {
        aspect: _describe_differences([_read_aspect(run, aspect) for run in runs], absent.get(aspect, ""))
        for aspect in Aspect
    }
    return {aspect: values for aspect, values in by_aspect.items() if values}


def find_unrecorded(runs: Sequence[Run]) -> dict[Aspect, list[str]]:
    """Return the aspects that some runs did not record in full, with the names of those runs."""
    by_aspect = {aspect: [run.name for run in runs if not _is_complete(_read_aspect(run, aspect))] for aspect in Aspect}
    return {aspect: names for aspect, names in by_aspect.items() if names}


def _read_aspect(run: Run, aspect: Aspect) -> dict[str, str] | None:
    """Return a run's values for an aspect by label, with "" for a missing value; None if it recorded nothing."""
    return _READERS[aspect](run, run.plan.get("made_with") or {})


def _is_complete(recorded: Mapping[str, str] | None) -> bool:
    return recorded is not None and all(recorded.values())


def _read_load(run: Run, _made_with: Provenance) -> dict[str, str] | None:
    # A plan without a deadline uses the default one.
    plan = {**run.plan, "deadline": run.deadline, "reconciled": run.reconciled}
    return {_(name): _format_value(plan.get(key)) for key, name in _LOAD.items()}


def _read_settings(_run: Run, made_with: Provenance) -> dict[str, str] | None:
    settings = made_with.get("settings")
    return (
        None if settings is None else {name: text for name, text in settings.items() if name not in _LOCATION_SETTINGS}
    )


def _read_code(_run: Run, made_with: Provenance) -> dict[str, str] | None:
    if not made_with:
        return None
    return {_("versión"): describe_commit(made_with) if made_with.get("commit") else "", **_read_versions(made_with)}


def _read_versions(made_with: Provenance) -> dict[str, str]:
    return {name: number or "" for name, number in made_with.get("versions", {}).items()}


def _read_machine(_run: Run, made_with: Provenance) -> dict[str, str] | None:
    if not (machine := made_with.get("machine")):
        return None
    memory = machine.get("memory")
    return {
        _("sistema"): machine.get("system") or "",
        _("procesador"): machine.get("cpu") or "",
        _("núcleos"): str(machine.get("cores") or ""),
        _("memoria"): format_gibibytes(memory) if memory else "",
        _("fuente del reloj"): made_with.get("clock", {}).get("source") or "",
    }


_READERS: dict[Aspect, Callable[[Run, Provenance], dict[str, str] | None]] = {
    Aspect.LOAD: _read_load,
    Aspect.SETTINGS: _read_settings,
    Aspect.CODE: _read_code,
    Aspect.MACHINE: _read_machine,
}


def _describe_differences(recorded: Sequence[Mapping[str, str] | None], absent: str) -> list[str]:
    """Describe each value that differs between the runs that recorded it. `absent` replaces a missing key."""
    known = [run for run in recorded if run is not None]
    names = dict.fromkeys(name for run in known for name in run)
    by_name = {name: list(dict.fromkeys(filter(None, (run.get(name, absent) for run in known)))) for name in names}
    return [f"{name} {' ≠ '.join(values)}" for name, values in by_name.items() if len(values) > 1]


def _format_value(value: object) -> str:
    if isinstance(value, Sequence) and not isinstance(value, str):
        return ", ".join(" - ".join(map(format_setting, window)) for window in value)
    if isinstance(value, int | float) and not isinstance(value, bool):
        return format_setting(value)
    return _(_WORDS[str(value)]) if str(value) in _WORDS else str(value)
