"""The types of the API's JSON bodies. mypy checks the code that builds them, and `schemas` describes them."""

from collections.abc import Callable
from typing import Annotated, Literal, NotRequired, TypedDict

from comun import run_names
from comun.causes import CauseJson
from comun.i18n.language import N_
from comun.json_types import Amount, Count, Keywords, Ratio
from comun.messages import Status
from observatorio.watch.incidents import IncidentJson, Reliability

MICROSECONDS = "([0-2][0-9a-f]{2}|3([0-9a-d][0-9a-f]|e[0-7]))"  # 0 to 999, see comun/ids.py
UUID_PATTERN = f"^[0-9a-f]{{8}}-[0-9a-f]{{4}}-[78]{MICROSECONDS}-[89ab][0-9a-f]{{3}}-[0-9a-f]{{12}}$"
ID_DESCRIPTION = N_("un UUID versión 7, o versión 8 si la consulta es de un destino con nombre")
# The largest run takes two minutes, or twenty if every request times out.
MAX_THREADS = 300
MAX_REQUESTS = 100

METRICS = ("service", "reported")
OUTLOOKS = ("spent", "runs_out", "lasts", "unsure")
TARGET_STATES = ("up", "down", "unknown")
TARGET_WINDOWS = ("1h", "24h", "7d", "30d")
VERDICTS = ("met", "not_met", "inconclusive", "broken", "failed")  # "failed": a fault could not be injected
REQUIREMENT_KINDS = ("share", "time", "count", "ratio", "rate")
_STATUSES = tuple(status.name.lower() for status in Status)

DESCRIPTIONS: dict[type, str] = {  # untranslated
    CauseJson: N_("La causa de una respuesta «no disponible»."),
    IncidentJson: N_(
        "Una caída de un destino; horas en segundos desde 1970, nulas si aún no han llegado o no constan."
    ),
    Reliability: N_("MTTR y MTBF en segundos, con el tamaño de sus muestras; nulos si no se pueden calcular."),
}


def _described[T](text: str) -> Callable[[type[T]], type[T]]:
    def describe(body: type[T]) -> type[T]:
        DESCRIPTIONS[body] = text
        return body

    return describe


Instant = Annotated[str, Keywords(format="date-time")]
CheckId = Annotated[str, Keywords(pattern=UUID_PATTERN, description=ID_DESCRIPTION)]
AnyStatus = Annotated[str, Keywords(enum=_STATUSES)]
EndStatus = Annotated[str, Keywords(enum=[status for status in _STATUSES if status != "in_flight"])]
Verdict = Annotated[str, Keywords(enum=VERDICTS)]


@_described(N_("Un error, según RFC 9457."))
class Problem(TypedDict):
    type: str
    title: str
    status: int
    detail: str
    id: NotRequired[CheckId]


@_described(N_("La consulta está encolada."))
class Accepted(TypedDict):
    status: str
    id: CheckId
    target: NotRequired[str]


@_described(N_("El latido está anotado."))
class Beat(TypedDict):
    status: Literal["ok"]
    target: str


class HopTimes(TypedDict, total=False):
    requested: Instant
    relayed: Instant
    answered: Instant
    returned: Instant
    received: Instant
    abandoned: Instant


@_described(N_("Una consulta; las horas de sus saltos solo cuando ha terminado."))
class Check(TypedDict):
    id: CheckId
    status: AnyStatus
    text: str
    target: str
    cause: NotRequired[CauseJson | None]
    lines: NotRequired[list[str]]
    written: NotRequired[bool]  # in /status/<id>: whether logs.txt has the lines yet
    hops: NotRequired[HopTimes]


@_described(N_("El estado de cada dependencia."))
class Health(TypedDict):
    ok: list[str]
    failing: dict[str, str]


@_described(
    N_("Una proporción con su intervalo exacto (Clopper y Pearson) del 95 %; nulos cuando no hay nada que medir.")
)
class Share(TypedDict):
    good: Count
    total: Count
    ratio: Ratio | None
    low: Ratio | None
    high: Ratio | None


class Availability(TypedDict):
    service: Share
    reported: Share
    unknown_seconds: Count


class PanelWindow(Availability):
    window: Annotated[str, Keywords(enum=("1m", "5m", "1h", "24h"))]


class TargetWindow(Availability):
    window: Annotated[str, Keywords(enum=TARGET_WINDOWS)]


