"""Read what the name of a column, a key or a field says about its number, in English or Spanish."""

from __future__ import annotations

import re
import unicodedata
from enum import Enum, auto
from functools import lru_cache

_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")  # in `last_seen`, `lastSeen` or `LAST SEEN`

# The patterns below search a name's words, in lower case and joined by spaces.
_HEADED_BY_TIME = re.compile(
    r"""
    \b (?: at | ts | time | timestamp | date | epoch ) (?: \ (?: ms | us | ns | utc ) )? $
    | ^ (?: fecha | hora ) \b
    """,
    re.VERBOSE,
)
_TIME = re.compile(
    r"""
    \b (?:
        ts | [acm]?time | (?:time)?stamps? | (?:date|unix)time | dates? | epoch | unix | utc | clock | now | when
        | since | until | deadlines? | eta | ttl | iat | nbf | exp$ | expir[a-z]+ | heartbeats? | seen
        | (?: created | updated | modified | deleted | started | finished | touched | synced | scheduled ) (?:at)?
        | [a-z]+ed\ on | valid\ (?: from | to ) | (?: not | run | retry )\ (?: before | after )
        | (?: last | next )\ ?(?: run | login | sync | update | access | activ[a-z]+ | attempt | retry | ping | seen )
        | fechas? | hora | tiempo | momento | instante | ahora | cuando | desde | hasta | latido | visto
        | vence | vencimiento | caduca | caducidad | (?: cre | actualiz | modific ) (?: ad[oa] | acion )
        | [a-z]+[ai]d[oa]\ e[nl] | (?: ultim | proxim )[oa]\ (?: acceso | conexion | ejecucion | intento | vez )
    ) \b
    """,
    re.VERBOSE,
)
_AMOUNT = re.compile(
    r"""
    \b (?:
        balance | amount | total | sum | count | counter | price | points | cents | credits | quantity | bytes | size
        | saldo | importe | monto | suma | contador | precio | puntos | centavos | creditos | cantidad
    ) \b
    """,
    re.VERBOSE,
)
_IDENTIFIER = re.compile(r"\b(?:id|by|number|por|numero)$")
_PROCESS = re.compile(r"\b(?:pid|process|proceso|worker|lock|locked|bloqueo)\b")


class Meaning(Enum):
    """What a name says that its number is."""

    TIME = auto()  # `updated_at`, `lastSeen`
    AMOUNT = auto()  # `balance`
    PROCESS = auto()  # `worker_pid`
    MIXED = auto()  # its words disagree: `updated_balance`
    NONE = auto()  # `value`


@lru_cache(maxsize=1_024)
def read_meaning(name: str) -> Meaning:
    """Return what a name says. Only whole words count, so `format` does not end in `at`."""
    unaccented = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    words = " ".join(_WORD.findall(unaccented)).lower()
    if _HEADED_BY_TIME.search(words):
        return Meaning.TIME
    if _TIME.search(words):
        return Meaning.MIXED if _AMOUNT.search(words) or _IDENTIFIER.search(words) else Meaning.TIME
    if _AMOUNT.fullmatch(words.rpartition(" ")[2]):
        return Meaning.AMOUNT
    return Meaning.PROCESS if _PROCESS.search(words) else Meaning.NONE
