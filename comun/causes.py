"""The cause of an "unavailable": a code, translated for display, and a short detail that needs no translation."""

from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from functools import lru_cache
from typing import Annotated, NamedTuple, NotRequired, TypedDict

from comun.i18n.language import N_, _
from comun.json_types import Count, Keywords
from comun.text import clean

MAX_DETAIL = 200  # characters


class Code(StrEnum):
    """The kinds of cause. The values are stored and sent, so they never change. Each comment shows a typical detail."""

    text: str

    STATUS = "status", N_("código de estado inesperado")  # HTTP 500
    TIMEOUT = "timeout", N_("tiempo de espera agotado")  # 2 s
    REFUSED = "refused", N_("conexión rechazada")
    DNS = "dns", N_("el DNS no resuelve el nombre")  # api.example
    TLS = "tls", N_("fallo de TLS")  # certificate has expired
    CONNECTION = "connection", N_("fallo de conexión")  # ECONNRESET
    PROTOCOL = "protocol", N_("respuesta no válida")  # too many redirects
    BODY = "body", N_("el cuerpo no cumple la condición")  # body_contains "ok"
    JSON = "json", N_("el JSON no cumple la condición")  # status = "DOWN" ≠ "UP"
    LATENCY = "latency", N_("respuesta demasiado lenta")  # 812 ms > 500 ms
    CERTIFICATE = "certificate", N_("el certificado caduca pronto")  # 3 d < 14 d
    EXCEPTION = "exception", N_("excepción")  # NameError: name 'x' is not defined
    REPORTED = "reported", N_("el componente se declara no disponible")  # a function returned False
    HEARTBEAT = "heartbeat", N_("el latido no llegó a tiempo")  # 95 s > 60 s
    NO_HEARTBEAT = "no_heartbeat", N_("nunca ha llegado un latido")
    BROKER = "broker", N_("no se puede usar el broker de la aplicación")  # refused
    QUEUE_MISSING = "queue_missing", N_("la cola no existe en esa dirección")  # db 0 → 2
    PROBE_REFUSED = "probe_refused", N_("los trabajadores descartan la sonda, o falla en ellos; vea su registro")
    NO_CONSUMER = "no_consumer", N_("ningún trabajador consume la cola")
    BACKLOG = "backlog", N_("la cola avanza, pero con retraso")  # 1200 msg, ≈ 4 min
    STALLED = "stalled", N_("el trabajador ha dejado de consumir")  # celery@web1
    POOL_STUCK = "pool_stuck", N_("todos los procesos del pool están atascados")  # celery@web1: shop.send 12 min
    WORKER_STALLED = "worker_stalled", N_("la cola funciona, pero un trabajador ha dejado de consumir")  # celery@web2
    UNKNOWN = "unknown", N_("la cola no responde a tiempo, por una causa desconocida")
    SIMULATED = "simulated", N_("fallo simulado")
    UNKNOWN_TARGET = "unknown_target", N_("el receptor no tiene ese destino en su archivo")  # the key
    CLIENT = "client", N_("el receptor no pudo hacer la consulta")  # EMFILE
    UNRECORDED = "unrecorded", N_("causa no registrada")  # the answer or the stored result has none

    def __new__(cls, value: str, text: str = "") -> Code:
        member = str.__new__(cls, value)
        member._value_ = value
        member.text = text
        return member


# The target still does its work, although it counts as down.
WARNINGS = frozenset({Code.LATENCY, Code.CERTIFICATE, Code.BACKLOG, Code.WORKER_STALLED})


