"""Parse requirements, written like k6 thresholds: `service>=99%`, `end_to_end_p99<500ms`, `lost==0`."""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from types import MappingProxyType

from comun.config.durations import UNITS, spoken
from comun.errors import ConfigurationError
from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _
from comun.inputs import quantities
from comun.installation import quote_word
from comun.messages import DEADLINE
from experimento.limits import LEAST_REPETITIONS
from experimento.runs.latency import GET, HOPS
from experimento.stats.metrics import Metric, MetricKind, Source, find_metric

DEFAULT = ("service>=99%", "lost==0")
MeasureUnits = Mapping[str, str]  # by the name of each `[[measure]]`; "" for a yes or a no
NO_MEASURES: MeasureUnits = MappingProxyType({})

_SYNTAX = re.compile(r"(?:([a-z_]+)_)??(?:p\(?([0-9.,]+)\)?|([a-z_]+))\s*(>=|<=|==|>|<)\s*([0-9.,][^<>=]*)").fullmatch
_MAX_LENGTH = 1_000  # characters
_LOOSE_SYNTAX = re.compile(r"([^<>=]*)([<>=]*)(.*)", re.DOTALL).fullmatch
_STATISTIC = re.compile(r"p?\(?(\d+(?:[.,]\d+)?)\)?|(?<![a-z])(?:(median)a?|max|mean|media|avg)(?![a-z])")
_USUAL_LATENCY = 100  # seconds; so `p99<1.500s` is a decimal, while `p99<1.500ms` is ambiguous
_OPERATORS = {
    MetricKind.SHARE: (">=", ">"),
    MetricKind.COUNT: ("==", "<=", "<"),
    **dict.fromkeys((MetricKind.TIME, MetricKind.RATIO, MetricKind.RATE), ("<", "<=")),
}


@dataclass(frozen=True, slots=True)
class Requirement:
    """One requirement: its text and its parsed form."""

    text: str
    kind: MetricKind
    subject: str  # the metric's name, or a stage of the latency
    operator: str
    value: float
    share: float  # of the requests that have to comply: the target, a percentile as a share, or else 1
    of_monitor: bool = False  # it is judged on the repetitions of a fault instead of on the requests
    is_logged: bool = False  # it is judged on the values of a `[[measure]]`

    @property
    def metric(self) -> Metric:
        """Its row of the table. A hop keeps its name, so the percentile of a hop called `lost` is a hop's latency."""
        if self.is_logged:
            return Metric.LOGGED_TIME if self.kind is MetricKind.TIME else Metric.LOGGED_SHARE
        metric = find_metric(self.subject)
        is_percentile = self.kind is MetricKind.TIME and self.share < 1
        is_namesake = is_percentile != metric.is_percentile or self.of_monitor != metric.of_monitor
        return Metric.HOP if is_namesake else metric

    @property
    def needs_fault(self) -> bool:
        """Whether only a run with an injected fault can decide it."""
        return self.metric.needs_fault

    @property
    def needs_requests(self) -> bool:
        return not (self.of_monitor or self.is_logged)

    @property
    def of_masking(self) -> bool:
        return self.metric is Metric.MASKED

    @property
    def of_outage(self) -> bool:
        return self.metric is Metric.TIME_WITHOUT_SERVICE

    @property
    def strict(self) -> bool:
        """Whether the operator excludes the value itself."""
        return self.operator in "<>"


def parse_requirement(
    text: str, hops: Collection[str] = HOPS, measures: MeasureUnits = NO_MEASURES, *, strict: bool = True
) -> Requirement:
    """Parse a requirement for a system with these hops and measures. Raises ConfigurationError with what is allowed.

    `strict=False` is for stored text, in which `1.500` is a decimal.
    """
    try:
        return _parse_exactly(text, hops, measures, strict=strict)
    except ConfigurationError as exc:
        if suggestion := _suggest_requirement(text, hops, measures):
            example = quote_word(suggestion.text)
            message = _("{error}. Escriba, por ejemplo: {requirement}", error=str(exc), requirement=example)
            if quicker := _offer_fewer_repetitions(suggestion):
                message = f"{message}. {quicker}"
            raise ConfigurationError(message) from None
        raise


def explain_default_deadline(sufficient: int, *, is_suite: bool) -> str:
    """Say that the user never required the deadline, and give the line that sets it to `sufficient` seconds."""
    line = f"CHECK_DEADLINE={sufficient}" if is_suite else f'deadline = "{sufficient}s"'
    return _(
        "el plazo de {time} es solo el valor por omisión. Si el trabajo puede tardar más, este otro habría bastado "
        "para todo el que terminó. Añada a {place}: {line}",
        time=spoken(DEADLINE),
        place=".env" if is_suite else "[require]",
        line=line,
    )


