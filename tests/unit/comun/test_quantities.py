"""The quantity reader, and the syntaxes that are built on it."""

import random
from contextlib import suppress

import click
import pytest

from comun.config.durations import seconds_of
from comun.config.receptor_model import Latency
from comun.config.receptor_model import parse as parse_model
from comun.errors import ConfigurationError
from comun.inputs import quantities
from comun.inputs.quantities import (
    AmbiguousQuantity,
    QuantityError,
    boolean,
    count,
    duration,
    number,
    rate,
    share,
    size,
    time_range,
)
from experimento.cli.options.common import parse_window
from experimento.cli.options.quantities import Choice, Count, Rate
from experimento.stats import outage, requirements
from experimento.workload.arrivals import parse_shape

READERS = (number, count, share, duration, rate, size, time_range, boolean, quantities.rate_range)


@pytest.mark.parametrize(
    ("read", "spellings", "value"),
    [
        (number, ["0.9", "0,9", ".9", " +0,900 ", "9e-1", 0.9], 0.9),
        (number, ["1.234,5", "1,234.5", "1 234,5", "1\u202f234.5", "1234,5"], 1234.5),
        (number, ["1.1250", "1,1250", 1.125], 1.125),  # a number from TOML is never ambiguous
        (count, ["1000000", "1.000.000", "1,000,000", "1 000 000", "1_000_000", "1e6", 10**6, 1e6], 10**6),
        (count, ["1.500", "1,500"], 1500),  # 1.5 is no count
        (share, ["99.9%", "99,9 %", "99,9\xa0%", "0,999", "99.900%", 0.999], 0.999),
        (share, ["1", "1.000", "100 %"], 1),
        (duration, ["90", "90 s", "90S", "1,5 min", "1m30s", "1 min 30 s", "00:01:30", "90 segundos", 90], 90),
        (duration, ["500us", "500µs", "500μs", "0,5ms", "0.500 ms"], 0.0005),
        (rate, ["10", "10/s", "10 / S", "600/min", "10 req/s", "10rps", "600 rpm", "10 por segundo", 10], 10),
        (size, ["100MB", "100 mb", "100M", "0,1 GB", "100.000.000", "100,000,000 B", 10**8], 10**8),
        (size, ["1,5 KiB", "1.536"], 1536),
        (time_range, ["30s-40s", "30-40", "30-40s", "30 s \u2013 40 s", "0,5min..40s"], (30, 40)),
        (time_range, ["0-2min"], (0, 120)),  # both readings agree
        (time_range, ["90-2min"], (90, 120)),  # 90 minutes would be after the end
        (time_range, ["100-500ms"], (0.1, 0.5)),
        (boolean, ["SÍ", "si", "Yes", "on", "TRUE", 1, True], True),
        (boolean, ["No", "off", "false", 0, False], False),
    ],
)
def test_every_spelling_gives_the_same_value(read, spellings, value):
    assert [read(spelling) for spelling in spellings] == [value] * len(spellings)


@pytest.mark.parametrize(
    ("read", "text", "readings"),
    [
        (rate, "1.000/s", ("1/s", "1000/s")),
        (rate, "1,234", ("1.2340", "1234")),
        (count, "1.000", ("1", "1000")),
        (duration, "1.500ms", ("1.5ms", "1500ms")),
        (duration, "1:30", ("1min30s", "1h30min")),
        (size, "1.024MB", ("1.0240mb", "1024mb")),
        (time_range, "1-2min", ("1s-2min", "1min-2min")),
        (quantities.rate_range, "10..600/min", ("10/s..600/min", "10/min..600/min")),
    ],
)
def test_an_ambiguous_value_is_refused_with_two_readings_that_can_be_typed(read, text, readings):
    with pytest.raises(AmbiguousQuantity) as caught:
        read(text)
    assert caught.value.readings == readings
    assert read(readings[0]) != read(readings[1])