@_described(N_("Una consulta con su recorrido; horas en segundos desde 1970, nulas donde no llegó."))
class Trail(TypedDict):
    id: CheckId
    status: AnyStatus
    target: str
    cause: CauseJson | None
    lines: list[str]
    late: bool
    requested: float
    total_ms: float | None
    hops: Annotated[list[float | None], Keywords(minItems=5, maxItems=5)]


@_described(N_("Consultas, la más reciente primero."))
class Checks(TypedDict):
    checks: list[Trail]


@_described(N_("El formato de respuesta de shields.io."))
class Shields(TypedDict):
    schemaVersion: Literal[1]
    label: str
    message: str
    color: str


@_described(N_("El corte de un proceso. Volvió en `until`, o, con `is_open`, entonces aún no había vuelto."))
class Outage(TypedDict):
    process: str
    until: float | None
    how: str
    is_open: bool


@_described(N_("Eventos registrados por el monitor."))
class Event(TypedDict):
    at: float
    kind: Literal["restart", "fault", "flip"]
    text: str
    outage: NotRequired[Outage]


@_described(N_("Percentiles."))
class Percentiles(TypedDict):
    p50: Amount | None
    p90: Amount | None
    p95: Amount | None
    p99: Amount | None


@_described(N_("Un punto de la serie."))
class Point(TypedDict):
    at: Count
    accepted: Count
    refused: Count
    available: Count
    unavailable: Count
    unanswered: Count
    late: Count
    overloaded: Count
    unconfirmed: Count


@_described(N_("Un cambio de estado."))
class Flip(TypedDict):
    at: float
    before: EndStatus
    after: EndStatus


_Range = TypedDict("_Range", {"from": Count, "to": Count})


@_described(N_("La disponibilidad de un tramo de tiempo; horas en segundos desde 1970."))
class History(_Range, Availability):
    target: str
    step: Count
    latency_ms: Percentiles
    points: list[Point]
    flips: list[Flip]
    incidents: list[IncidentJson]
    events: list[Event]


@_described(
    N_("Cuántos fallos hubo por cada uno permitido, con su intervalo del 95 %; nulo si no se sabe o no se permite.")
)
class BurnRate(TypedDict):
    window: Annotated[str, Keywords(enum=("1h", "6h"))]
    total: Count
    rate: Amount | None
    low: Amount | None
    high: Amount | None


@_described(N_("Lo que pasa si todo sigue como en las últimas 6 horas; `runs_out`, entre qué horas se agota."))
class BudgetWindow(TypedDict):
    window: Annotated[str, Keywords(enum=("7d", "30d"))]
    total: Count
    allowed: Amount
    spent: Count
    unknown_seconds: Count
    outlook: Annotated[str, Keywords(enum=OUTLOOKS)]
    runs_out: Annotated[list[float], Keywords(minItems=2, maxItems=2)] | None


@_described(N_("El presupuesto de errores: los fallos que el requisito permite en cada ventana, y los que hubo."))
class Budget(TypedDict):
    target: Ratio
    metric: Annotated[str, Keywords(enum=METRICS)]
    burn_rates: list[BurnRate]
    windows: list[BudgetWindow]


@_described(N_("Incidentes: primero los abiertos, después los más recientes."))
class Incidents(TypedDict):
    now: float
    open: Count
    incidents: list[IncidentJson]
    reliability: Reliability | None


@_described(N_("El estado de un destino, su último fallo y su disponibilidad en 24 horas."))
class NoProbe(TypedDict):
    code: str
    text: str


class QueueFigures(TypedDict):
    length: Count
    wait_ms: Amount
    no_probe: NotRequired[NoProbe]


class TargetRow(TypedDict):
    name: str
    default: bool
    kind: str
    address: str
    interval: Amount | None
    period: Amount | None
    cron: NotRequired[str | None]
    maintenance_until: NotRequired[Amount | None]
    state: Annotated[str, Keywords(enum=TARGET_STATES)]
    since: Amount | None
    checked: Amount | None
    stale: bool
    failing: Count
    threshold: Count
    cause: CauseJson | None
    failed: Amount | None
    latency_ms: Amount | None
    partly_read: NotRequired[bool]  # the last check succeeded without reaching the end of the body
    queue: NotRequired[QueueFigures]
    availability: Ratio | None
    recent: Annotated[str, Keywords(pattern="^[01]*$")]
    incident: IncidentJson | None


class TargetCounts(TypedDict):
    total: Count
    up: Count
    down: Count
    unknown: Count
    stale: Count


