import re
import tomllib

import pytest

from comun.errors import ConfigurationError
from experimento.limits import LEAST_REPETITIONS
from experimento.stats.intervals import count_flawless_needed
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import DEFAULT, parse_requirement
from experimento.system.file.fault_tables import Monitor


@pytest.mark.parametrize(
    ("text", "read"),
    [
        ("service>=99%", (MetricKind.SHARE, "service", ">=", 0.99, 0.99)),
        ("reported>=85%", (MetricKind.SHARE, "reported", ">=", 0.85, 0.85)),
        ("service > 0.995", (MetricKind.SHARE, "service", ">", 0.995, 0.995)),  # a share, and spaces
        ("service>=99,9 %", (MetricKind.SHARE, "service", ">=", 0.999, 0.999)),  # a comma; not 0.9990000000000001
        ("p99<500ms", (MetricKind.TIME, "get", "<", 500_000, 0.99)),
        ("P50<=0.2s", (MetricKind.TIME, "get", "<=", 200_000, 0.5)),
        ("p(99.9)<2s", (MetricKind.TIME, "get", "<", 2_000_000, 0.999)),  # as k6 writes it
        ("end_to_end_p99<1min", (MetricKind.TIME, "end_to_end", "<", 60_000_000, 0.99)),
        ("end_to_end_p99<1m", (MetricKind.TIME, "end_to_end", "<", 60_000_000, 0.99)),
        ("relayed_p90<800µs", (MetricKind.TIME, "relayed", "<", 800, 0.9)),
        ("lost==0", (MetricKind.COUNT, "lost", "==", 0, 1)),
        ("duplicated==0", (MetricKind.COUNT, "duplicated", "==", 0, 1)),
        ("in_flight<=3", (MetricKind.COUNT, "in_flight", "<=", 3, 1)),
    ],
)
def test_a_requirement_is_parsed_into_its_fields_and_keeps_its_text(
    text: str, read: tuple[MetricKind, str, str, float, float]
) -> None:
    found = parse_requirement(text)
    assert (found.kind, found.subject, found.operator, found.value, found.share) == read
    assert found.text == text


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "se espera MÉTRICA OPERADOR VALOR"),
        ("service", "se espera MÉTRICA OPERADOR VALOR"),
        ("service>=99%;lost==0", "se espera MÉTRICA OPERADOR VALOR"),  # one at a time
        ("uptime>=99%", "métrica desconocida; las hay service, reported, lost"),
        ("detection<5s", "falta el percentil"),
        ("lost_p99<1s", "métrica desconocida"),
        ("service==99%", "aquí el operador es >= o >"),  # a share is never exactly anything
        ("p99>500ms", "aquí el operador es < o <="),
        ("lost>=1", "aquí el operador es ==, <= o <"),
        ("service>=101%", "mayor que 0 y menor que 100"),
        ("service>=100%", "ninguna cantidad de peticiones puede demostrar el 100\u202f%"),
        ("service>=99.9999999999999%", "ninguna cantidad de peticiones puede demostrar el 100\u202f%"),
        ("reported>1", "ninguna cantidad de peticiones puede demostrar el 100\u202f%"),
        ("service>=0%", "mayor que 0 y menor que 100"),
        ("service>=99", "un porcentaje como 99% o una proporción como 0.99"),
        ("service>=99ms", "un porcentaje como 99% o una proporción como 0.99"),
        ("p99<500", "falta la unidad del tiempo"),
        ("p99<500x", "falta la unidad del tiempo"),
        ("p99<0ms", "mayor que cero"),
        ("p100<1s", "el percentil va entre 0 y 100, sin incluirlos"),
        ("p99.99999999999<1s", "el percentil va entre 0 y 100, sin incluirlos"),
        ("p0<1s", "el percentil va entre 0 y 100, sin incluirlos"),
        ("p9.9.9<1s", "el percentil va entre 0 y 100, sin incluirlos"),
        ("lost==0.5", "un número entero"),
        ("lost==0%", "un número entero"),
    ],
)
def test_an_invalid_requirement_is_rejected_with_the_allowed_values(text: str, says: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        parse_requirement(text)
    assert f"«{text}»" in str(caught.value)
    assert says in str(caught.value)


@pytest.mark.parametrize(
    ("text", "suggestion"),
    [
        ("detection<5s", "detection_p95<5s"),
        ("recovery_detection <= 2s", "recovery_detection_p95<=2s"),
        ("end_to_end<1s", "end_to_end_p95<1s"),
        ("latency<500", "p95<500ms"),
        ("p99_detection<5", "detection_p99<5s"),
        ("detection_median<5s", "detection_p50<5s"),
        ("detection_max<5s", "detection_p95<5s"),
        ("Detección<5s", "detection_p95<5s"),
        ("detecton_p90<5s", "detection_p90<5s"),
        ("masking>=99%", "masked>=99%"),
        ("masked=>99", "masked>=99%"),
        ("masked==100%", "masked>=99.9%"),
        ("masked", "masked>=99%"),  # what the shell leaves of an unquoted requirement
        ("availability>0.999", "service>0.999"),
        ("misses=0", "misses==0"),
        ("false alarms<6/h", "false_alarms<6/h"),
        ("colour<5s", None),
        ("p100<1s", None),
        ("service>=99%;lost==0", None),
    ],
)
def test_a_near_miss_is_answered_with_the_form_to_use(text: str, suggestion: str | None) -> None:
    with pytest.raises(ConfigurationError) as caught:
        parse_requirement(text)
    example = str(caught.value).partition("Escriba, por ejemplo: ")[2].partition(". ")[0]
    assert example == (f"'{suggestion}'" if suggestion else "")


def explain_refusal(text: str) -> str:
    with pytest.raises(ConfigurationError) as caught:
        parse_requirement(text)
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("detection<10s", 10), ("detection_max <= 500ms", 0.5), ("detection_p100<2min", 120), ("mttd<1125ms", 1.125)],
)
def test_a_detection_time_without_a_percentile_gets_both_ways_to_require_it(text: str, seconds: float) -> None:
    message = explain_refusal(text)
    assert re.search(r"'detection_p95<.*'\. .* 72 veces\. Para repetirlo 20 .* misses==0 .*\[monitor\]", message)
    pasted = tomllib.loads(message.rpartition(": ")[2])
    assert Monitor(target="shop", **pasted).timeout == seconds


def test_a_recovery_time_gets_the_highest_percentile_that_the_default_repetitions_prove() -> None:
    message = explain_refusal("recovery_detection<10s")
    assert "'recovery_detection_p95<10s'. Eso repite el fallo 72 veces" in message
    quicker = parse_requirement(message.rpartition(": ")[2].strip("'"))
    assert (quicker.subject, quicker.value) == ("recovery_detection", 10e6)
    assert count_flawless_needed(quicker.share) <= LEAST_REPETITIONS < count_flawless_needed(quicker.share + 0.01)


@pytest.mark.parametrize("text", ["detection_median<5s", "end_to_end<1s", "misses=0"])
def test_a_requirement_that_needs_no_more_repetitions_gets_no_quicker_one(text: str) -> None:
    assert "repite" not in explain_refusal(text)


def test_the_default_requirements_can_be_read() -> None:
    assert [parse_requirement(text).subject for text in DEFAULT] == ["service", "lost"]
