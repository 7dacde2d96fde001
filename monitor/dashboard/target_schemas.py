"""The JSON schemas of targets, causes and incidents."""

from comun.causes import Code
from comun.i18n.language import _
from monitor.dashboard.json_schema import COUNT, NUMBER, STRING, Schema, array, closed, nullable, one_of, ref
from monitor.dashboard.target_rows import STATES
from monitor.dashboard.targets_api import WINDOWS

BOOLEAN: Schema = {"type": "boolean"}


def counts() -> dict[str, Schema]:
    """Return the properties that count the targets by state."""
    return dict.fromkeys(("total", *STATES, "stale"), COUNT)


def components(ratio: Schema, age: Schema, measured: dict[str, Schema]) -> dict[str, Schema]:
    """Return the schemas. `age` is that of a nullable, non-negative number; `measured` has a window's figures."""
    row = {
        "name": STRING,
        "default": BOOLEAN,
        "kind": STRING,
        "address": STRING,
        "interval": age,
        "period": age,
        "state": one_of(*STATES),
        "since": age,
        "checked": age,
        "stale": BOOLEAN,
        "failing": COUNT,
        "threshold": COUNT,
        "cause": nullable(ref("Cause")),
        "failed": age,
        "latency_ms": age,
        "availability": nullable(ratio),
        "recent": {"type": "string", "pattern": "^[01]*$"},
        "incident": nullable(ref("Incident")),
    }
    return {
        "Cause": closed(
            _("La causa de una respuesta «no disponible»."),
            code=one_of(*(code.value for code in Code)),
            detail=STRING,
            text=STRING,
        ),
        "Incident": closed(
            _("Una caída de un destino; horas en segundos desde 1970, nulas si aún no han llegado o no constan."),
            target=STRING,
            status=one_of("unavailable", "unanswered"),
            cause=nullable(ref("Cause")),
            first_failure=NUMBER,
            **dict.fromkeys(("detected", "recovered", "closed", "duration", "unobserved", "uptime_before"), age),
        ),
        "Reliability": closed(
            _("MTTR y MTBF en segundos, con el tamaño de sus muestras; nulos si no se pueden calcular."),
            incidents=COUNT,
            mttr=age,
            repairs=COUNT,
            mtbf=age,
            intervals=COUNT,
        ),
        "Incidents": closed(
            _("Incidentes: primero los abiertos, después los más recientes."),
            now=NUMBER,
            open=COUNT,
            incidents=array(ref("Incident")),
            reliability=nullable(ref("Reliability")),
        ),
        "TargetRow": closed(
            _("El estado de un destino, su último fallo y su disponibilidad en 24 horas."),
            **row,
        ),
        "Targets": closed(
            _("Los destinos: primero los caídos, después los que fallan."),
            now=NUMBER,
            **counts(),
            matched=COUNT,
            items=array(ref("TargetRow")),
        ),
        "Target": closed(
            _("Un destino. `reported` es su disponibilidad; `service`, la del monitor al consultarlo."),
            **row,
            now=NUMBER,
            successes=COUNT,
            objective=ratio,
            windows=array(closed("", window=one_of(*WINDOWS), **measured)),
            reliability=ref("Reliability"),
            incidents=array(ref("Incident")),
            checks=array(ref("Trail")),
            logs=array(STRING),
        ),
    }
