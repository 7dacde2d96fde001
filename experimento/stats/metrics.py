"""The table of what a requirement can measure. CONTRIBUTING.md has the steps that add a row."""

from enum import Enum, StrEnum, auto
from typing import NamedTuple

from comun.i18n.language import N_


class MetricKind(Enum):
    """The type of metric in a requirement, which determines how it is judged."""

    SHARE = "share"  # of requests or answers: value is a share from 0 to 1
    TIME = "time"  # a latency percentile, or the longest time without service: value is microseconds
    COUNT = "count"  # of checks: value is a whole number
    RATIO = "ratio"  # of repetitions that are misses: value is the largest share allowed
    RATE = "rate"  # of false alarms: value is the most allowed per second


class Source(Enum):
    """The evidence that a run needs to decide a metric."""

    RESPONSES = auto()  # every load has them
    ENDS = auto()  # how and when each accepted request ended, from the ledger, journals or witnesses
    FAULT = auto()  # the responses, and the time of an injected fault
    MONITOR = auto()  # what a monitor reported about a repeated fault
    LOGGED = auto()  # the values that the system recorded for a `[[measure]]`


class Benefit(Enum):
    """What a tactic can improve: the figure that `compare` tests and states."""

    MASKING = auto()  # the share of good requests during the fault
    DETECTION = auto()  # the monitor's time to detect, misses and false alarms
    RECOVERY = auto()  # the time without service
    SHARE = auto()  # the share of good requests. If the runs have a fault, `compare` takes MASKING
    LATENCY = auto()  # the share within a requirement's limit
    COUNT = auto()  # a number of events that runs add up, such as the lost requests
    LOGGED = auto()  # the share of a `[[measure]]`'s values that comply


class MetricSpec(NamedTuple):
    """One row of the table."""

    code: str  # its name in requirements, and the `subject` of stored results
    example: str  # a valid requirement, for the manual and the tests
    kind: MetricKind
    source: Source
    benefit: Benefit
    sentence: str  # with `{share}` and `{time}` for the requirement's values; a count's limit follows it
    synonyms: str = ""  # what users call it in either language, separated by spaces
    kind_with_unit: MetricKind | None = None  # `misses<5%` is a ratio, while `misses<5` is a count


def _define_end_count(code: str, sentence: str, synonyms: str = "") -> MetricSpec:
    return MetricSpec(code, f"{code}==0", MetricKind.COUNT, Source.ENDS, Benefit.COUNT, sentence, synonyms)


