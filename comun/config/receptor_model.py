"""Parse `RECEPTOR_MODEL`, which selects a simulated receptor or a real component to probe.

The simulated models are `bernoulli?p=0.9&seed=7`, `outages?mtbf=60s&mttr=6s` and `schedule?down=10s-20s`. Each also
takes `latency=…`, `hang=1%` and `malformed=1%`. A real component is `http://…`, `tcp://host:port`, `redis://…` or
`python:package.module:function`, each with an optional `timeout=…`.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import ClassVar, NamedTuple, cast
from urllib.parse import SplitResult, parse_qsl, unquote_plus, urlsplit

from comun.config import addresses
from comun.i18n.language import N_, _
from comun.inputs import quantities
from comun.inputs.quantities import or_none
from comun.messages import AVAILABILITY
from comun.secrets import mask_url

WEB = ("http", "https")
QUEUE = "queue"  # the one kind that no URL selects
PROBE_MODULES = {  # URL scheme → its module in `observatorio.probes`
    "http": "http",
    "https": "http",
    "tcp": "tcp",
    "redis": "redis",
    "rediss": "redis",
    "python": "function",
    QUEUE: "queue",
}
COMPONENTS = tuple(kind for kind in PROBE_MODULES if kind != QUEUE)
COMMON_OPTIONS = ("latency", "hang", "malformed")  # options of every model
MODEL_OPTIONS = {"bernoulli": ("p", "seed"), "outages": ("mtbf", "mttr", "seed"), "schedule": ("down", "seed")}
LATENCIES = {"lognormal": 2, "uniform": 2, "exponential": 1}  # distribution → number of parameters
TIMEOUTS = (0.05, 5.0)  # timeout range in seconds; above it the supervisor would see a hung worker
LONGEST = 3_600.0  # maximum seconds of any other duration
_WRONG = N_("un modelo cuyo {name} sea {wanted}")
_PROBE_OPTIONS = ("expect", "timeout")
_NEXT = re.compile(
    r"""(?:[,;|+&]|\s)["' ]*(?:(?:https?|tcp|rediss?)://|python:\w)""", re.IGNORECASE
)  # a further component
MESSAGE_BUDGET = 2.0  # time budget in seconds for one message to the receptor, even if every call times out


class Latency(NamedTuple):
    """A constant response time or its distribution. Parameters are in seconds, except lognormal's sigma."""

    kind: str  # a key of LATENCIES, or "constant"
    first: float  # constant, median, minimum or mean
    second: float = 0.0  # sigma or maximum


@dataclass(frozen=True, slots=True)
class Model:
    """A simulated receptor."""

    text: str  # the original specification
    kind: str  # a key of MODEL_OPTIONS
    seed: int = 0
    p: float = 1.0  # bernoulli: probability of "available"
    mtbf: float = 0.0  # outages: mean seconds up (mtbf) and down (mttr)
    mttr: float = 0.0
    down: tuple[tuple[float, float], ...] = ()  # schedule: outages, in seconds since the model was selected
    latency: Latency | None = None
    hang: float = 0.0  # probabilities of no answer (hang) and of an unreadable one (malformed)
    malformed: float = 0.0

    @property
    def takes_time(self) -> bool:
        return self.latency is not None or self.hang > 0

    @property
    def expected(self) -> float | None:
        """The independent probability that a check succeeds; None if it also depends on time or timeouts."""
        if self.kind != "bernoulli" or self.latency:
            return None
        return self.p * (1 - self.hang) * (1 - self.malformed)

    @property
    def shown(self) -> str:
        """The specification, for display."""
        return self.text


@dataclass(frozen=True, slots=True)
class Component:
    """A real service or function that the receptor probes."""

    text: str
    kind: str  # one of COMPONENTS
    target: str  # its address, or `package.module:function`
    timeout: float | None = None  # seconds; None uses RECEPTOR_TIMEOUT
    expect: int = 200  # the HTTP status that means "available"
    takes_time: ClassVar[bool] = True
    expected: ClassVar[None] = None

    @property
    def shown(self) -> str:
        """The target for display, without credentials or query string."""
        return mask_url(self.target)