@_described(N_("Los destinos de cada estado, sin los que no tienen datos recientes."))
class FreshCounts(TypedDict):
    up: Count
    down: Count
    unknown: Count


@_described(N_("Los primeros destinos de /api/targets."))
class FirstTargets(TargetCounts):
    items: list[TargetRow]
    idle_default: NotRequired[bool]  # in /api/state: the call center is a simulation that nobody has asked
    notices: NotRequired[list[str]]  # likewise: problems with the targets file
    fresh: NotRequired[FreshCounts]  # likewise


@_described(N_("Los primeros incidentes de /api/incidents."))
class FirstIncidents(TypedDict):
    open: Count
    items: list[IncidentJson]


class TargetSummary(TypedDict):
    targets: FirstTargets
    incidents: FirstIncidents


@_described(N_("Los destinos: primero los caídos, después los que fallan."))
class Targets(TargetCounts):
    items: list[TargetRow]
    now: float
    matched: Count


@_described(N_("Un destino. `reported` es su disponibilidad; `service`, la del monitor al consultarlo."))
class Target(TargetRow):
    now: float
    successes: Count
    objective: Ratio
    windows: list[TargetWindow]
    reliability: Reliability
    incidents: list[IncidentJson]
    checks: list[Trail]
    logs: list[str]


@_described(N_("Si no responde, `seen` es la hora de las cifras, nula si no hay ninguna."))
class Broker(TypedDict):
    ok: bool
    write_refusal: NotRequired[str]  # the error code while it refuses writes, such as MISCONF or OOM
    seen: NotRequired[float | None]


@_described(N_("Lo que se sabe ahora; `answered` es la hora de la última respuesta, `model` lo que hay detrás."))
class ReceptorJson(TypedDict):
    status: EndStatus | None
    since: float | None
    answered: float | None
    is_asked: bool  # one of its checks is in flight; `outbox` also counts those of named targets
    setting: Ratio | None
    model: str | None
    simulated: bool
    replaced: NotRequired[dict[str, float]]  # when a simulation last took the place of each of the user's components


@_described(
    N_(
        "El requisito y su veredicto, sobre la ventana más corta que basta para decidir; `least` son los "
        "segundos seguidos sin fallos que lo demuestran."
    )
)
class Requirement(TypedDict):
    metric: Literal["service"]
    target: Ratio
    window: Annotated[str, Keywords(enum=("5m", "1h", "24h"))]
    verdict: Annotated[str, Keywords(enum=VERDICTS[:3])]
    total: Count
    least: Count


@_described(N_("Respuestas y rechazos por segundo; los dos últimos, por qué se rechazaron."))
class Timeline(TypedDict):
    start: Count
    step: Count
    available: list[Count]
    unavailable: list[Count]
    unanswered: list[Count]
    refused: list[Count]
    overloaded: list[Count]
    unconfirmed: list[Count]


@_described(N_("Una estación del camino."))
class Station(TypedDict):
    id: Annotated[str, Keywords(enum=("api", "platform_request", "callcenter", "platform_callback", "monitor", "logs"))]
    title: str
    hop: Annotated[int, Keywords(minimum=1, maximum=5)] | None
    state: Literal["up", "down", "unknown"]  # unknown while the broker refuses writes, and so heartbeats
    workers: Count
    wrong_workers: list[int]  # the PIDs of workers that consume the queue without having its tasks
    supervised: bool  # `up` restarts the queue's worker
    has_error: bool  # its role is in `errors`, and no missing service may be the cause
    queue: str | None
    depth: Count | None
    oldest_ms: Amount | None
    median_ms: Amount | None
    p95_ms: Amount | None
    p99_ms: Amount | None


@_described(N_("Consultas aceptadas que aún no han terminado."))
class Outbox(TypedDict):
    size: Count
    oldest_ms: Amount | None


@_described(N_("Un bucle de fondo que falla una y otra vez."))
class FailingLoop(TypedDict):
    process: str
    loop: str
    error: str


@_described(N_("Comandos que el broker rechazó temporalmente."))
class RefusedCommands(TypedDict):
    code: str
    commands: Count


@_described(N_("Entradas del almacén que no se entienden."))
class UnreadableEntries(TypedDict):
    key: str
    entries: Count


@_described(N_("Cómo importar un módulo que falta: con otra sentencia, o tras instalarlo con una orden."))
class ImportCureJson(TypedDict):
    module: str
    statement: str
    environment: str
    command: str