class Metric(StrEnum):
    """The metrics, in the order in which errors list them. Each is equal to its code."""

    _spec: MetricSpec

    SERVICE = MetricSpec(
        "service",
        "service>=99%",
        MetricKind.SHARE,
        Source.RESPONSES,
        Benefit.SHARE,
        N_("Se sirve al menos el {share} de las peticiones"),
        synonyms="availability uptime disponibilidad servicio",
    )
    REPORTED = MetricSpec(
        "reported",
        "reported>=99%",
        MetricKind.SHARE,
        Source.ENDS,
        Benefit.SHARE,
        N_("Al menos el {share} de las respuestas es «Disponible»"),
    )
    LOST = _define_end_count("lost", N_("Peticiones aceptadas que se pierden"), synonyms="loss perdidas")
    DUPLICATED = _define_end_count("duplicated", N_("Peticiones que se procesan dos veces"))
    UNEXPECTED = _define_end_count("unexpected", N_("Resultados que nadie pidió"))
    ALTERED = _define_end_count("altered", N_("Respuestas que cambian por el camino"))
    UNANSWERED = _define_end_count("unanswered", N_("Peticiones aceptadas sin respuesta"))
    IN_FLIGHT = _define_end_count("in_flight", N_("Peticiones sin terminar al final"))
    FAILED = MetricSpec(
        "failed",
        "failed==0",
        MetricKind.COUNT,
        Source.RESPONSES,
        Benefit.SHARE,
        N_("Peticiones sin servir"),
        synonyms="errors failures errores fallidas",
    )
    GET = MetricSpec(
        "get",
        "p99<500ms",
        MetricKind.TIME,
        Source.RESPONSES,
        Benefit.LATENCY,
        N_("El {share} de las peticiones se responde en menos de {time}"),
        synonyms="latency response_time latencia",
    )
    HOP = MetricSpec(  # a requirement has the hop's own name in place of this code
        "hop",
        "answered_p95<50ms",
        MetricKind.TIME,
        Source.ENDS,
        Benefit.LATENCY,
        N_("El {share} de las peticiones tarda menos de {time} en el paso «{hop}»"),
    )
    END_TO_END = MetricSpec(
        "end_to_end",
        "end_to_end_p99<1s",
        MetricKind.TIME,
        Source.ENDS,
        Benefit.LATENCY,
        N_("El {share} de las peticiones termina en menos de {time}"),
    )
    LOGGED_TIME = MetricSpec(  # a requirement has the measure's own name in place of these two codes
        "measure.time",
        "fallback_p95<100ms",
        MetricKind.TIME,
        Source.LOGGED,
        Benefit.LOGGED,
        N_("El {share} de los valores de «{name}» que anota el sistema queda dentro de {time}"),
    )
    LOGGED_SHARE = MetricSpec(
        "measure.share",
        "correct>=99%",
        MetricKind.SHARE,
        Source.LOGGED,
        Benefit.LOGGED,
        N_("Al menos el {share} de los valores de «{name}» que anota el sistema es «sí»"),
    )
    MASKED = MetricSpec(
        "masked",
        "masked>=99%",
        MetricKind.SHARE,
        Source.FAULT,
        Benefit.SHARE,
        N_("Al menos el {share} de las peticiones no nota el fallo"),
        synonyms="masking enmascaramiento enmascarado",
    )
    TIME_WITHOUT_SERVICE = MetricSpec(
        "time_without_service",
        "time_without_service<2s",
        MetricKind.TIME,
        Source.FAULT,
        Benefit.RECOVERY,
        N_("Los clientes están sin servicio menos de {time}"),
        synonyms="downtime outage mttr rto recovery recovery_time "
        "tiempo_sin_servicio recuperación tiempo_de_recuperación",
    )
    DETECTION = MetricSpec(
        "detection",
        "detection_p95<5s",
        MetricKind.TIME,
        Source.MONITOR,
        Benefit.DETECTION,
        N_("El monitor avisa del {share} de los fallos en menos de {time}"),
        synonyms="detection_time time_to_detect mttd detección tiempo_de_detección",
    )
    RECOVERY_DETECTION = MetricSpec(
        "recovery_detection",
        "recovery_detection_p95<5s",
        MetricKind.TIME,
        Source.MONITOR,
        Benefit.DETECTION,
        N_("El monitor avisa del {share} de las recuperaciones en menos de {time}"),
    )
    MISSES = MetricSpec(
        "misses",
        "misses==0",
        MetricKind.COUNT,
        Source.MONITOR,
        Benefit.DETECTION,
        N_("Fallos que el monitor no detecta"),
        synonyms="false_negatives undetected no_detectados",
        kind_with_unit=MetricKind.RATIO,
    )
    FALSE_ALARMS = MetricSpec(
        "false_alarms",
        "false_alarms==0",
        MetricKind.COUNT,
        Source.MONITOR,
        Benefit.DETECTION,
        N_("Falsas alarmas"),
        synonyms="false_positives falsas_alarmas falsos_positivos",
        kind_with_unit=MetricKind.RATE,
    )

    def __new__(cls, *columns: object) -> Metric:
        spec = MetricSpec._make(columns)
        member = str.__new__(cls, spec.code)
        member._value_ = spec.code
        member._spec = spec
        return member

    @property
    def spec(self) -> MetricSpec:
        return self._spec

    @property
    def is_percentile(self) -> bool:
        """Whether a requirement names a rank too, as `detection_p95<5s` does."""
        return self.spec.kind is MetricKind.TIME and not self.spec.example.startswith(f"{self}<")

    @property
    def counts_requests(self) -> bool:
        """Whether it is a count that needs only the responses, as `failed` is."""
        return self.spec.kind is MetricKind.COUNT and self.spec.source is Source.RESPONSES

    @property
    def has_users_name(self) -> bool:
        """Whether requirements spell it with the name of a hop or of a `[[measure]]`."""
        return self is Metric.HOP or self.spec.source is Source.LOGGED

    @property
    def of_monitor(self) -> bool:
        return self.spec.source is Source.MONITOR

    @property
    def needs_fault(self) -> bool:
        return self.spec.source in (Source.FAULT, Source.MONITOR)


def find_metric(subject: str) -> Metric:
    """Return the metric of a stored result. Any subject that is not in the table counts as a hop's name."""
    return next((metric for metric in Metric if metric == subject), Metric.HOP)