def parse(text: str, *, strict: bool = True) -> Model | Component:
    """Parse a receptor specification. Raises ValueError with a description of the allowed form.

    `strict=False` is for a stored model: an ambiguous quantity keeps the reading that it was stored with.

    >>> parse("outages?mtbf=60s&mttr=6s&seed=7").mttr
    6.0
    """
    if _has_several(text):
        raise ValueError(_("un solo componente; para vigilar varios, use python -m experimento up --targets ARCHIVO"))
    kind = re.split("[:?]", text)[0].lower()
    if kind in COMPONENTS:
        return _parse_component(text, kind)
    if kind not in MODEL_OPTIONS or text[len(kind) : len(kind) + 1] not in ("", "?"):
        raise ValueError(
            _(
                "uno de {models}, o {components}",
                models=_join_names(MODEL_OPTIONS),
                components=_join_names(f"{c}:…" for c in COMPONENTS),
            )
        )
    options = _collect_options(_split_query(text.partition("?")[2]))
    if unknown := options.keys() - {*MODEL_OPTIONS[kind], *COMMON_OPTIONS}:
        raise ValueError(
            _(
                "{kind} sin {unknown}; admite {known}",
                kind=kind,
                unknown=", ".join(sorted(unknown)),
                known=_join_names((*MODEL_OPTIONS[kind], *COMMON_OPTIONS)),
            )
        )
    return Model(
        text,
        kind,
        seed=_parse_integer(options, "seed", 2**63 - 1),
        p=_parse_share(options, "p", AVAILABILITY),
        mtbf=_parse_time(options, "mtbf", 60.0, strict=strict),
        mttr=_parse_time(options, "mttr", 6.0, strict=strict),
        down=_parse_spans(options.get("down", "10s-20s"), strict) if kind == "schedule" else (),
        latency=_parse_latency(options["latency"], strict) if "latency" in options else None,
        hang=_parse_share(options, "hang", 0.0),
        malformed=_parse_share(options, "malformed", 0.0),
    )


def overlay_model(base: Model, change: Model) -> Model:
    """Return `base` with the options that `change` names, or `change` if `base` cannot have one of them.

    `bernoulli?latency=50ms` over `outages?mtbf=60s` keeps the outages. `bernoulli?p=0` replaces them.
    """
    changed_options = dict(_split_query(change.text.partition("?")[2]))
    if not changed_options.keys() <= {*MODEL_OPTIONS[base.kind], *COMMON_OPTIONS}:
        return change
    options = dict(_split_query(base.text.partition("?")[2])) | changed_options
    query = "&".join(f"{name}={value}" for name, value in options.items())
    return cast(Model, parse(f"{base.kind}?{query}", strict=False))


def compute_batch_limit(model: Model | Component, timeout: float, concurrency: int) -> int | None:
    """Return the maximum number of checks per message to the receptor, or None for no limit.

    Even if every call times out, the message is done within WORK seconds or one timeout, whichever is longer.
    """
    if not model.takes_time:
        return None
    call_timeout = timeout if isinstance(model, Model) or model.timeout is None else model.timeout
    return concurrency * max(1, int(MESSAGE_BUDGET / call_timeout))


def _has_several(text: str) -> bool:
    """Tell whether `text` is a list of components. A URL as the value of a query parameter, or in a path, is not."""
    return any(not re.search(r"[?&][^&=]*=[^&]*//[^&]*$", text[: mark.start()]) for mark in _NEXT.finditer(text))


def parse_target(text: str) -> Model | Component:
    """Parse the `url` of a named target. Unlike `parse`, it leaves an HTTP address whole.

    Its `timeout` and `expect` parameters are also the probe's options where they are valid ones.
    """
    kind = text.partition(":")[0].lower()
    if kind not in WEB or _has_several(text):
        return parse(text)
    parameters = dict(_split_query(_split_address(text, kind).query))
    component = Component(text, kind, text)
    with suppress(ValueError):
        component = replace(component, timeout=_parse_timeout(parameters))
    with suppress(ValueError):
        component = replace(component, expect=_parse_expected_status(parameters))
    return component


def read_probe_options(component: Component) -> list[tuple[str, str]]:
    """Return the `expect` and `timeout` parameters of an HTTP address as it was written."""
    query = urlsplit(component.text).query if component.kind in WEB else ""
    return [pair for pair in _split_query(query) if pair[0] in _PROBE_OPTIONS]


def has_unusable_status(component: Component) -> bool:
    """Return whether `expect` seems meant for the probe but is not one status, as `2xx` or `200,204`."""
    options = dict(read_probe_options(component))
    try:
        _parse_expected_status(options)
    except ValueError:
        return options["expect"].lstrip("[ ")[:1].isdigit()
    return False


def withhold_probe_options(component: Component) -> Component:
    """Remove `expect` and `timeout` from a target's address if `expect` is one valid status.

    Such an address was written for the probe. In any other, the two parameters may be the service's own.
    """
    statuses = [value for name, value in read_probe_options(component) if name == "expect"]
    with suppress(ValueError):
        if len(statuses) == 1 and 100 <= quantities.count(statuses[0]) <= 599:
            return replace(component, target=_remove_probe_options(urlsplit(component.text)).geturl())
    return component


def _remove_probe_options(parts: SplitResult) -> SplitResult:
    """Keep the other parameters as they are written, because a signature may cover them."""
    others = (pair for pair in parts.query.split("&") if unquote_plus(pair.partition("=")[0]) not in _PROBE_OPTIONS)
    return parts._replace(query="&".join(others))