@_described(N_("El último error de un rol; `places` da su archivo y, si es del código, su línea."))
class CodeError(TypedDict):
    role: str
    kind: str
    detail: str
    places: list[str]
    at: float
    loaded: float
    import_cure: ImportCureJson | None


@_described(N_("Un servicio de `up --services`; `outage` da el principio y el fin de su última interrupción."))
class UserService(TypedDict):
    name: str
    state: Literal["ready", "starting", "paused", "down"]
    log: str
    at: float
    outage: list[float]


@_described(N_("Todo lo que muestra el panel; horas en segundos desde 1970, duraciones en milisegundos."))
class State(TargetSummary):
    now: float
    version: Annotated[int, Keywords(const=1)]
    broker: Broker
    deadline: Annotated[float, Keywords(minimum=1)]
    receptor: ReceptorJson
    requirement: Requirement
    windows: list[PanelWindow]
    timeline: Timeline
    events: list[Event]
    stations: list[Station]
    problems: list[str]  # what needs mending, each with its cure
    errors: list[CodeError]
    services: list[UserService]
    outbox: Outbox
    dead_letters: Count
    failing: list[FailingLoop]
    refused: list[RefusedCommands]
    unreadable: list[UnreadableEntries]
    resent: Count
    checks: list[Trail]
    logs: list[str]


@_described(N_("Una ejecución que iniciar: hilos, peticiones de cada uno y nombre."))
class Order(TypedDict):
    threads: Annotated[int, Keywords(minimum=1, maximum=MAX_THREADS)]
    requests: Annotated[int, Keywords(minimum=1, maximum=MAX_REQUESTS)]
    name: Annotated[str, Keywords(pattern=f"^{run_names.NAME.pattern}$")]


@_described(N_("Un objeto vacío."))
class Nothing(TypedDict):
    pass


@_described(N_("El id de la ejecución iniciada o detenida."))
class Started(TypedDict):
    id: str


@_described(N_("La última ejecución que se inició desde el panel."))
class CurrentRun(Order):
    id: str
    started: float
    stage: Annotated[str, Keywords(enum=("starting", "loading", "settling", "ended"))]
    planned: Count
    done: Count
    stopping: bool
    folder: str | None
    judged: bool
    said: Annotated[str, Keywords(description=N_("Su última salida, una vez terminada."))]


@_described(
    N_("Un requisito juzgado; según `kind`, `observed` es una proporción, µs, un recuento o veces por segundo.")
)
class JudgedRequirement(TypedDict):
    text: str
    kind: Annotated[str, Keywords(enum=REQUIREMENT_KINDS)] | None
    verdict: Verdict | None
    observed: Amount | None
    service_target: Ratio | None  # the share that a requirement on `service` asks for


class JudgedFault(TypedDict):
    name: str
    verdict: Verdict | None
    requirements: list[JudgedRequirement]


class PlannedLoad(TypedDict):
    threads: Amount | None
    requests: Amount | None
    rate: Amount | None
    duration: Amount | None


class RunShare(TypedDict):
    good: Count | None
    total: Count
    ratio: Ratio | None
    low: Ratio | None
    high: Ratio | None


@_described(N_("Una ejecución, según su resumen; nulo lo que no consta."))
class Run(TypedDict):
    name: str
    kind: Literal["load", "faults"]
    system: str | None
    started: Amount | None
    seconds: Amount | None
    verdict: Verdict | None
    interrupted: bool
    acceptance_only: bool  # the answers to the suite's checks could not be read
    partly_read: NotRequired[bool]  # some responses count as served, but were left before their end
    asked: PlannedLoad
    service: RunShare
    requirements: list[JudgedRequirement]
    faults: list[JudgedFault]
    report: bool


@_described(N_("Las ejecuciones, la más reciente primero; `refusal` dice por qué desde aquí no se puede iniciar otra."))
class Runs(TypedDict):
    runs: list[Run]
    current: CurrentRun | None
    refusal: str | None


@_described(N_("Una cifra de las dos ejecuciones, con el intervalo de su diferencia; nulo significa infinito."))
class ComparedFigure(TypedDict):
    subject: str
    rank: str | None
    title: str
    before: float | None
    after: float | None
    low: float | None
    high: float | None
    change: Literal["none", "better", "worse", "shifted", "unknown"]


@_described(N_("La salida de `compare` y su código de salida."))
class Comparison(TypedDict):
    exit: int
    text: str
    warnings: list[str]
    figures: list[ComparedFigure]
    conclusion: str
    scope: str