@pytest.mark.parametrize("read", READERS)
@pytest.mark.parametrize(
    "value",
    [
        "",
        "nan",
        "inf",
        "1e999",
        "1.2.3",
        "1,23,4",
        "1 2",
        "10²",
        "5 kg",
        "9" * 5_000,
        16**5_000,
        float("nan"),
        None,
        [1],
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_invalid_value_is_refused(read, value):
    with pytest.raises(QuantityError):
        read(value)


def test_a_number_is_read_in_every_convention_or_refused_as_ambiguous():
    rng = random.Random(1)
    for _ in range(2_000):
        value, places = rng.uniform(0, 10 ** rng.randrange(10)), rng.randrange(6)
        group, mark = rng.choice([("", "."), ("", ","), (",", "."), (".", ","), (" ", ","), ("\u202f", ".")])
        text = f"{value:,.{places}f}".translate({ord(","): group, ord("."): mark})
        try:
            readings = [number(text)]
        except AmbiguousQuantity as exc:
            assert text[-4] in ".,"
            readings = [number(reading) for reading in exc.readings]
        assert round(value, places) in readings, text


def test_a_spelled_number_is_read_back_unchanged():
    rng = random.Random(2)
    for _ in range(2_000):
        value = round(rng.uniform(0, 10 ** rng.randrange(-6, 9)), rng.choice([0, 3, 3, 20]))
        assert number(quantities.spelled(value)) == duration(value) == value


def test_random_text_raises_nothing_but_quantity_errors():
    rng = random.Random(3)
    pieces = [*"0159.,,. _-+e/%:", "000", "..", "s", "min", "ms", "h", "MB", "٣", "\n"]
    accepted = 0
    for _ in range(3_000):
        text = "".join(rng.choices(pieces, k=rng.randrange(1, 7)))
        for read in READERS:
            with suppress(QuantityError):
                read(text)
                accepted += 1
    assert accepted > 500


def test_the_lenient_shortcuts_read_decimals():
    assert (seconds_of("1.500s"), seconds_of("soon")) == (1.5, None)


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("0,5/s 30 s, 10 /s 1,5min", [(30, 0.5, 0.5), (90, 10, 10)]),
        ("50/s 30,100/s 30", [(30, 50, 50), (30, 100, 100)]),  # this comma separates two steps
        ("10..200/s 1 min 30 s; 1 000/s 5s", [(90, 10, 200), (5, 1000, 1000)]),
    ],
)
def test_a_shape_has_decimal_commas_and_spaces(text, parts):
    assert list(parse_shape(text)) == parts


def test_a_receptor_model_has_decimal_commas_and_spaces():
    model = parse_model("Schedule?down=1,5s-2 s,30-40&hang=0,5 %&latency=lognormal(1,5ms,0,5)")
    assert (model.down, model.hang, model.latency) == (((1.5, 2), (30, 40)), 0.005, Latency("lognormal", 0.0015, 0.5))


@pytest.mark.parametrize(
    ("text", "value"),
    [("service ≥ 99,999 %", 0.99999), ("p99,9 < 1,5 s", 1.5e6), ("p99<1.001s", 1_001_000), ("lost<=1 000", 1000)],
)
def test_a_requirement_has_decimal_commas_and_spaces(text, value):
    assert requirements.parse_requirement(text).value == value


@pytest.mark.parametrize(
    ("read", "text", "readings"),
    [
        (lambda text: Rate().convert(text, None, None), "1.000/s", "1/s o 1000/s"),
        (lambda text: Count(1, 10).convert(text, None, None), "1,000", "1 o 1000"),
        (parse_window, "1-2min", "1s-2min o 1min-2min"),
        (parse_shape, "10/s 5s, 1,000/s 5s", "1/s o 1000/s"),
        (parse_model, "schedule?down=1-2min", "1s-2min o 1min-2min"),
        (requirements.parse_requirement, "p99<1.500ms", "1.5ms o 1500ms"),
        (outage.parse_outage, "1.500ms", "1.5ms o 1500ms"),
    ],
)
def test_every_syntax_reports_both_readings(read, text, readings):
    with pytest.raises((ConfigurationError, click.BadParameter, ValueError), match=f"puede ser {readings};"):
        read(text)


def test_stored_text_keeps_the_reading_that_it_was_stored_with():
    assert requirements.parse_requirement("p99<1.500ms", strict=False).value == 1_500
    assert requirements.parse_requirement("lost<=1.000", strict=False).value == 1
    assert outage.read_declared_outage({"outage": "1.500s"}).seconds == 1.5
    assert parse_model("schedule?down=1-2min", strict=False).down == ((1, 120),)


def test_options_take_grouped_counts_and_choices_in_any_case():
    assert Count(1).convert("10 000", None, None) == 10_000
    assert Choice(["constant", "poisson"]).convert("Poisson", None, None) == "poisson"