def _offer_fewer_repetitions(requirement: Requirement) -> str:
    """Say how many faults prove a monitor's percentile, and what the default number can show; "" if it is enough."""
    if requirement.metric not in (Metric.DETECTION, Metric.RECOVERY_DETECTION):
        return ""
    from experimento.stats.intervals import count_flawless_needed  # noqa: PLC0415 numpy is slow to import

    needed = count_flawless_needed(requirement.share)
    if needed <= LEAST_REPETITIONS:
        return ""
    repetitions = {"needed": count(needed), "least": count(LEAST_REPETITIONS)}
    limit = f"{quantities.spelled(round(requirement.value / 1e6, 6))}s"
    if requirement.metric is Metric.DETECTION:
        line = f'timeout = "{limit}"'
        return _(
            "Eso repite el fallo {needed} veces. Para repetirlo {least} y que ningún aviso tarde más, exija misses==0 "
            "y, si su archivo tiene un [monitor], añádale: {line}",
            line=line,
            **repetitions,
        )
    # `misses` and `timeout` are only about failures, so a lower percentile is the only quicker test of recoveries.
    rank = max(rank for rank in range(1, 100) if count_flawless_needed(rank / 100) <= LEAST_REPETITIONS)
    quicker = f"{requirement.subject}_p{rank}{requirement.operator}{limit}"
    return _(
        "Eso repite el fallo {needed} veces. Como misses==0 no juzga las recuperaciones, para repetirlo {least} exija: "
        "{requirement}",
        requirement=quote_word(quicker),
        **repetitions,
    )


def _suggest_requirement(text: str, hops: Collection[str], measures: MeasureUnits) -> Requirement | None:
    """Return the valid requirement that an invalid one probably means; None if none is close."""
    if len(text) > _MAX_LENGTH or not (match := _LOOSE_SYNTAX(_normalise(text))):
        return None
    name, operator, amount = (part.strip() for part in match.groups())
    statistic = _STATISTIC.search(name)
    codes = {code: code for code in (*hops, *(metric.value for metric in Metric if not metric.has_users_name))}
    codes |= {synonym: metric.value for metric in Metric for synonym in metric.spec.synonyms.split()}
    codes |= {measure: measure for measure in measures}
    bare_name = "_".join(re.findall(r"[^\W_]+", _STATISTIC.sub(" ", name))) or (GET if statistic else "")
    if not (closest := get_close_matches(bare_name, codes, 1, 0.75)):
        return None
    code = codes[closest[0]]
    metric = _find_named_metric(code, hops, measures)
    operator = {"=": "==", "=>": ">=", "=<": "<="}.get(operator, operator)
    is_opposite = operator[:1] == ("<" if metric.spec.kind is MetricKind.SHARE else ">")
    if is_opposite and metric.spec.source is Source.LOGGED:  # `error<5%` does not mean `error>=5%`
        return None
    if metric.spec.kind is MetricKind.TIME:
        unit = "s" if metric.needs_fault else "ms"
        if metric.is_percentile:
            rank = (statistic[1] or ("50" if statistic[2] else "95")) if statistic else "95"
            if metric.of_monitor and rank == "100":  # no sample proves "every time"
                rank = "95"
            code = f"p{rank}" if code == GET else f"{code}_p{rank}"
        operators = ("<",)
        amounts = [amount if quantities.has_unit(amount) else amount + unit] if amount else ["5s"]
    elif metric.spec.kind is MetricKind.SHARE:
        is_all = quantities.or_none(quantities.share, amount) == 1 or amount == "100"
        operators = (">=",)
        amounts = ["99.9%"] if is_all else [amount, f"{amount}%"] if amount else ["99%"]
    else:
        operators = ("<=",) if amount.strip("0") else ("==",)
        amounts = [amount or "0"]
    for candidate in (f"{code}{sign}{value}" for sign in (operator, *operators) for value in amounts):
        with suppress(ConfigurationError):
            return _parse_exactly(candidate, hops, measures, strict=True)
    return None


def _normalise(text: str) -> str:
    return text.strip().lower().replace("≥", ">=").replace("≤", "<=")


def _parse_exactly(text: str, hops: Collection[str], measures: MeasureUnits, *, strict: bool) -> Requirement:
    match = _SYNTAX(_normalise(text)) if len(text) <= _MAX_LENGTH else None
    if match is None:
        raise _make_error(text, _("se espera MÉTRICA OPERADOR VALOR, por ejemplo service>=99%, p99<500ms o lost==0"))
    _stage, _rank, _name, operator, amount = match.groups()
    metric, subject, share = _parse_subject(text, match, hops, measures)
    kind = metric.spec.kind
    has_unit = "%" in amount if metric.spec.kind_with_unit is MetricKind.RATIO else quantities.has_unit(amount)
    if has_unit and metric.spec.kind_with_unit:
        kind = metric.spec.kind_with_unit
    if operator not in _OPERATORS[kind]:
        *others, last = _OPERATORS[kind]
        raise _make_error(text, _("aquí el operador es {some} o {last}", some=", ".join(others), last=last))
    try:
        value = _parse_value(text, kind, amount, strict)
    except quantities.AmbiguousQuantity as exc:
        raise _make_error(text, str(exc)) from None
    share = {MetricKind.SHARE: value, MetricKind.RATIO: round(1 - value, 12)}.get(kind, share)
    is_logged = metric.spec.source is Source.LOGGED
    return Requirement(" ".join(text.split()), kind, subject, operator, value, share, metric.of_monitor, is_logged)


