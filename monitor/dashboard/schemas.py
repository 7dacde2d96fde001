"""The schemas of the API's JSON bodies, as OpenAPI components (JSON Schema 2020-12)."""

from comun.i18n.language import _
from comun.messages import Hop, Status
from monitor.dashboard import budget, runs_schemas, target_schemas
from monitor.dashboard.availability import DECIDING, METRICS, WINDOWS
from monitor.dashboard.history import COUNTED, PERCENTILES
from monitor.dashboard.json_schema import (
    COUNT,
    INSTANT,
    NUMBER,
    STRING,
    Schema,
    array,
    closed,
    id_schema,
    nullable,
    one_of,
    ref,
)
from monitor.dashboard.json_schema import MICROSECONDS as MICROSECONDS  # noqa: PLC0414 released under this module's name
from monitor.dashboard.json_schema import UUID_PATTERN as UUID_PATTERN  # noqa: PLC0414 likewise
from monitor.dashboard.panel_state import DRAWN, RANKS, STATIONS


def components() -> dict[str, Schema]:
    id_ = id_schema()
    age = nullable({"type": "number", "minimum": 0})
    ratio = {"type": "number", "minimum": 0, "maximum": 1}
    ended = one_of(*(status.name.lower() for status in Status if status is not Status.IN_FLIGHT))
    any_status = one_of(*(status.name.lower() for status in Status))
    measured = {"service": ref("Share"), "reported": ref("Share"), "unknown_seconds": COUNT}
    event = closed(
        _("Eventos registrados por el monitor."), at=NUMBER, kind=one_of("restart", "fault", "flip"), text=STRING
    )
    counted = {counter.name.lower(): COUNT for counter in COUNTED}
    return {
        "Problem": closed(
            _("Un error, según RFC 9457."),
            ("id",),
            type=STRING,
            title=STRING,
            status={"type": "integer"},
            detail=STRING,
            id=id_,
        ),
        "Accepted": closed(_("La consulta está encolada."), ("target",), status=STRING, id=id_, target=STRING),
        "Beat": closed(_("El latido está anotado."), status=one_of("ok"), target=STRING),
        "Check": closed(
            _("Una consulta; las horas de sus saltos solo cuando ha terminado."),
            ("cause", "hops", "lines"),
            id=id_,
            status=any_status,
            text=STRING,
            target=STRING,
            cause=nullable(ref("Cause")),
            lines=array(STRING),
            hops=closed("", tuple(hop.name.lower() for hop in Hop), **{hop.name.lower(): INSTANT for hop in Hop}),
        ),
        "Health": closed(
            _("El estado de cada dependencia."),
            ok=array(STRING),
            failing={"type": "object", "additionalProperties": STRING},
        ),
        "Share": closed(
            _(
                "Una proporción con su intervalo exacto (Clopper y Pearson) del 95 %; "
                "nulos cuando no hay nada que medir."
            ),
            good=COUNT,
            total=COUNT,
            ratio=nullable(ratio),
            low=nullable(ratio),
            high=nullable(ratio),
        ),
        "Trail": closed(
            _("Una consulta con su recorrido; horas en segundos desde 1970, nulas donde no llegó."),
            id=id_,
            status=any_status,
            target=STRING,
            cause=nullable(ref("Cause")),
            lines=array(STRING),
            late={"type": "boolean"},
            requested=NUMBER,
            total_ms=nullable(NUMBER),
            hops={**array(nullable(NUMBER)), "minItems": 5, "maxItems": 5},
        ),
        "Checks": closed(_("Consultas, la más reciente primero."), checks=array(ref("Trail"))),
        "Shields": closed(
            _("El formato de respuesta de shields.io."),
            schemaVersion={"const": 1},
            label=STRING,
            message=STRING,
            color=STRING,
        ),
        "History": closed(
            _("La disponibilidad de un tramo de tiempo; horas en segundos desde 1970."),
            target=STRING,
            from_=COUNT,
            to=COUNT,
            step=COUNT,
            **measured,
            latency_ms=closed(_("Percentiles."), **dict.fromkeys(PERCENTILES, age)),
            points=array(closed(_("Un punto de la serie."), at=COUNT, **counted)),
            flips=array(closed(_("Un cambio de estado."), at=NUMBER, before=ended, after=ended)),
            incidents=array(ref("Incident")),
            events=array(event),
        ),
        "Budget": _budget(ratio, age),
        **target_schemas.components(ratio, age, measured),
        **runs_schemas.components(age),
        "State": closed(
            _("Todo lo que muestra el panel; horas en segundos desde 1970, duraciones en milisegundos."),
            now=NUMBER,
            version={"const": 1},
            broker=closed(
                _("Si no responde, `seen` es la hora de las cifras, nula si no hay ninguna."),
                ("seen",),
                ok={"type": "boolean"},
                seen=nullable(NUMBER),
            ),
            deadline={"type": "number", "minimum": 1},
            receptor=closed(
                _("Lo que se sabe ahora; `answered` es la hora de la última respuesta, `model` lo que hay detrás."),
                status=nullable(ended),
                since=nullable(NUMBER),
                answered=nullable(NUMBER),
                setting=nullable(ratio),
                model=nullable(STRING),
                simulated={"type": "boolean"},
            ),
            targets=closed(
                _("Los primeros destinos de /api/targets."), **target_schemas.counts(), items=array(ref("TargetRow"))
            ),
            incidents=closed(_("Los primeros incidentes de /api/incidents."), open=COUNT, items=array(ref("Incident"))),
            requirement=closed(
                _(
                    "El requisito y su veredicto, sobre la ventana más corta que basta para decidir; `least` son los "
                    "segundos seguidos sin fallos que lo demuestran."
                ),
                metric={"const": "service"},
                target=ratio,
                window=one_of(*DECIDING),
                verdict=one_of("met", "not_met", "inconclusive"),
                total=COUNT,
                least=COUNT,
            ),
            windows=array(closed("", window=one_of(*WINDOWS), **measured)),
            timeline=closed(
                _("Respuestas y rechazos por segundo; los dos últimos, por qué se rechazaron."),
                start=COUNT,
                step=COUNT,
                **{counter.name.lower(): array(COUNT) for counter in DRAWN},
            ),
            events=array(event),
            stations=array(
                closed(
                    _("Una estación del camino."),
                    id=one_of(*(station.id for station in STATIONS)),
                    title=STRING,
                    hop=nullable({"type": "integer", "minimum": 1, "maximum": 5}),
                    state=one_of("up", "down"),
                    workers=COUNT,
                    queue=nullable(STRING),
                    depth=nullable(COUNT),
                    oldest_ms=age,
                    **dict.fromkeys(RANKS, age),
                )
            ),
            outbox=closed(_("Consultas aceptadas que aún no han terminado."), size=COUNT, oldest_ms=age),
            dead_letters=COUNT,
            failing=array(
                closed(_("Un bucle de fondo que falla una y otra vez."), process=STRING, loop=STRING, error=STRING)
            ),
            refused=array(closed(_("Comandos que el broker rechazó temporalmente."), code=STRING, commands=COUNT)),
            unreadable=array(closed(_("Entradas del almacén que no se entienden."), key=STRING, entries=COUNT)),
            resent=COUNT,
            checks=array(ref("Trail")),
            logs=array(STRING),
        ),
    }


def _budget(ratio: Schema, age: Schema) -> Schema:
    """Return the error budget's schema. `age` is the schema of a nullable, non-negative number."""
    burn_rate = closed(
        _("Cuántos fallos hubo por cada uno permitido, con su intervalo del 95 %; nulo si no se sabe o no se permite."),
        window=one_of(*budget.RECENT),
        total=COUNT,
        **dict.fromkeys(("rate", "low", "high"), age),
    )
    window = closed(
        _("Lo que pasa si todo sigue como en las últimas 6 horas; `runs_out`, entre qué horas se agota."),
        window=one_of(*budget.WINDOWS),
        total=COUNT,
        allowed={"type": "number", "minimum": 0},
        spent=COUNT,
        unknown_seconds=COUNT,
        outlook=one_of(*budget.OUTLOOKS),
        runs_out=nullable({**array(NUMBER), "minItems": 2, "maxItems": 2}),
    )
    return closed(
        _("El presupuesto de errores: los fallos que el requisito permite en cada ventana, y los que hubo."),
        target=ratio,
        metric=one_of(*METRICS),
        burn_rates=array(burn_rate),
        windows=array(window),
    )
