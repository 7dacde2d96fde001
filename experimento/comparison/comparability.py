"""Detect differences in load, settings, code or machine that could confound a comparison of runs."""

from collections.abc import Callable, Iterator, Mapping, Sequence

from comun.i18n.language import N_, _
from experimento.comparison.aspects import Aspect
from experimento.judgement.wording import format_setting
from experimento.reports.provenance import LOCATION_SETTINGS, describe_commit, format_gibibytes
from experimento.runs.edits import lacks_named_files
from experimento.runs.file_entries import read_service_commands
from experimento.runs.models import Provenance
from experimento.runs.run_folder import Run

LOAD_LABELS = {  # plan keys that define the load, with their labels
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
    "timed_by_witness": N_("trabajo cronometrado con los testigos"),
}
_STOCK = "stock"  # the name of the baseline, which is part of the suite
_STOCK_FILE = "experimento/faults/stock.toml"
_DIGEST = N_("huella del código")
_WORDS = {
    **{"None": "—", "True": N_("sí"), "False": N_("no"), "closed": N_("cerrado"), "open": N_("abierto")},
    **{"constant": N_("a ritmo constante"), "poisson": N_("de Poisson")},
}


def find_differences(runs: Sequence[Run]) -> dict[Aspect, list[str]]:
    """Return the aspects in which the runs differ, with the differing values. Run length is ignored.

    A value that a run did not record is not a difference; `find_unrecorded` reports those.
    """
    differences: dict[Aspect, list[str]] = {}
    for aspect, label, values in _iter_differing_values(runs):
        differences.setdefault(aspect, []).append(f"{label} {' ≠ '.join(_list_distinct(values))}")
    return differences


def name_variants(digests: Sequence[str | None]) -> list[str | None]:
    """Return "variante 1", "variante 2" and so on in place of digests, which tell a reader nothing."""
    distinct = _list_distinct(digests)
    return [_("variante {n}", n=distinct.index(digest) + 1) if digest else None for digest in digests]


def is_suite_tested(run: Run) -> bool:
    """Return whether the suite's code is that of the system under test, and not only that of the load generator."""
    name = run.plan.get("experiment")
    options = " ".join(run.plan.get("system_options", ())).replace("\\", "/")
    is_stock = name == _STOCK and (not options or _STOCK_FILE in options)  # a user's system may have that name too
    return name is None or is_stock


def find_unrecorded(runs: Sequence[Run]) -> dict[Aspect, list[str]]:
    """Return the aspects that some runs did not record in full, with the names of those runs."""
    by_aspect = {aspect: [run.name for run in runs if not _is_complete(read_aspect(run, aspect))] for aspect in Aspect}
    return {aspect: names for aspect, names in by_aspect.items() if names}


def read_aspect(run: Run, aspect: Aspect) -> dict[str, str] | None:
    """Return a run's values for an aspect by label, with "" for a missing value; None if it recorded nothing."""
    return _READERS[aspect](run, get_provenance(run))


def _is_complete(recorded: Mapping[str, str] | None) -> bool:
    return recorded is not None and all(recorded.values())


def _read_load(run: Run, _made_with: Provenance) -> dict[str, str] | None:
    # A plan without a deadline uses the default one.
    plan = {**run.plan, "deadline": run.deadline, "reconciled": run.reconciled}
    if (entries := run.plan.get("experiment_file")) and all(entry["key"] != "name" for entry in entries):
        plan["experiment"] = None  # it is only the name of a folder, such as `before` or `after`
    return {_(name): format_value(plan.get(key)) for key, name in LOAD_LABELS.items()}


def _read_settings(_run: Run, made_with: Provenance) -> dict[str, str] | None:
    settings = made_with.get("settings")
    return (
        None if settings is None else {name: text for name, text in settings.items() if name not in LOCATION_SETTINGS}
    )


def _read_code(run: Run, made_with: Provenance) -> dict[str, str] | None:
    if not made_with:
        return None
    if not is_suite_tested(run):
        return {}
    code = {}
    if made_with.get("commit"):
        code[_("versión")] = describe_commit(made_with)
    if digest := made_with.get("code"):  # it identifies the code also outside git, and after `up --reload`
        code[_(_DIGEST)] = digest
    if lacks_named_files(made_with):
        code[_("archivos de los ajustes y los servicios")] = ""
    code |= made_with.get("named_files", {})  # a run that does not name one has no value to differ from
    return (code or {_("versión"): ""}) | _read_versions(made_with)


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


def _iter_differing_values(runs: Sequence[Run]) -> Iterator[tuple[Aspect, str, list[str]]]:
    """Yield the aspect and label of each value that differs, with that value in each run; "" where it is unknown."""
    for aspect in Aspect:
        recorded = [read_aspect(run, aspect) for run in runs]
        if aspect is Aspect.SETTINGS:
            services = _tabulate([read_services(run) for run in runs], absent=_("ninguno"))
            values_by_label = _tabulate(recorded, absent=_("por omisión")) | services
        else:
            values_by_label = _tabulate(recorded, absent="")
        for label, values in values_by_label.items():
            if len(_list_distinct(values)) > 1:
                yield aspect, label, values


def _tabulate(recorded: Sequence[Mapping[str, str] | None], absent: str) -> dict[str, list[str]]:
    """Return each label's value in each run. `absent` replaces a missing key, unless the run recorded nothing."""
    labels = dict.fromkeys(label for run in recorded for label in run or ())
    return {label: ["" if run is None else run.get(label, absent) for run in recorded] for label in labels}


def _list_distinct(values: Sequence[str | None]) -> list[str]:
    return list(dict.fromkeys(filter(None, values)))


def read_services(run: Run) -> dict[str, str] | None:
    """Return the command of each of the suite's services, by label; None if they are unknown."""
    made_with = get_provenance(run)
    if made_with.keys().isdisjoint({"services", "code"}):  # an earlier release may have had any
        return None
    return {_("servicio {name}", name=name): command for name, command in read_service_commands(made_with).items()}


def list_edited_files(runs: Sequence[Run]) -> list[str]:
    """Return the files whose version differs between the runs that recorded it."""
    recorded = [made_with for made_with in map(get_provenance, runs) if made_with.get("code")]
    edits = [made_with.get("edits", ()) for made_with in recorded]
    has_digests = all("digest" in edit for run_edits in edits for edit in run_edits)
    role_versions = [
        {edit["file"]: edit["digest"] if has_digests else f"+{edit['diff']}" for edit in run_edits}
        for run_edits in edits
    ]
    named_versions = [made_with.get("named_files") for made_with in recorded]
    versions = _tabulate(named_versions, absent="") | _tabulate(role_versions, absent="shipped")
    return sorted(file for file, values in versions.items() if len(_list_distinct(values)) > 1)


def get_provenance(run: Run) -> Provenance:
    """Return a run's `made_with`, which is empty in the oldest runs."""
    return run.plan.get("made_with") or {}


def format_value(value: object) -> str:
    """Return a value of the plan in the reader's language."""
    if isinstance(value, Sequence) and not isinstance(value, str):
        return ", ".join(" - ".join(map(format_setting, window)) for window in value)
    if isinstance(value, int | float) and not isinstance(value, bool):
        return format_setting(value)
    return _(_WORDS[str(value)]) if str(value) in _WORDS else str(value)