def _find_named_metric(name: str, hops: Collection[str], measures: MeasureUnits) -> Metric:
    if name in measures:
        return Metric.LOGGED_TIME if measures[name] else Metric.LOGGED_SHARE
    return Metric.HOP if name in hops else find_metric(name)


def _parse_subject(
    text: str, match: re.Match[str], hops: Collection[str], measures: MeasureUnits
) -> tuple[Metric, str, float]:
    """Return the metric, the name that results store, and the percentile as a share, or else 1."""
    stage, rank, name, _operator, _amount = match.groups()
    if stage is None and name and not (metric := _find_named_metric(name, (), measures)).is_percentile:
        return metric, name, 1.0
    if rank is not None and stage and measures.get(stage) == "":
        why = N_('los valores de «{name}» son «sí» o «no»; si son tiempos, añada a su [[measure]] unit = "ms"')
        raise _make_error(text, _(why, name=stage))
    stages = [*hops, *measures, *(metric for metric in Metric if metric.is_percentile and not metric.has_users_name)]
    if rank is not None and (subject := stage or GET) in stages:
        share = round((quantities.or_none(quantities.number, rank, strict=False) or 0.0) / 100, 9)
        if not 0 < share < 1:
            raise _make_error(text, _("el percentil va entre 0 y 100, sin incluirlos"))
        return _find_named_metric(subject, hops, measures), subject, share
    if rank is None and "_".join(filter(None, (stage, name))) in stages:
        why = _("falta el percentil, que dice qué parte de los casos debe cumplir el tiempo: p95 son 95 de cada 100")
        raise _make_error(text, why)
    known = ", ".join(_iter_known_names(hops, measures))
    raise _make_error(text, _("métrica desconocida; las hay {known} (y cualquier otro percentil)", known=known))


def _iter_known_names(hops: Collection[str], measures: MeasureUnits) -> Iterator[str]:
    """Yield each metric as its example writes it, such as `lost` and `detection_p95`."""
    for metric in Metric:
        if metric is Metric.HOP:
            yield from (f"{stage}_p99" for stage in (GET, *hops))
        elif not metric.has_users_name:
            yield re.split("[<>=]", metric.spec.example)[0]
    yield from (f"{name}_p99" if unit else name for name, unit in measures.items())


def _parse_value(text: str, kind: MetricKind, amount: str, strict: bool) -> float:
    if kind is MetricKind.TIME:
        seconds = quantities.or_none(quantities.duration, amount, high=_USUAL_LATENCY, strict=strict)
        if seconds is None or not quantities.has_unit(amount):
            raise _make_error(text, _("falta la unidad del tiempo: {units}", units=", ".join(UNITS)))
        if not seconds:
            raise _make_error(text, _("el tiempo debe ser mayor que cero"))
        return round(seconds * 1e6, 6)  # 1.001 s is not 1,001,000 µs in binary
    if kind is MetricKind.COUNT:
        if (number := quantities.or_none(quantities.count, amount, strict=strict)) is None:
            raise _make_error(text, _("el valor debe ser un número entero, sin unidad"))
        return float(number)
    if kind is MetricKind.RATE:
        if not (rate := quantities.or_none(quantities.rate, amount, strict=strict)):
            raise _make_error(text, _("el valor debe ser un número entero o un ritmo mayor que cero, como 6/h"))
        return rate
    share = quantities.or_none(quantities.share, amount)
    if kind is MetricKind.RATIO and not 1e-9 <= (share or 0) < 1:
        raise _make_error(text, _("el porcentaje debe ser mayor que 0 y menor que 100"))
    if share is None or (share > 1 and not quantities.has_unit(amount)):
        raise _make_error(text, _("el valor debe ser un porcentaje como 99% o una proporción como 0.99"))
    share = round(share, 12)
    if share == 1:
        why = _("ninguna cantidad de peticiones puede demostrar el {all}; pida, por ejemplo, 99.9%", all=percent(1))
        raise _make_error(text, why)
    if not 0 < share < 1:
        raise _make_error(text, _("el porcentaje debe ser mayor que 0 y menor que 100"))
    return share


def _make_error(text: str, why: str) -> ConfigurationError:
    return ConfigurationError(_("requisito «{requirement}»: {why}", requirement=text, why=why))