def _parse_component(text: str, kind: str) -> Component:
    if kind == "python":
        target, _mark, query = text[len("python:") :].partition("?")
        options = _collect_options(_split_query(query))
        if not re.fullmatch(r"\w+(\.\w+)*:\w+", target) or options.keys() - {"timeout"}:
            raise ValueError(_("python:paquete.módulo:función, quizá con ?timeout=2s"))
        return Component(text, kind, target, timeout=_parse_timeout(options))
    parts = _split_address(text, kind)
    probe_options = _collect_options(pair for pair in _split_query(parts.query) if pair[0] in _PROBE_OPTIONS)
    address = _remove_probe_options(parts)
    if kind not in WEB:
        _check_query(text, kind, address.query, probe_options)
    return Component(text, kind, address.geturl(), _parse_timeout(probe_options), _parse_expected_status(probe_options))


def _check_query(text: str, kind: str, other_options: str, probe_options: Mapping[str, str]) -> None:
    """Refuse the options that a TCP or Redis probe would ignore."""
    is_tls = kind == "rediss"
    are_others_valid = not other_options or (is_tls and addresses.has_only_tls_options(other_options))
    if are_others_valid and "expect" not in probe_options:
        return
    if is_tls:
        message = _(
            "una dirección rediss://… cuyas opciones sean timeout, {names}", names=_join_names(addresses.TLS_OPTIONS)
        )
    else:
        message = _("de {kind}:// solo se admite la opción timeout", kind=kind)
    raise ValueError(addresses.add_login_hint(message, text))


def _split_address(text: str, kind: str) -> SplitResult:
    with suppress(ValueError):
        parts = urlsplit(text)
        has_port = parts.port is not None
        if parts.hostname and (has_port or kind != "tcp") and not re.search(r"[\s\x00-\x1f]", text):
            return parts
    raise ValueError(addresses.add_login_hint(_("una dirección {kind}://servidor:puerto…", kind=kind), text))


def _parse_expected_status(options: Mapping[str, str]) -> int:
    status = _parse_integer(options, "expect", 599) or 200
    if status < 100:
        raise ValueError(_(_WRONG, name="expect", wanted=_("un código de HTTP, como 200")))
    return status


def _split_query(query: str) -> list[tuple[str, str]]:
    return parse_qsl(query, keep_blank_values=True)


def _collect_options(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    options: dict[str, str] = {}
    for name, value in pairs:
        if name in options:
            raise ValueError(_("opciones que no se repitan"))
        options[name] = value
    return options


def _parse_integer(options: Mapping[str, str], name: str, high: int) -> int:
    number = or_none(quantities.count, options.get(name, 0))
    if number is None or not 0 <= number <= high:
        raise ValueError(_(_WRONG, name=name, wanted=_("un número entero")))
    return number


def _parse_share(options: Mapping[str, str], name: str, default: float) -> float:
    share = or_none(quantities.share, options.get(name, default))
    if share is None or share > 1:
        raise ValueError(_(_WRONG, name=name, wanted=_("una parte de 0 a 1, como 0.9 o 90%")))
    return share


def _parse_time(
    options: Mapping[str, str],
    name: str,
    default: float,
    low: float = 0.1,
    high: float = LONGEST,
    *,
    strict: bool = True,
) -> float:
    if name not in options:
        return default
    seconds = or_none(quantities.duration, options[name], high=high, strict=strict)
    if seconds is None or not low <= seconds <= high:
        description = _("un tiempo entre {low:g}s y {high:.10g}s, como 5s o 2min", low=low, high=high)
        raise ValueError(_(_WRONG, name=name, wanted=description))
    return seconds


def _parse_timeout(options: Mapping[str, str]) -> float | None:
    return _parse_time(options, "timeout", 0.0, *TIMEOUTS) if "timeout" in options else None


def _parse_spans(text: str, strict: bool) -> tuple[tuple[float, float], ...]:
    spans = or_none(quantities.listed, text, partial(quantities.time_range, strict=strict))
    if spans is None:
        raise ValueError(_(_WRONG, name="down", wanted=_("intervalos desde que se fija, como 10s-20s,1min-2min")))
    return tuple(spans)


def _parse_latency(text: str, strict: bool) -> Latency:
    call = re.fullmatch(r"\s*(\w+)\s*\(([^()]+)\)\s*", text)
    if call is None:
        return Latency("constant", _parse_time({"latency": text}, "latency", 0.0, 0.0, TIMEOUTS[1], strict=strict))
    kind = call[1].lower()
    arguments = call[2]
    read_time = partial(quantities.duration, high=TIMEOUTS[1], strict=strict)
    # read "1.500" as a decimal
    read_second = partial(quantities.number, strict=False) if kind == "lognormal" else read_time
    parameters: tuple[float | None, float] | None = None
    if LATENCIES.get(kind) == 1:
        parameters = or_none(read_time, arguments), 0.0
    elif kind in LATENCIES:
        parameters = or_none(quantities.pair, arguments, ",;", read_time, read_second)
    if parameters is None or parameters[0] is None or parameters[1] < 0:
        description = _("un tiempo, o lognormal(5ms,0.5), uniform(5ms,20ms) o exponential(5ms)")
        raise ValueError(_(_WRONG, name="latency", wanted=description))
    return Latency(kind, parameters[0], parameters[1])


def _join_names(names: object) -> str:
    return ", ".join(map(str, names))  # type: ignore[call-overload]
