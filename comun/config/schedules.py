"""Cron schedules with a time zone, and maintenance windows. Times are epoch seconds."""

import re
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from itertools import islice, pairwise
from math import inf
from typing import NamedTuple

from cronsim import CronSim, CronSimError

from comun.i18n.language import N_, _
from comun.inputs.doubts import Doubt
from comun.text import clean

_MACROS = {
    "@hourly": "0 * * * *",
    **dict.fromkeys(("@daily", "@midnight"), "0 0 * * *"),
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    **dict.fromkeys(("@yearly", "@annually"), "0 0 1 1 *"),
}
_SAMPLE_START = datetime(2024, 1, 1, tzinfo=UTC)  # fixed, so that all processes compute the same period
_CACHE_SIZE = 16_384  # more than the targets of a file, all of which are read again after each edit


class _Field(NamedTuple):
    """A field of a cron expression."""

    label: str
    values: range
    names: tuple[str, ...] = ()  # of each value, in English and in Spanish; three letters or more stand for a name


_MONTHS = (
    *("JANUARY ENERO", "FEBRUARY FEBRERO", "MARCH MARZO", "APRIL ABRIL", "MAY MAYO", "JUNE JUNIO", "JULY JULIO"),
    *("AUGUST AGOSTO", "SEPTEMBER SEPTIEMBRE", "OCTOBER OCTUBRE", "NOVEMBER NOVIEMBRE", "DECEMBER DICIEMBRE"),
)
_WEEKDAYS = (
    *("SUNDAY DOMINGO", "MONDAY LUNES", "TUESDAY MARTES", "WEDNESDAY MIERCOLES", "THURSDAY JUEVES"),
    *("FRIDAY VIERNES", "SATURDAY SABADO"),
)
_DAY = _Field(N_("día del mes (1-31)"), range(1, 32))
_WEEKDAY = _Field(N_("día de la semana (0-7, SUN-SAT)"), range(7), _WEEKDAYS)
_FIELDS = (
    _Field(N_("segundo (0-59)"), range(60)),  # only in an expression of six fields
    _Field(N_("minuto (0-59)"), range(60)),
    _Field(N_("hora (0-23)"), range(24)),
    _DAY,
    _Field(N_("mes (1-12, JAN-DEC)"), range(1, 13), _MONTHS),
    _WEEKDAY,
)


@dataclass(frozen=True, slots=True)
class Cron:
    """A cron expression. When the clocks change, it follows Debian's cron: a daily job runs once on that day too."""

    expression: str
    zone: tzinfo = UTC

    def __str__(self) -> str:
        return f"{self.expression} ({self.zone})"

    def find_next(self, after: float) -> float:
        """Return the first scheduled time later than `after`; infinity if there is none."""
        times = (time.timestamp() for time in CronSim(self.expression, datetime.fromtimestamp(after, self.zone)))
        return next((time for time in times if time > after), inf)  # within a repeated hour, the first may be earlier

    def find_previous(self, before: float) -> float:
        """Return the last scheduled time earlier than `before`."""
        times = CronSim(self.expression, datetime.fromtimestamp(before, self.zone), reverse=True)
        return next((time.timestamp() for time in times if time.timestamp() < before), -inf)

    def measure_period(self) -> float:
        """Return the shortest time between the first few runs of a year."""
        return _measure_period(self.expression)


@lru_cache(maxsize=_CACHE_SIZE)
def _measure_period(expression: str) -> float:
    times = islice(CronSim(expression, _SAMPLE_START), 8)  # raises CronSimError
    # Jobs that run once on the same days share one measurement. The sample of a midnight job starts a run later.
    words = expression.split()
    time_of_day = "".join(words[:-3])
    shared = " ".join(["1", "0", *words[-3:]])
    if time_of_day.isdecimal() and int(time_of_day) and expression != shared:
        return _measure_period(shared)
    return min((later - earlier).total_seconds() for earlier, later in pairwise(times))


@dataclass(frozen=True, slots=True)
class Window:
    """A maintenance window, once or at each time of a schedule."""

    start: float | Cron
    duration: float  # seconds
    keys: frozenset[str] = frozenset()  # of its targets; empty for all named targets

    def list_occurrences(self, first: float, last: float) -> Iterator[tuple[float, float]]:
        """Yield the start and end of each occurrence that overlaps the period from `first` to `last`."""
        if not isinstance(self.start, Cron):
            if self.start <= last and first < self.start + self.duration:
                yield self.start, self.start + self.duration
            return
        start = first - self.duration
        while (start := self.start.find_next(start)) <= last:
            yield start, start + self.duration


def parse_cron(value: object) -> str:
    """Return a valid cron expression in the spelling that cronsim reads. Raises ValueError.

    It spells out a macro such as `@daily`, a name such as `Monday` or `lunes`, and a range that wraps, as `SAT-SUN`.
    """
    text = " ".join(value.split()) if isinstance(value, str) else ""
    text = re.sub(" ?[-\u2010-\u2014\u2212] ?", "-", re.sub(" ?, ?", ",", _MACROS.get(text.lower(), text)))
    words = text.split()
    if len(words) in (5, 6):
        fields = _FIELDS[-len(words) :]
        expression = " ".join(_respell_field(word, field) for word, field in zip(words, fields, strict=True))
        if _is_valid(expression) and not _may_count_from_sunday(words):
            return expression.removeprefix("0 ") if len(words) == 6 and "?" in words else expression
    raise ValueError(_('una expresión de cron, como "30 3 * * MON-FRI" o "@daily"') + _explain_error(words))


