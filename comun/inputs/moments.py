"""Parse a date with its time, and a time zone, as people type them."""

import re
import unicodedata
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from difflib import get_close_matches
from functools import cache
from typing import NamedTuple

from comun.i18n.language import _
from comun.inputs.doubts import Doubt

_DASHES = str.maketrans(dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212", "-"))
_DATE = r"(?P<year>\d{4})(?P<mark>[-/.])(?P<month>\d\d?)(?P=mark)(?P<day>\d\d?)|(?P<iso>\d{8}|\d{4}-?w\d\d(?:-?\d)?)"
_TIME = (
    r"(?P<hour>\d\d?)(?:[:.,h]?(?P<minute>\d\d)(?:[:.]?(?P<second>\d\d)(?P<fraction>[.,]\d+)?)?)?"
    r"(?: ?h| ?(?P<half>[ap])\.? ?m\.?)?"
)
_OFFSET = r"(?:utc|gmt)? ?(?P<sign>[-+])(?P<hours>\d\d?)(?::?(?P<minutes>\d\d)(?::?00)?)?|z|utc|gmt"
_MOMENT = re.compile(
    rf"(?:{_DATE})(?:(?P<separator>,? (?:at |a las? |- )?|[^\d+])(?P<time>{_TIME})(?P<zone> ?(?:{_OFFSET}))?)?",
    re.ASCII,
)
_RANGE = re.compile(rf"(?:{_DATE})\D{{1,7}}{_TIME} ?(?:-|/|\.\.|to|a|hasta) ?\d.*", re.ASCII)
_WITHOUT_DATE = re.compile(rf"(?!\d{{5}}){_TIME}(?: ?(?:-|to|a|hasta) ?\d\d?(?:[:.h]?\d\d){{0,2}}[ apmh.]*)?", re.ASCII)
_YEAR_LAST = re.compile(r"\d\d?[-/.]\d\d?[-/.]\d\d")
_ZONE_NAME = re.compile(r".*\d [a-z][a-z_/]{2,}")
_EARLY_FRACTION = re.compile(r"(?<=\d[ Tt])(?P<hour>\d\d)(?::?(?P<minute>\d\d))?(?=[.,]\d)")
_YEARS = range(2000, 2100)
# The offsets that some place uses, in minutes.
_REAL_OFFSETS = {*range(-720, 841, 60), -570, -210, -150, 210, 270, 330, 345, 390, 525, 570, 630, 765, 825}
_WITHOUT_SUMMER_TIME = {"EST": "America/New_York", "MST": "America/Denver"}


class Moment(NamedTuple):
    """A typed date and time. `time` is naive unless the text has an offset."""

    time: datetime
    has_hour: bool = True
    doubt: Doubt | None = None
    range_length: float | None = None  # seconds, if the text also reads as a range of times


def parse_moment(value: object) -> Moment:
    """Read `2027-03-01 9:00`, `2027/3/1 22.30`, `2027-03-01 10pm` or ISO 8601. Raises ValueError."""
    text = " ".join(str(value).translate(_DASHES).lower().split())
    with suppress(ValueError, OverflowError):
        moment = _build_moment(match) if (match := _MOMENT.fullmatch(text)) else None
        # An en dash between two times is no offset's sign.
        if moment and moment.time.year in _YEARS and (moment.range_length is None or "\u2013" not in str(value)):
            return moment
    expected = _describe_expected(text)
    with suppress(ValueError):  # Python also reads forms that nobody means, such as `22.5` for 22:00:00.5
        if (lenient := _parse_lenient_iso(str(value).strip())).year in _YEARS:
            return Moment(lenient, doubt=Doubt(_("debe ser {allowed}", allowed=expected), refuses=True))
    raise ValueError(expected)


def _parse_lenient_iso(text: str) -> datetime:
    """Read `22.5` as earlier releases did. Python refuses it now, but a stored targets file may have it."""
    with_seconds = _EARLY_FRACTION.sub(lambda match: f"{match['hour']}:{match['minute'] or '00'}:00", text)
    return datetime.fromisoformat(with_seconds)


def _build_moment(match: re.Match[str]) -> Moment:
    """Raises ValueError for a date, time or offset that does not exist."""
    iso = match["iso"]
    day = date.fromisoformat(iso.upper()) if iso else date(*map(int, match.group("year", "month", "day")))
    hour, minute, second = (int(digits or 0) for digits in match.group("hour", "minute", "second"))
    if match["half"]:
        if not 1 <= hour <= 12:
            raise ValueError(hour)
        hour = hour % 12 + 12 * (match["half"] == "p")
    if (hour, minute, second) == (24, 0, 0):
        day = day + timedelta(days=1)
        hour = 0
    fraction = timedelta(seconds=float((match["fraction"] or "0").replace(",", ".")))
    moment = datetime.combine(day, time(hour, minute, second), _build_offset(match) if match["zone"] else None)
    if not _may_be_range(match):
        return Moment(moment + fraction, bool(match["time"]))
    reason = _(
        "«{zone}» puede ser la diferencia con UTC o la hora final; para lo primero, escriba {iso}; para lo segundo, "
        "quítelo y use end o duration",
        zone=match["zone"],
        iso=moment.isoformat(),
    )
    minutes = (int(match["hours"]) - hour) * 60 + int(match["minutes"] or 0) - minute
    return Moment(moment, doubt=Doubt(reason), range_length=minutes % 1_440 * 60)


def _build_offset(match: re.Match[str]) -> timezone:
    """Raises ValueError for an offset that no place uses."""
    hours, minutes = (int(digits or 0) for digits in match.group("hours", "minutes"))
    offset = (hours * 60 + minutes) * (-1 if match["sign"] == "-" else 1)
    if minutes > 59 or offset not in _REAL_OFFSETS:
        raise ValueError(offset)
    return timezone(timedelta(minutes=offset))


def _may_be_range(match: re.Match[str]) -> bool:
    """Return whether a real offset may be an end time, as in `02:00-04:00`. A program writes `T` or the seconds."""
    zone = match["zone"] or ""
    return zone.startswith("-") and match["separator"] != "t" and (not match["second"] or zone.count(":") == 2)


def _describe_expected(text: str) -> str:
    if _RANGE.fullmatch(text):
        return _('un solo momento, como "2027-03-01 22:00", y no un intervalo: el final va en end o en duration')
    if _YEAR_LAST.match(text):
        return _('una fecha con el año primero, luego el mes y el día, como "2027-03-01 22:00"')
    if _WITHOUT_DATE.fullmatch(text):
        return _('una fecha con su hora, como "2027-03-01 22:00": falta la fecha; una ventana diaria usa cron')
    if _ZONE_NAME.fullmatch(text):
        return _('una fecha con su hora, como "2027-03-01 22:00"; la zona horaria va en timezone')
    return _('una fecha con su hora, como "2027-03-01 22:00"')


def find_local_time_doubt(moment: datetime, zone: tzinfo) -> Doubt | None:
    """Recognise a local time that the zone skips or repeats, and an offset that is not the zone's."""
    if moment.tzinfo:
        if moment.utcoffset() == moment.astimezone(zone).utcoffset():
            return None
        return Doubt(_("lleva su propia diferencia con UTC, así que no se le aplica timezone"))
    first, second = (moment.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if first.utcoffset() == second.utcoffset():
        return None
    used = datetime.fromtimestamp(first.timestamp(), zone).isoformat()
    return Doubt(_("por el cambio de hora, ese día esa hora no existe o se repite; se toma {time}", time=used))


def parse_zone(value: object) -> tzinfo:
    """Return the time zone of an IANA name in any case, or of an offset such as `UTC-5`. Raises ValueError."""
    from zoneinfo import ZoneInfo  # noqa: PLC0415 only a file with time zones needs it

    with suppress(LookupError, ValueError, OSError):
        return ZoneInfo(str(value).strip())
    names = _index_zone_names()
    key = _fold_zone_name(str(value))
    if key in names:
        return ZoneInfo(names[key])
    with suppress(ValueError):
        if offset := re.fullmatch(_OFFSET, key.replace("_", ""), re.ASCII):
            return _build_offset(offset)
    cities = [name for name in sorted(names) if name.endswith(f"/{key}")]
    near = cities or get_close_matches(key, [name for name in names if "/" in name], n=1, cutoff=0.85)
    suggestion = _("; ¿será «{near}»?", near=names[near[0]]) if near else ""
    raise ValueError(_('una zona horaria, como "America/Bogota" o "UTC"') + suggestion)


def find_zone_doubt(zone: tzinfo) -> Doubt | None:
    """Recognise the IANA names that do not mean what they seem to."""
    if match := re.fullmatch(r"Etc/GMT([-+][1-9]\d?)", name := str(zone)):
        offset = f"UTC{-int(match[1]):+}"
        return Doubt(_("{name} lleva el signo al revés: es {offset}", name=name, offset=offset))
    if place := _WITHOUT_SUMMER_TIME.get(name):
        return Doubt(_("{name} no tiene horario de verano; {place} sí", name=name, place=place))
    return None


@cache
def _index_zone_names() -> dict[str, str]:
    from zoneinfo import available_timezones  # noqa: PLC0415 only a file with time zones needs it

    return {name.lower(): name for name in available_timezones()}


def _fold_zone_name(text: str) -> str:
    """Return a name in lower case, without accents, and with underscores for its spaces."""
    letters = unicodedata.normalize("NFD", text.translate(_DASHES).lower())
    return "/".join("_".join(part.split()) for part in re.sub("[\u0300-\u036f]", "", letters).split("/"))