class Obstacle(IntEnum):
    """Why a target is checked only in part. The values are stored and sent, so they never change.

    All but PARTLY_READ say why a queue is watched without a probe task.
    """

    text: str

    TURNED_OFF = 1, N_("el archivo dice probe = false")
    UNREADABLE = 2, N_("los trabajadores no tienen control remoto, no aceptan JSON o fallan con «inspect conf»")
    HOOKS = 3, N_("la clase base o las anotaciones de la aplicación ejecutarían su código con cada sonda")
    ROUTER = 4, N_("una función de task_routes recibiría cada respuesta de la sonda")
    UNDECLARED_QUEUE = 5, N_("task_queues no incluye la cola por omisión, o la de una ruta general")
    RATE_LIMIT = 6, N_("un rate_limit general se aplicaría también a la sonda")
    BOUNDED_QUEUE = 7, N_("la cola tiene una longitud máxima, y la sonda desplazaría un mensaje")
    DISCARDED = 8, N_("los trabajadores descartaron dos sondas seguidas, o fallaron con ellas; vea su registro")
    TRACK_STARTED = 9, N_("con task_track_started, esta versión de Celery guardaría un resultado de cada sonda")
    PARTLY_READ = 10, N_("respuesta leída en parte: es un flujo, supera los 4 MiB o aún llegaba al agotarse el tiempo")

    def __new__(cls, value: int, text: str = "") -> Obstacle:
        member = int.__new__(cls, value)
        member._value_ = value
        member.text = text
        return member

    def describe(self) -> str:
        """Return the reason in the current language."""
        if self is Obstacle.PARTLY_READ:
            return _("{why}. Si debe terminar a tiempo, añada al destino: read_whole = true", why=_(self.text))
        return _("sin sonda: {why}", why=_(self.text))


JOB_TEXTS = {  # a job's causes share their codes with others, and are told apart by the first word of the detail
    "reported:exit": N_("el trabajo falló"),
    "reported:/fail": N_("el trabajo falló"),
    "heartbeat:/start:": N_("el trabajo empezó y no terminó a tiempo"),
}


class Share(NamedTuple):
    """How many of a target's latest checks have failed."""

    failed: int
    checks: int


class CauseJson(TypedDict):
    """A cause as the HTTP API and the alerts show it."""

    code: Annotated[str, Keywords(enum=[code.value for code in Code])]
    detail: str
    text: str
    failed_checks: NotRequired[Count]
    recent_checks: NotRequired[Count]


@dataclass(frozen=True, slots=True)
class Cause:
    """A code and its detail. The detail is masked, escaped and truncated here."""

    code: Code
    detail: str = ""
    share: Share | None = None  # if the target is down because it fails now and then
    packed: str = field(init=False, repr=False, compare=False)  # `code[/failed/checks][:detail]`, as sent and stored

    def __post_init__(self) -> None:
        detail = str(clean(self.detail, MAX_DETAIL + 1))
        if len(detail) > MAX_DETAIL:
            detail = f"{detail[: MAX_DETAIL - 1]}…"
        object.__setattr__(self, "detail", detail)
        head = "/".join(map(str, [self.code.value, *(self.share or ())]))
        object.__setattr__(self, "packed", f"{head}:{detail}" if detail else head)

    def describe(self) -> str:
        """Return the cause in the current language, such as `unexpected status code (HTTP 500)`."""
        text = _(JOB_TEXTS.get(self.variant, self.code.text))
        detail = self.detail
        network_code, _space, rest = detail.partition(" ")
        if self.code is Code.BROKER and network_code in list(Code):  # as in `refused maxclients`
            detail = _(Code(network_code).text) + (rest and f": {rest}")
        text = f"{text} ({detail})" if detail else text
        if self.share is None:
            return text
        return _("{cause}; fallaron {failed} de las últimas {checks} consultas", cause=text, **self.share._asdict())

    @property
    def variant(self) -> str:
        """The code and the first word of the detail, which select one of JOB_TEXTS."""
        return self.packed.partition(" ")[0]

    def as_json(self) -> CauseJson:
        """Return the cause as the HTTP API shows it."""
        cause: CauseJson = {"code": self.code.value, "detail": self.detail, "text": self.describe()}
        return (
            {**cause, "failed_checks": self.share.failed, "recent_checks": self.share.checks} if self.share else cause
        )


SIMULATED = Cause(Code.SIMULATED)
UNRECORDED = Cause(Code.UNRECORDED)


def is_warning(cause: Cause | None) -> bool:
    """Return whether a target that is down for this cause still works, as a site whose certificate expires soon."""
    return cause is not None and cause.code in WARNINGS


def unpack(packed: str) -> Cause:
    """Decode `Cause.packed`. Raises ValueError for an unknown code or an overlong detail."""
    if len(packed) > 2 * MAX_DETAIL:  # checked first, so that the cache holds only short texts
        raise ValueError("the cause is too long")
    return _unpack(packed)


@lru_cache(maxsize=1_024)
def _unpack(packed: str) -> Cause:
    head, _mark, detail = packed.partition(":")
    code, _mark, share = head.partition("/")
    failed, _mark, checks = share.partition("/")
    return Cause(Code(code), detail, Share(int(failed), int(checks)) if share else None)
