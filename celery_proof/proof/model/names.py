"""All that the proof guesses from the application's names, in English and in Spanish."""

import re
from enum import Enum


class Guess(Enum):
    """What a name may stand for. Each value is a pattern that ignores case and blanks."""

    PAYMENT = r"charge|pay(?!load)|(?<![a-z])card|billing|refund|transfer|debit|withdraw|pago|cobro|reembols"
    AMOUNT = r"""
        (?:score|points|balance|amount|credits?|fees?|price|cost|cents) [:*]*$  # `attempt_score`, not `score_attempts`
        | (?<!intentos_) (?:puntos|puntuacion|saldo|importe|monto|precio)       # `puntos_intento`, not `intentos_saldo`
    """

    # The addresses that a handler calls.
    REVERSAL = r"refund|reembols|cancel|revers|rollback|(?<![a-z])(?:void|undo|anul)"
    LOG_ADDRESS = r"""
        alert | alarm | incident | pagerduty | opsgenie | slack | bitacora
        | (?<![a-z]) (?:logs?|logging|audit|metrics?|errors?|errores|fail(?:ed|ures?)?|fallos?) (?![-_]?over|[a-z])
    """

    # The columns of a job that is under way.
    CLAIM = r"lock|claim|lease|owner|busy|running|processing|[ie]n_?progres|bloque|(?:state|status|estado)$"
    STEP = r"step|stage|phase|current|message|percent|paso|etapa|fase|mensaje|porcentaje|avance"

    # Bookkeeping.
    PROGRESS = r"(?<![ie]n[-_:.]) (?<![ie]n) progres"  # `in_progress` and `inprogress` name a lock
    LOG_TABLE = r"(?:^|[_.]) (?:logs?|log_?entr(?:y|ies)|bitacora)$"
    RUN_RECORD = r"""
        audit | bitacora | heart_?beat | latido | alive | liveness | healthy | last_?(?:run|tick)
        | (?:task|job|cron) _? (?:runs?|history)            # not `price_history`
        | (?<![a-z]) (?:logs?|logentry|metrics?) (?![a-z])  # not `catalog` or `login`
    """
    LOCK_FILE = r"\.lo?ck$"
    SERIAL_NUMBER = r"^_?(?:last|next|ultim[oa]|siguiente)_(?:\w+_)?(?:id|number|numero)$ | serial | se[qc]uenc"
    DISPOSABLE_KEY = r"""
        (?<![a-z]) (?:rate[-_:]?limit|limiter|throttl|limitador|limite\w*(?:tasa|peticion)|(?:rl|cache)(?![a-z]))
    """

    # Attempts.
    ATTEMPT = r"retry|retries|(?<![a-z])tries(?![a-z])|attempt|intento(?!u)"
    # Any list grows by one, so its entries must be the attempts themselves: `retry_log`, but not `retry_charges`.
    ATTEMPT_LOG = r"""
        (?:attempts?|retry|tries) [-_]? (?:logs?|history|events?|records?|audit|entry|entries)? (?![-_]?[a-z])
        | intento  # Spanish puts the noun first, after a prefix such as that of a Django app
    """
    ATTEMPT_DETAIL = r"last|ultim|error|reason|motivo|token|_(?:id|uuid|status|state|log)$"
    COUNT = r"^(?:n|num|number|count|counter|times|numero|contador|veces)$"
    COUNTDOWN = r"left|remaining|restantes"

    # Other columns, tables and errors.
    FAILURE = r"fail|error|fall[aio]"
    BACKLOG = r"""
        dead(?!line) | dlq | outbox | spool | backlog | pending | defer | later | review(?!ed) | alert | incident
        | resend | redeliver | undeliver | unsent | bounce | pendiente | revisar | reenvi | rebot
    """
    RETRY_TIME = r"schedul|retry_(?:at|on|time)|_after$|^next_|^due|programad|^proxim"
    LAST_WRITE = r"updat|modif|chang|touch|seen|last|actualiz|ultim"  # such as `updated_at`
    REFERENCE = r"_(?:id|uuid|pk)$|^id_"
    OUTBOX = r"outbox"
    TIMEOUT_ERROR = r"is\ locked|timeout|timed\ out|TimeLimit"

    def __init__(self, pattern: str) -> None:
        self._pattern = re.compile(pattern, re.IGNORECASE | re.VERBOSE)

    def fits(self, name: str) -> bool:
        return bool(self._pattern.search(name))
