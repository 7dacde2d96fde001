"""The table of severities. A harm is high if both what it takes and what it leaves are high.

The order of each column is also the order of the findings.
"""

from enum import StrEnum
from typing import NamedTuple, Self

from comun.i18n.language import N_


class Severity(StrEnum):
    """How urgent a finding is, the worst first."""

    HIGH = "high"
    LOW = "low"


class _Column(StrEnum):
    """A column of the table. Each entry has a stored code, a severity, and its half of the report's sentence."""

    severity: Severity
    phrase: str

    def __new__(cls, code: str, severity: Severity = Severity.HIGH, phrase: str = "") -> Self:
        member = str.__new__(cls, code)
        member._value_ = code
        member.severity = severity
        member.phrase = phrase
        return member

    @property
    def position(self) -> int:
        return list(type(self)).index(self)


class Occasion(_Column):
    """What a harm takes, the commonest first."""

    NO_FAULT = "no_fault", Severity.HIGH, N_("no hace falta ningún fallo")
    OUTSIDE_CALL = "outside_call", Severity.HIGH, N_("basta con que falle o tarde una llamada o un proceso hijo")
    TIME_LIMIT = "time_limit", Severity.HIGH, N_("basta con que venza un límite de tiempo")
    SHORT_INTERVAL = "short_interval", Severity.HIGH, N_("basta con que el trabajo dure más que un intervalo corto")
    QUEUED_TICKS = "queued_ticks", Severity.HIGH, N_("basta con que la cola se retrase más que un intervalo corto")
    TWO_COPIES = "two_copies", Severity.HIGH, N_("basta una petición, que publica la tarea dos veces")
    QUICK_TASK = "quick_task", Severity.HIGH, N_("basta con que la tarea se adelante a la vista")
    TWO_REQUESTS = "two_requests", Severity.HIGH, N_("bastan dos peticiones seguidas")
    LATE_ACK = "late_ack", Severity.HIGH, N_("los ajustes dejan que el broker la entregue otra vez sin ningún fallo")
    DEPLOY = "deploy", Severity.HIGH, N_("basta un despliegue")
    UNDER_CLAIM = "under_claim", Severity.HIGH, N_("basta cualquier excepción en ese punto de la tarea")
    BATCH_CRASH = "batch_crash", Severity.HIGH, N_("basta una caída a mitad de un lote, que crece con los datos")
    LONG_CRASH = "long_crash", Severity.HIGH, N_("basta una caída en cualquier punto de un tramo largo")
    OUTAGE = "outage", Severity.HIGH, N_("basta con que no esté disponible una base de datos, el broker o el disco")
    UNTIMED_CRASH = "untimed_crash", Severity.HIGH, N_("basta una caída en una tarea sin medir, que puede ser larga")
    UNKNOWN = "unknown", Severity.HIGH, N_("nada indica que sea raro")
    MIDWAY = "midway", Severity.LOW, N_("una base de datos, el broker o el disco debe fallar entre dos operaciones")
    OWN_ANSWER = "own_answer", Severity.LOW, N_("debe perderse una respuesta de la propia base de datos o del broker")
    BRIEF_CRASH = "brief_crash", Severity.LOW, N_("la caída debe llegar en una fracción de segundo concreta")
    BROKER_CRASH = "broker_crash", Severity.LOW, N_("el broker debe morir mientras el mensaje espera en su cola")
    LONG_INTERVAL = "long_interval", Severity.LOW, N_("el intervalo es mucho más largo que el trabajo")
    REDELIVERY = "redelivery", Severity.LOW, N_("la tarea se publica una sola vez")
    SLOW_RUNS = "slow_runs", Severity.LOW, N_("varias tareas seguidas deben tardar mucho más de lo medido")


class Damage(_Column):
    """What a harm leaves, the worst first."""

    PAYMENT = "payment", Severity.HIGH, N_("un pago se repite o queda sin registrar")
    EARLY_PUBLICATION = "early_publication", Severity.HIGH, N_("una tarea puede recibir datos que no existen")
    REPEAT = "repeat", Severity.HIGH, N_("un efecto se repite")
    LOSS = "loss", Severity.HIGH, N_("el trabajo se pierde o se atasca sin que el cliente lo sepa")
    UNKNOWN = "unknown", Severity.HIGH, N_("el trabajo puede perderse o repetirse")
    RESULT = "result", Severity.HIGH, N_("un cliente que espere el resultado de la tarea no lo recibe")
    MAIL_IN_DOUBT = "mail_in_doubt", Severity.LOW, N_("un correo se repite, y evitarlo arriesga perderlo")
    SEEN = "seen", Severity.LOW, N_("el cliente ve el fallo")
    RECORDED = "recorded", Severity.LOW, N_("los datos registran el fallo")
    HANDLED = "handled", Severity.LOW, N_("un manejador del trabajador registra el fallo")
    REPLACED = "replaced", Severity.LOW, N_("una escritura posterior sustituye a la que falta")
    BOOKKEEPING = "bookkeeping", Severity.LOW, N_("solo afecta a registros auxiliares")
    TAKEN_OVER = "taken_over", Severity.LOW, N_("otra tarea retoma el trabajo o registra su fallo")
    DELAY = "delay", Severity.LOW, N_("el trabajo solo se retrasa")
    NONE = "none", Severity.LOW, N_("no se pierde ni se repite trabajo")

    @property
    def is_always_high(self) -> bool:
        return self in (Damage.PAYMENT, Damage.EARLY_PUBLICATION)


class Rating(NamedTuple):
    """A severity with its reasons. What is not known counts as high."""

    occasion: Occasion = Occasion.UNKNOWN
    damage: Damage = Damage.UNKNOWN

    @property
    def severity(self) -> Severity:
        are_both_high = self.occasion.severity is Severity.HIGH and self.damage.severity is Severity.HIGH
        return Severity.HIGH if are_both_high or self.damage.is_always_high else Severity.LOW


UNRATED = Rating()
