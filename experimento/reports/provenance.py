"""Describe a run's provenance for the reports: load, machine, clock, code, versions and settings."""

from collections.abc import Callable, Mapping
from typing import Any

from comun.i18n.figures import THIN, count, decimal
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.findings import format_versions
from experimento.judgement.models import RunInfo
from experimento.judgement.wording import format_setting
from experimento.output.document import Block, Code, Document, Emphasis, OnPage, Paragraph, Section, Styled, Untrusted
from experimento.runs.edits import clean_edit, has_code_beside_roles, list_edits
from experimento.runs.models import ClockInfo, Machine, Provenance, RunPlan

UNKNOWN = N_("no se sabe: la ejecución es de una versión anterior, o no lo anotó quien puso la carga")
MODELS = {"closed": N_("modelo cerrado"), "open": N_("modelo abierto"), "locust": N_("modelo de Locust")}
LOCATION_SETTINGS = {  # settings that locate a suite without changing its behaviour
    *("VAR_DIR", "LOGS_DIR", "RUNS_DIR", "BROKER_PORT"),
    *("MONITOR_HOST", "MONITOR_HOSTS", "MONITOR_PORT", "MONITOR_TOKEN"),
}
# Only the full list shows these. `faults run` itself sets ALERT_STOPPED_AFTER for its temporary suite.
_MINOR_SETTINGS = {*LOCATION_SETTINGS, "BROKER_URL", "STORE_URL", "LOG_FORMAT", "ALERT_STOPPED_AFTER"}
_ARRIVALS = {"constant": N_("llegadas a ritmo constante"), "poisson": N_("llegadas de Poisson")}
_LOAD: dict[str, Callable[[Any], str]] = {
    "model": lambda value: _(MODELS[value]) if value in MODELS else str(value),
    "threads": lambda value: ngettext("{n} hilo", "{n} hilos", value, n=count(value)),
    "requests": lambda value: ngettext("{n} petición cada uno", "{n} peticiones cada uno", value, n=count(value)),
    "pause": lambda value: _("pausa de {n}\u202fs", n=format_setting(value)),
    "lockstep": lambda value: _("en ráfagas") if value else _("sin ráfagas"),
    "rate": lambda value: _("{n} peticiones/s", n=format_setting(value)),
    "duration": lambda value: _("durante {n}\u202fs", n=format_setting(value)),
    "arrivals": lambda value: _(_ARRIVALS[value]) if value in _ARRIVALS else str(value),
    "shape": lambda value: _("según {shape}", shape=value),
    "seed": lambda value: _("semilla {n}", n=value),
    "timeout": lambda value: _("espera máxima de {n}\u202fs", n=format_setting(value)),
    "url": lambda value: _("a {url}", url=value),
}


def describe_tested(made_with: Provenance) -> list[str]:
    """Return short lines with the edited files, the services and the changed settings. They hold untrusted text."""
    return [*_list_changes(made_with), *list_code_warnings(made_with)]


def build_hypothesis(plan: RunPlan) -> Document:
    """Return the author's hypothesis, if the experiment file has one. No verdict judges that text."""
    if not (hypothesis := plan.get("hypothesis")):
        return []
    quoted = Untrusted(hypothesis, limit=1_000)
    return [
        Paragraph([[Styled(_("Hipótesis, según su autor"), bold=True), ": «", quoted, "»"]]),
        Paragraph([_("El veredicto juzga solo los requisitos de abajo.")], Emphasis.NOTE),
    ]


def build_tested_blocks(*provenances: Provenance) -> Document:
    """Return what some runs tested, for the top of a page. A terminal shows only the warnings."""
    changes = dict.fromkeys(line for made_with in provenances for line in _list_changes(made_with))
    warnings = dict.fromkeys(line for made_with in provenances for line in list_code_warnings(made_with))
    return [
        OnPage([Paragraph([*map(Untrusted, changes)], Emphasis.NOTE)]),
        Paragraph([*map(Untrusted, warnings)], Emphasis.WARNING),
    ]


def _list_changes(made_with: Provenance) -> list[str]:
    lines = []
    if edits := list_edits(made_with):
        lines.append(_("Código editado: {files}", files=", ".join(edit["file"] for edit in edits)))
    elif has_code_beside_roles(made_with):
        lines.append(_("Código de los roles: el original"))
    elif "code" in made_with:
        lines.append(_("Código: el original de la suite"))
    elif made_with.get("is_code_unknown"):
        lines.append(_("Código: no se sabe cuál se ejecutó; solo lo anota un «up» de esta máquina con toda la suite"))
    if services := made_with.get("services"):
        lines.append(_("Procesos añadidos: {names}", names=", ".join(services)))
    settings = made_with.get("settings", {})
    if changed := [f"{name}={value}" for name, value in settings.items() if name not in _MINOR_SETTINGS]:
        lines.append(_("Ajustes cambiados: {settings}", settings=", ".join(changed)))
    return [clean(line) for line in lines]


def list_code_warnings(made_with: Provenance) -> list[str]:
    """Return why the run may not have tested the code that its author has saved."""
    warnings = []
    if names := made_with.get("unloaded_files"):
        warnings.append(
            _(
                "Lo último que se guardó en {files} no estaba cargado en todos los procesos que lo usan: "
                "reinicie la suite y repita la prueba",
                files=clean(", ".join(names)),
            )
        )
    if names := made_with.get("reloaded_files"):
        warnings.append(
            _(
                "El código de {files} cambió durante la prueba, así que las cifras mezclan versiones: repítala",
                files=clean(", ".join(names)),
            )
        )
    return warnings