def find_cron_doubt(expression: str, *, is_window: bool = False) -> Doubt | None:
    """Recognise a valid expression that has one star too many, or a step that its field cannot take.

    A maintenance window that may be hourly by mistake is refused, because it would silence alerts all day.
    """
    words = expression.split()
    if len(words) == 6 and (doubt := _find_extra_star(words, is_window=is_window)):
        return doubt
    for word, field in zip(reversed(words), reversed(_FIELDS), strict=False):
        if any(int(step) > len(field.values) for step in re.findall(r"/([0-9]+)", word)):
            label = _(field.label)
            return Doubt(_("«{word}» no da ese periodo: un paso no pasa de su campo, {field}", word=word, field=label))
    return None


def _find_extra_star(words: list[str], *, is_window: bool) -> Doubt | None:
    """Recognise six fields, the first of which is seconds, that are also five fields and a stray `*`."""
    star = max((index for index, word in enumerate(words) if word == "*"), default=0)
    if star < 2 or not _is_valid(five := " ".join(words[:star] + words[star + 1 :])):
        return None
    reason = _('tiene seis campos, así que empieza por los segundos; si sobra un *, escriba "{five}"', five=five)
    if words[2] != "*":
        return Doubt(reason)
    reason += _('; si no, "{six}"', six=" ".join([*words[:2], "0-23", *words[3:]]))
    if words[1] == "*" or "/" in words[1]:  # a period in minutes, and no time of day
        return Doubt(reason)
    reason += _(". Tal como está, se ejecuta cada hora, no una vez al día")
    # A schedule with seconds starts with 0 or a step. `30 3 * …` is a time of day, not 3 min 30 s past each hour.
    return Doubt(reason, refuses=is_window or bool(re.fullmatch(r"[0-9,]*[1-9][0-9,]*", words[0])))


@lru_cache(maxsize=_CACHE_SIZE)
def _respell_field(word: str, field: _Field) -> str:
    def abbreviate(match: re.Match[str]) -> str:
        typed = re.sub("[\u0300-\u036f]", "", unicodedata.normalize("NFD", match[0].upper()))
        known = (names for names in field.names if any(name.startswith(typed) for name in names.split()))
        return next((names[:3] for names in known), match[0])

    if word == "?" and field in (_DAY, _WEEKDAY):
        return "*"
    return ",".join(_unwrap_range(term, field) for term in re.sub(r"[^\W\d]{3,}", abbreviate, word).split(","))


def _unwrap_range(term: str, field: _Field) -> str:
    """Return the list of values for a range that passes the end of its field, such as `FRI-MON` or `22-2`."""
    match = re.fullmatch(r"([0-9]{1,2}|[A-Z]{3})-([0-9]{1,2}|[A-Z]{3})(?:/([1-9][0-9]?))?", term)
    if not match:
        return term
    names = [names[:3] for names in field.names]
    positions = {str(value): index for index, value in enumerate(field.values)}
    positions |= {name: index for index, name in enumerate(names)} | ({"7": 7} if field is _WEEKDAY else {})
    first, last = (positions.get(end.removeprefix("0") or "0") for end in match.group(1, 2))
    if first is None or last is None or first <= last:
        return term
    values = names or list(map(str, field.values))
    return ",".join((values[first:] + values[: last + 1])[:: int(match[3] or 1)])


def _is_valid(expression: str) -> bool:
    try:
        Cron(expression).measure_period()  # raises ValueError for a date that never comes
    except CronSimError, ValueError, TypeError, AssertionError:
        return False
    return True


def _may_count_from_sunday(words: list[str]) -> bool:
    """Return whether a weekday's number may be Quartz's, where 1 is Sunday. Spring has the same syntax."""
    return len(words) == 6 and words[3] == "?" and bool(re.search(r"(?<![#/])[0-9]", words[5]))


def _explain_error(words: list[str]) -> str:
    """Return the cause for which these words are no cron expression, as the end of a sentence."""
    first = words[0].lower() if words else ""
    if first.startswith(("tz=", "cron_tz=")):
        return _("; la zona horaria va en timezone")
    if first in ("@every", "@reboot"):
        return _("; un periodo sin horario va en heartbeat")
    if _may_count_from_sunday(words):
        return _("; escriba el día de la semana con su nombre: 1 es lunes en cron y domingo en Quartz")
    if len(words) != 5:
        return _(
            "; sus campos son minuto, hora, día, mes y día de la semana, sin año ni orden, y tiene {count}",
            count=len(words),
        )
    for word, field in zip(words, _FIELDS[1:], strict=True):
        if not _is_valid(" ".join(_respell_field(word, field) if other is field else "*" for other in _FIELDS)):
            return _("; «{word}» no vale como {field}", word=clean(word, 40), field=_(field.label))
    return _("; esa fecha no llega nunca")
