"""The points at which a fault is injected, and the effects as a report names them."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import EVERY_TIME, Fault
from celery_proof.proof.model.steps import CrashStep
from comun.i18n.language import N_
from experimento.causes.trials import Trial


class Deviation(StrEnum):
    """How an effect of a crashed request differs from the request without a crash."""

    MISSING = "missing"
    REPEATED = "repeated"
    UNEXPECTED = "unexpected"  # only the crashed request has it, so the row is undecided
    ALTERED = "altered"  # its content differs where the requests without a crash agree, so the row is undecided
    UNSEEN = "unseen"  # the agent cannot tell what it did, so the row is undecided

    @property
    def is_harm(self) -> bool:
        return self in (Deviation.MISSING, Deviation.REPEATED)


class Doubt(StrEnum):
    """Why an effect is undecided. The first five are the agent's `Obstacle`."""

    DATABASE = "database"
    REFUSED = "refused"
    SIZE = "size"
    OTHER_WRITERS = "other_writers"
    STATEMENT = "statement"
    ISOLATION = "isolation"  # a read could have aborted a SERIALIZABLE transaction
    VALUE = "value"  # a value cannot be read, or may be a time or a generated key
    OVERWRITTEN = "overwritten"  # a later write replaced the repeat's value, and may have used it
    SHARED = "shared"  # a task worked for several requests, and nothing shows which part was this one's
    SAME_PATCH = "same_patch"  # an identical PATCH may set a value again, or add something again
    OVERLAP = "overlap"  # only two runs at once have it, and it may just record that one was turned away
    KEPT_KEY = "kept_key"  # a key in Redis that should have expired may have turned a run away
    LEASE = "lease"  # a time in a row may have turned away a run that the proof did not let wait
    REDONE = "redone"  # a sweeper ran a failed task again, which may store other values on purpose
    SPLIT_TOTAL = "split_total"  # two runs added unusual amounts, whose digests cannot be added up
    FALLBACK = "fallback"  # a task went on without the answer to a read, and may have used a default value
    ATTEMPT_LOG = "attempt_log"  # a failed attempt and its retry each appended to a file, perhaps on purpose
    SECOND_CALL = "second_call"  # the failed call took effect, and a handler's call may do the same work
    UNTRIED_CLAIM = "untried_claim"  # a claim stayed, and the rerun failed before it got there


DOUBTS = {
    Doubt.DATABASE: N_("sus filas no se pueden leer con esta base de datos o conexión"),
    Doubt.REFUSED: N_("la base de datos rechazó la lectura de sus filas; pruebe con GRANT SELECT"),
    Doubt.SIZE: N_("demasiadas filas para leerlas"),
    Doubt.OTHER_WRITERS: N_("el cambio puede venir de otra conexión"),
    Doubt.STATEMENT: N_("las filas no muestran todo lo que hizo"),
    Doubt.ISOLATION: N_("sus filas solo se pueden leer con un aislamiento menor que SERIALIZABLE"),
    Doubt.VALUE: N_("cambió un valor que puede ser una hora o una clave generada"),
    Doubt.SHARED: N_("no se sabe para qué petición se hizo"),
    Doubt.OVERWRITTEN: N_("una escritura posterior pudo usar el valor de la repetición"),
    Doubt.SAME_PATCH: N_("se envió otra vez el mismo PATCH, y solo el servicio sabe si eso cambia algo"),
    Doubt.OVERLAP: N_("solo ocurre con dos ejecuciones a la vez"),
    Doubt.KEPT_KEY: N_("depende de que caduque una clave de Redis"),
    Doubt.LEASE: N_("una fila tiene una reserva que pudo caducar durante la espera omitida"),
    Doubt.REDONE: N_("otra ejecución rehízo el trabajo con otros valores"),
    Doubt.SPLIT_TOTAL: N_("cada ejecución sumó otra cantidad que la normal, y no se sabe si juntas dan el total"),
    Doubt.FALLBACK: N_("la tarea siguió sin su respuesta, quizá con un valor de respaldo"),
    Doubt.ATTEMPT_LOG: N_("el intento fallido también lo escribió, así que puede ser un registro de intentos"),
    Doubt.SECOND_CALL: N_("puede repetir el trabajo de la llamada fallida, que sí surtió efecto"),
    Doubt.UNTRIED_CLAIM: N_("quedó una marca o un bloqueo, y la segunda ejecución falló antes de llegar allí"),
}


