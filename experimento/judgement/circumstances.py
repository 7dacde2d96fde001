"""Describe the circumstances of a run for its summary: its load, machine and code, its events, and its warnings.

None of this changes the verdict. The texts come from the run's folder, so each is sanitised.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any, cast

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.judgement.downtime import Outages, list_outages
from experimento.judgement.interventions import list_interventions
from experimento.judgement.measures import Measures
from experimento.judgement.models import Accounting, EventEntry, Events, RunInfo
from experimento.judgement.readings import describe_marks
from experimento.judgement.wording import explain_partly_read, explain_status_only
from experimento.runs.edits import clean_edit
from experimento.runs.events import Event, EventKind
from experimento.runs.file_entries import read_service_commands
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH, translate_stored
from experimento.runs.models import Provenance, RunPlan
from experimento.runs.records import ERROR_STATUSES, ConnectionMode, Record, RequestOutcome, count_accepted_statuses
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.requirements import explain_default_deadline

_SOURCES = ("supervisor", "monitor")  # of events
_PLAN_KEYS = (  # plan keys copied to the summary
    *("model", "threads", "requests", "pause", "lockstep", "rate", "duration", "arrivals", "seed", "url", "timeout"),
    *("planned", "outage", "shape", "maintenance", "experiment", "request", "status_only"),
    *("independent_tasks", "timed_by_witness", "buffered_witnesses"),
    "no_load",
    "system_options",
    "hypothesis",
    "replaced_receptors",
    *("surplus_checks", "accepted_statuses", "error_marks", "sufficient_deadline"),
    *("connection_mode", "is_connection_mode_chosen"),
    *("connections", "handshake", "repeated", "redirected", "affinity_cookie"),
)
_LIMIT_CODES = (None, 403, 429, 503)  # how a limit of connections answers, if at all
_FEW_FAILURES = 0.1  # share of the failures; such a limit spares the connections that it has admitted
_SLOW_HANDSHAKE = 20_000  # microseconds; latencies leave a usual handshake out, so one this slow gets a warning
_FEW_CONNECTIONS = 10  # a random balancer leaves one of three replicas without any of so many in 2 % of the loads


def describe_run(run: Run, measures: Measures, accounting: Accounting | None, partly_read: int) -> RunInfo:
    """Return when and how the run was made. `partly_read` counts the responses that were left before their end."""
    started = int(measures.intended.min(initial=2**62)) if len(measures.intended) else 0
    ended = int(max(measures.intended.max(initial=0), measures.done.max(initial=0)))
    if run.plan.get("no_load"):
        started = run.plan.get("started", 0)
        ended = run.plan.get("ended", started)
    seconds = max(0, ended - started) / 1e6
    maintenance = measures.intended - measures.clock  # maintenance time before each request
    counted = seconds - (int(np.ptp(maintenance)) / 1e6 if len(maintenance) else 0)
    plan: Mapping[str, Any] = {
        **run.plan,
        "accepted_statuses": count_accepted_statuses(run.counted) or None,
        "error_marks": describe_marks(run) or None,
    }
    warnings = [*(plan.get("warnings") or ()), *((run.reconciliation or {}).get("notes") or ())]
    info: RunInfo = {
        "started": started,
        "ended": ended,
        "seconds": seconds,
        "rate": len(measures.intended) / counted if counted and not plan.get("no_load") else None,
        "plan": cast(
            "RunPlan", {name: _sanitise_plan_value(plan[name]) for name in _PLAN_KEYS if plan.get(name) is not None}
        ),
        "sequential": bool(plan.get("sequential")),
        "interrupted": bool(plan.get("interrupted")),
        "made_with": _sanitise_provenance(run.plan.get("made_with") or {}),
        "warnings": [
            *list_interventions(plan.get("replaced_receptors", ()), list(map(_sanitise_event, run.events))),
            *(clean(translate_stored(warning), MAX_MESSAGE_LENGTH) for warning in warnings),
            *list_caveats(cast("RunPlan", plan), accounting, partly_read),
        ],
    }
    if may_limit_new_connections(run):
        connection_warning = _(
            "fallaron peticiones que estrenaban conexión; si el servicio no admite tantas conexiones nuevas, use "
            "--connections keep"
        )
        info["warnings"].append(connection_warning)
        info["connection_warning"] = connection_warning
    return info


def describe_events(run: Run, measures: Measures, outages: Outages) -> Events:
    """Return what happened during the run, such as a restart or an outage."""
    source = run.plan.get("events_from")
    return {
        "source": source if source in _SOURCES else None,
        "list": [_sanitise_event(event) for event in run.events],
        "stretches": list_outages(outages, run.counted, measures.intended - measures.clock),
    }


def list_caveats(plan: RunPlan, accounting: Accounting | None, partly_read: int = 0) -> list[str]:
    """Return a sentence for each thing that a verdict would hide.

    Responses may have been judged only by their status, or read only in part. The suite may have logged more checks
    than the load sent requests. A task may have had no request's id, or have done the work of a refused request.
    """
    caveats = []
    if marks := plan.get("error_marks"):
        caveats.append(marks)
    elif plan.get("status_only"):
        caveats.append(explain_status_only(checks_work=accounting is not None))
    if partly_read:
        caveats.append(explain_partly_read(partly_read))
    if seconds := plan.get("sufficient_deadline"):
        caveats.append(explain_default_deadline(seconds, is_suite="experiment" not in plan))
    caveats += list_client_caveats(plan)
    caveats += map(_explain_buffered_witness, plan.get("buffered_witnesses", ()))
    if surplus := plan.get("surplus_checks"):
        caveats.append(_explain_surplus_checks(surplus))
    if tasks := plan.get("independent_tasks"):
        caveats.append(
            _(
                "durante la carga se publicó {tasks} sin el id de ninguna petición, así que no entra en estas cuentas; "
                "«diagnose --prove» sí lo sigue",
                tasks=clean(", ".join(tasks), MAX_MESSAGE_LENGTH),
            )
        )
    if accounting and "experiment" in plan and (number := accounting["unexpected"]["count"]):
        samples = accounting["unexpected"]["samples"]
        caveats.append(
            ngettext(
                "la aplicación trabajó en {n} petición que había rechazado ({example}): publique la tarea después del "
                "commit",
                "la aplicación trabajó en {n} peticiones que había rechazado ({example}): publique la tarea después "
                "del commit",
                number,
                n=count(number),
                example=clean(f"{samples[0]['id']} {samples[0]['detail']}", MAX_MESSAGE_LENGTH) if samples else "…",
            )
        )
    return caveats


def list_client_caveats(plan: RunPlan) -> list[str]:
    """Return a sentence for each thing that the load did by itself, and that may have hidden a failure."""
    caveats = []
    if statuses := plan.get("accepted_statuses"):
        errors = ", ".join(f"{count(n)} × {code}" for code, n in statuses.items() if int(code) in ERROR_STATUSES)
        sentence = N_("entre las {total} respuestas aceptadas hay errores, que [request] status admite: {errors}")
        caveats.append(_(sentence, total=count(sum(statuses.values())), errors=errors))
    connections = plan.get("connections", _FEW_CONNECTIONS)
    if "experiment" in plan and plan.get("model") == "closed" and connections < _FEW_CONNECTIONS:
        caveats.append(
            ngettext(
                "la carga fue por {n} conexión; tras un balanceador TCP, solo prueba una réplica. --rate las reparte",
                "la carga fue por {n} conexiones; tras un balanceador TCP, puede faltar alguna réplica. --rate las "
                "reparte",
                connections,
                n=count(connections),
            )
        )
    keeps_by_choice = plan.get("is_connection_mode_chosen") and plan.get("connection_mode") == ConnectionMode.KEEP
    if "experiment" in plan and plan.get("model") == "open" and keeps_by_choice and connections < _FEW_CONNECTIONS:
        sentence = N_("la carga conservó sus conexiones ({n}); tras un balanceador TCP, puede faltar alguna réplica")
        caveats.append(_(sentence, n=count(connections)))
    if (handshake := plan.get("handshake", 0)) >= _SLOW_HANDSHAKE:
        sentence = N_("las latencias no incluyen abrir la conexión, que suele tardar {time}")
        caveats.append(_(sentence, time=format_duration(handshake)))
    if cookie := plan.get("affinity_cookie"):
        sentence = N_(
            "todas las peticiones llevan la cookie «{name}», con la que un balanceador las envía a una réplica"
        )
        caveats.append(_(sentence, name=clean(cookie)))
    if repeated := plan.get("repeated"):
        caveats.append(
            ngettext(
                "{n} petición rechazada se repitió con otra sesión de [[setup]], y cuenta como servida: la anterior "
                "parece haber caducado",
                "{n} peticiones rechazadas se repitieron con otra sesión de [[setup]], y cuentan como servidas: la "
                "anterior parece haber caducado",
                repeated,
                n=count(repeated),
            )
        )
    if (redirected := plan.get("redirected")) and plan.get("status_only"):
        caveats.append(
            ngettext(
                "{n} petición se sirvió tras una redirección, que pudo llevar a una página de error",
                "{n} peticiones se sirvieron tras una redirección, que pudo llevar a una página de error",
                redirected,
                n=count(redirected),
            )
        )
    return caveats


def may_limit_new_connections(run: Run) -> bool:
    """Return whether the failures of a load look like those of a service that admits few new connections."""
    records = _list_before_fault(run)
    failures = [record for record in records if record.outcome is not RequestOutcome.ACCEPTED]
    is_overload = sum(record.after_success for record in failures) > _FEW_FAILURES * len(failures)
    return not is_overload and _have_new_connections_failed(records)


def _list_before_fault(run: Run) -> list[Record]:
    """Return the counted requests that ended before any injected fault. A crash fails every connection, old or new."""
    injected = min((event.at for event in run.events if event.kind is EventKind.INJECTED), default=math.inf)
    return [record for record in run.counted if (record.done or record.intended) < injected]


def _have_new_connections_failed(records: Sequence[Record]) -> bool:
    """Return whether a request that replaced a connection got no response, or was the first to get some refusal.

    A limit of new connections answers its first 429 on one. An error that was seen before on an old one is no sign.
    Nor is a broken replica's 500, which keeping the connections would only hide.
    """
    earlier_codes = set[int]()
    for record in records:
        if record.outcome is RequestOutcome.ACCEPTED or record.client_limit:
            continue
        if record.new_connection and record.code in _LIMIT_CODES and record.code not in earlier_codes:
            return True
        if record.code is not None:
            earlier_codes.add(record.code)
    return False


def _explain_buffered_witness(name: str) -> str:
    return _(
        "el testigo «{name}» crece a bloques y puede tener un búfer, así que el trabajo pudo terminar antes de lo que "
        "se muestra. Escriba cada resultado al momento: con flush=True, PYTHONUNBUFFERED=1 o un commit por trabajo",
        name=clean(name),
    )


def _explain_surplus_checks(surplus: int) -> str:
    return ngettext(
        "durante la carga hubo {n} consulta más que peticiones, por un reintento en /status, otro cliente o "
        "MONITOR_INTERVAL. Está en los dos archivos, pero no en estas cifras",
        "durante la carga hubo {n} consultas más que peticiones, por un reintento en /status, otro cliente o "
        "MONITOR_INTERVAL. Están en los dos archivos, pero no en estas cifras",
        surplus,
        n=count(surplus),
    )


def _sanitise_provenance(made_with: Provenance) -> Provenance:
    """Sanitise every string. Only a diff keeps its line breaks."""
    if made_with.get("services"):
        made_with = {**made_with, "services": read_service_commands(made_with)}
    sanitised: Provenance = _sanitise_json(made_with)
    if edits := made_with.get("edits"):
        sanitised["edits"] = list(map(clean_edit, edits))
    if named_edits := made_with.get("named_edits"):
        sanitised["named_edits"] = list(map(clean_edit, named_edits))
    return sanitised


def _sanitise_json(value: Any) -> Any:
    """Sanitise every string in a JSON value."""
    if isinstance(value, Mapping):
        return {clean(key): _sanitise_json(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_sanitise_json(inner) for inner in value]
    return value if value is None or isinstance(value, int | float) else clean(value)


def _sanitise_plan_value(value: Any) -> Any:
    return value if isinstance(value, int | float | list | dict) else clean(value, MAX_MESSAGE_LENGTH)


def _sanitise_event(event: Event) -> EventEntry:
    entry: EventEntry = {
        "kind": event.kind,
        "name": clean(event.name),
        "at": event.at,
        "code": event.code,
        "detail": clean(translate_stored(event.detail)),
    }
    if event.until is not None:
        entry["until"] = event.until
        entry["is_open"] = event.is_open
    return entry