def build_edit_section(made_with: Provenance) -> Document:
    """Return a section with the diff of each edited file; nothing if there is none."""
    blocks: list[Block] = []
    for edit in map(clean_edit, list_edits(made_with)):
        blocks.append(Paragraph([Styled(Untrusted(edit["file"]), code=True)]))
        if edit["diff"]:
            blocks.append(Code(edit["diff"], "diff"))
        elif edit.get("is_ignored"):
            blocks.append(Paragraph([_("Git ignora este archivo, así que no se muestra.")], Emphasis.NOTE))
        else:
            blocks.append(Paragraph([_("Los cambios de este archivo no se guardaron.")], Emphasis.NOTE))
    return [Section(_("Cambios en el código"), blocks, anchor="edits")] if blocks else []


def list_provenance_rows(run: RunInfo) -> list[tuple[str, str]]:
    """Return the provenance as (title, text) rows. The changed settings come last."""
    made_with = run["made_with"]
    load = [(_("Carga"), _("ninguna") if run["plan"].get("no_load") else _describe_load(run["plan"]))]
    if connections := run["plan"].get("connections"):
        load.append((_("Conexiones"), count(connections)))
    if not made_with:
        return [*load, (_("Máquina, código y ajustes"), _(UNKNOWN))]
    versions = [f"{name} {number}" for name, number in made_with.get("versions", {}).items() if number]
    versions_text = ", ".join(versions)
    services = [f"{name}: {command}" for name, command in made_with.get("services", {}).items()]
    application = made_with.get("application")
    if application is not None:
        versions_text = _("{versions} (son las de quien puso la carga)", versions=versions_text)
    elif made_with.get("of") != "suite":
        versions_text = _(
            "{versions} (son las de quien puso la carga; las del sistema no se saben desde aquí)",
            versions=versions_text,
        )
    return [
        *load,
        (_("Máquina"), _describe_machine(made_with.get("machine", {}))),
        (_("Reloj"), describe_clock(made_with.get("clock", {}))),
        *_list_code_rows(made_with),
        *([] if application is None else [(_("Aplicación"), format_versions(application))]),
        (_("Versiones"), versions_text),
        *([(_("Procesos añadidos"), "; ".join(services))] if services else []),
        *([] if "experiment" in run["plan"] else [(_("Ajustes cambiados"), _describe_settings(made_with))]),
    ]


def _list_code_rows(made_with: Provenance) -> list[tuple[str, str]]:
    if not has_code_beside_roles(made_with):
        return [(_("Código"), describe_commit(made_with))]
    named_files = [f"{name} ({digest:.8})" for name, digest in made_with.get("named_files", {}).items()]
    return [
        (_("Código de los roles"), describe_commit(made_with) if made_with.get("edits") else _("el original")),
        (_("Código de ajustes y servicios"), ", ".join(named_files) or _("no se sabe")),
    ]


def _describe_load(plan: Mapping[str, Any]) -> str:
    plan = {**plan, "arrivals": None} if plan.get("shape") and plan.get("arrivals") == "constant" else plan
    parts = [describe(plan[name]) for name, describe in _LOAD.items() if plan.get(name) is not None]
    if plan.get("is_connection_mode_chosen"):
        parts.append(f"--connections {plan.get('connection_mode')}")
    return ", ".join(parts) or _("no se sabe")


def describe_commit(made_with: Provenance) -> str:
    """Describe the checked-out commit and any uncommitted changes."""
    if not made_with.get("commit"):
        if code := made_with.get("code"):
            return _("huella {digest}; no está en un repositorio de git", digest=code)
        return _("no se sabe: no está en un repositorio de git")
    short_hash = f"{made_with['commit']:.12}"
    changes = made_with.get("changes")
    if not changes:
        return short_hash
    if made_with.get("edits"):  # they may be committed
        return _("{commit}, con el código editado (huella {digest})", commit=short_hash, digest=changes)
    return _("{commit}, con cambios sin registrar (huella {digest})", commit=short_hash, digest=changes)


def describe_clock(found: ClockInfo) -> str:
    """Describe the clock's source, system call and resolution."""
    resolution = found.get("resolution")
    parts = [found.get("source") or "", found.get("call") or ""]
    parts += [_("resolución {n}\u202fns", n=decimal(resolution * 1e9, 0))] if resolution else []
    return ", ".join(filter(None, parts)) or "—"


def _describe_machine(machine: Machine) -> str:
    cores = machine.get("cores")
    memory = machine.get("memory")
    parts = [machine.get("system") or "", machine.get("cpu") or ""]
    parts += [ngettext("{n} núcleo", "{n} núcleos", cores, n=count(cores))] if cores else []
    parts += [format_gibibytes(memory)] if memory else []
    return ", ".join(filter(None, parts)) or "—"


def format_gibibytes(memory: int) -> str:
    """Format a size in bytes as GiB."""
    return f"{decimal(memory / 2**30, 1)}{THIN}GiB"


def _describe_settings(made_with: Provenance) -> str:
    settings = made_with.get("settings")
    if settings is None:
        return _("no se saben: la suite no tiene aquí un supervisor que los diga")
    return ", ".join(f"{name}={value}" for name, value in settings.items()) or _("ninguno")