@dataclass(frozen=True, slots=True)
class EffectDifference:
    """One effect that a crash changed, or may have changed."""

    deviation: Deviation
    task: str  # the name of the task that has the effect, or of the web server's `[[process]]`
    kind: EffectKind
    target: str
    where: str  # the application's `file:line`
    count: int = 0  # how often it happened
    expected: int = 0  # how often it happens without a crash
    caller: str = ""  # the calling line, if `where` is in a helper that has several callers
    changed: tuple[str, ...] = ()  # where a repeated statement left other data: `orders.points`, or `audit` for rows
    doubt: Doubt | None = None  # why its rows are undecided
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`
    frames: tuple[str, ...] = field(default=(), compare=False)  # the lines that lead from there to `where`
    is_wiped: bool = False  # it is missing because the view overwrote it
    second_target: str = field(default="", compare=False)  # of a repeated call that went to another address
    is_payment: bool | None = field(default=None, compare=False)  # None if unknown, as in an earlier release's row

    @property
    def is_partial_total(self) -> bool:
        """Whether a write took place, but its total lacks some amounts."""
        return self.deviation is Deviation.MISSING and bool(self.changed) and not self.is_wiped

    @property
    def is_uncountable(self) -> bool:
        """Whether a mail or an HTTP call had different content, which a witness cannot check by counting."""
        return self.deviation is Deviation.ALTERED and self.kind in (EffectKind.MAIL, EffectKind.HTTP)


@dataclass(frozen=True, slots=True)
class NextEffect:
    """The effect before which a crash is made."""

    kind: EffectKind
    target: str
    where: str
    site: str  # `Effect.site`, which identifies the effect across requests
    occurrence: int = 1  # its position among that site's operations in one run, from 1
    number: int = 0  # its position among the run's operations that changed something, from 1
    follows_early_publication: bool = False  # it is the commit of a transaction that has published a task
    caller: str = ""  # the calling line, if `where` is in a helper that has several callers
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`
    follows_lock: bool = False  # the run holds a key in Redis that may turn a second run away
    is_read: bool = False
    extra_faults: tuple[Fault, ...] = ()  # as in `Effect`
    connection: tuple[str, int] | None = None  # the site and the occurrence of the call that connects for this mail
    is_first_of_batch: bool = False  # the first of several turns, in a run that claims or marks their rows
    frames: tuple[str, ...] = field(default=(), compare=False)  # as in `EffectDifference`

    @property
    def is_in_loop(self) -> bool:
        return self.occurrence > 1 or self.is_first_of_batch


@dataclass(frozen=True, slots=True)
class RequestEffect:
    """An effect of the request without a crash. An effect that a loop repeats is listed once."""

    task: str  # the task's name, or the name of the web server's `[[process]]`
    kind: EffectKind
    target: str
    where: str
    site: str  # `Effect.site`, which identifies the effect across requests
    caller: str = ""  # the calling line, if `where` is in a helper that has several callers
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`
    is_removal: bool = False
    frames: tuple[str, ...] = field(default=(), compare=False)  # as in `EffectDifference`


class Rival(StrEnum):
    """What starts the second run of an overlap."""

    TICK = "tick"  # the next tick of a periodic task
    REQUEST = "request"  # another request, since every request gives the task the same arguments
    REDELIVERY = "redelivery"  # a second copy of its message, with the same id
    COPY = "copy"  # the same request, which publishes the task twice with equal arguments
    OWN_TASK = "own_task"  # a view is held, and the task that it has published runs


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """One crash to make, one error to inject, or one overlap."""

    task: str  # the task's name; in a crash of the web server, the name of that `[[process]]`
    step: CrashStep
    trial: Trial  # the kind of fault
    attempt: int = 1  # above 1, a retry
    process: str = ""  # the name of the `[[process]]` table that runs it; empty if the file has none
    call: int = 1  # which task to crash, if the request publishes several independent ones with this name
    effect: NextEffect | None = None  # the effect to crash before, or to fail; set only at the step EFFECT
    fault: Fault | None = None  # how that effect fails; None for a crash
    is_permanent: bool = False  # it fails on every attempt
    rival: Rival | None = None  # set only in an overlap
    interval: float = 0.0  # the seconds between two ticks, if the rival is one
    rival_task: str = ""  # the name of the task that runs while a view is held

    @property
    def may_stay_undecided(self) -> bool:
        """Whether this is an overlap that changes no exit code if it has no result.

        A sound request may rule it out, as a view does that waits for its task.
        """
        return self.rival in (Rival.COPY, Rival.OWN_TASK)

    @property
    def fault_code(self) -> str:
        """Its error as an `[[accept]]` table names it; empty for a crash."""
        code = self.fault.value if self.fault else ""
        return code + EVERY_TIME if self.is_permanent else code

    @property
    def lets_effect_happen(self) -> bool:
        """Whether the call that is made to fail still changes something."""
        if not (self.fault and self.effect):
            return False
        return self.fault.loses_answer and self.effect.kind.is_seen and not self.effect.is_read

    @property
    def refused_connection(self) -> tuple[str, int] | None:
        """The call that fails in the place of its mail, because the server is down."""
        return self.effect.connection if self.effect and self.fault is Fault.REFUSED else None

    def loses_accepted_work(self, *, lacks_effects: bool) -> bool:
        """Return whether this is an error of a task's mail, call or child process, and some work is undone after it.

        A child's work is unseen, so it is undone although no effect is missing.
        """
        if not (self.fault and self.effect) or self.trial.hits_web:
            return False
        is_message = self.effect.kind in (EffectKind.MAIL, EffectKind.HTTP)
        return (is_message and lacks_effects) or self.effect.kind is EffectKind.PROCESS


BASELINE = CrashPoint("", CrashStep.NONE, Trial.BASELINE)


def name_effect(kind: str, target: str) -> str:
    """Return an effect as the experiment file lists it. A mail server's address differs between environments."""
    return str(kind) if kind == EffectKind.MAIL else f"{kind} {target}".strip()


def name_host(target: str) -> str:
    """Return `bank.test` for `POST bank.test/charges`."""
    _method, _blank, address = target.partition(" ")
    return address.partition("/")[0]


def list_lines(effect: EffectDifference | NextEffect | RequestEffect) -> list[str]:
    """Return the source lines of an effect from the outside in: the task's own line, and then its helpers'."""
    first_line = effect.own_line or effect.caller
    lines = (first_line, *effect.frames, effect.caller, effect.where)
    return [line for line in dict.fromkeys(lines) if line]


def has_missing(differences: Iterable[EffectDifference]) -> bool:
    """Return whether some effect is missing."""
    return any(difference.deviation is Deviation.MISSING for difference in differences)
