"""The JSON schemas of the runs API."""

from comun import run_names
from comun.i18n.language import _
from monitor.dashboard.json_schema import COUNT, NUMBER, STRING, Schema, array, closed, nullable, one_of, ref
from monitor.dashboard.run_process import REQUESTS, THREADS
from monitor.dashboard.runs import ASKED, KINDS, VERDICTS


def components(age: Schema) -> dict[str, Schema]:
    """Return the schemas of the runs API. `age` is the schema of a nullable, non-negative number."""
    order: dict[str, Schema] = {
        "threads": {"type": "integer", "minimum": 1, "maximum": THREADS},
        "requests": {"type": "integer", "minimum": 1, "maximum": REQUESTS},
        "name": {"type": "string", "pattern": f"^{run_names.NAME.pattern}$"},
    }
    current = closed(
        _("La última ejecución que se inició desde el panel."),
        id=STRING,
        started=NUMBER,
        **order,
        stage=one_of("starting", "loading", "settling", "ended"),
        planned=COUNT,
        done=COUNT,
        stopping={"type": "boolean"},
        folder=nullable(STRING),
        judged={"type": "boolean"},
        said={**STRING, "description": _("Su última salida, una vez terminada.")},
    )
    verdict = nullable(one_of(*VERDICTS))
    requirement = closed(
        _("Un requisito juzgado; según `kind`, `observed` es una proporción, µs, un recuento o veces por segundo."),
        text=STRING,
        kind=nullable(one_of(*KINDS)),
        verdict=verdict,
        observed=age,
    )
    figure = closed(
        _("Una cifra de las dos ejecuciones, con el intervalo de su diferencia; nulo significa infinito."),
        subject=STRING,
        rank=nullable(STRING),
        title=STRING,
        **dict.fromkeys(("before", "after", "low", "high"), nullable(NUMBER)),
        change=one_of("none", "better", "worse", "shifted", "unknown"),
    )
    run = closed(
        _("Una ejecución, según su resumen; nulo lo que no consta."),
        name=STRING,
        kind=one_of("load", "faults"),
        system=nullable(STRING),
        started=age,
        seconds=age,
        verdict=verdict,
        interrupted={"type": "boolean"},
        asked=closed("", **dict.fromkeys(ASKED, age)),
        service=ref("Share"),
        requirements=array(requirement),
        faults=array(closed("", name=STRING, verdict=verdict, requirements=array(requirement))),
        report={"type": "boolean"},
    )
    return {
        "Order": closed(_("Una ejecución que iniciar: hilos, peticiones de cada uno y nombre."), **order),
        "Nothing": closed(_("Un objeto vacío.")),
        "Started": closed(_("El id de la ejecución iniciada o detenida."), id=STRING),
        "Comparison": closed(
            _("La salida de `compare` y su código de salida."),
            exit={"type": "integer"},
            text=STRING,
            warnings=array(STRING),
            figures=array(figure),
            conclusion=STRING,
            scope=STRING,
        ),
        "Runs": closed(
            _("Las ejecuciones, la más reciente primero; `refusal` dice por qué desde aquí no se puede iniciar otra."),
            runs=array(run),
            current=nullable(current),
            refusal=nullable(STRING),
        ),
    }
