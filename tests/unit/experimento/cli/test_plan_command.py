import re

import click
import pytest
from click.testing import CliRunner

from comun.i18n.language import use_language
from experimento.cli.plan import command


def plan(*words: str) -> str:
    found = CliRunner().invoke(command, words, standalone_mode=False, catch_exceptions=False)
    assert found.return_value == 0
    return found.output.replace("\u202f", " ")


def rows(shown: str) -> list[list[str]]:
    """Return the cells of each row."""
    return [re.split(r"\s{2,}", line.strip()) for line in shown.splitlines()]


def test_by_default_plan_shows_how_many_requests_prove_99_per_cent() -> None:
    shown = plan()
    assert shown.startswith("Para demostrar el 99 %, con un 95 % de confianza, si los fallos llegan sueltos:")
    assert ["0", "369", "4 s", "69 %"] in rows(shown)
    assert ["1", "558", "6 s", "89 %"] in rows(shown)
    assert "Probabilidad de que 558 peticiones demuestren el 99 %" in shown


def test_a_thousand_requests_can_prove_99_per_cent_and_a_hundred_cannot() -> None:
    assert ["99 %", "369", "4 s", "3"] in rows(plan("--total", "1000"))
    few = plan("--total", "100")
    assert ["99 %", "369", "4 s", "no bastan"] in rows(few)
    assert "Probabilidad" not in few
    assert plan("--total", "1").startswith("Lo que demuestra 1 petición, con un 95 %")


def test_with_an_outage_in_seconds_the_duration_does_not_depend_on_the_rate() -> None:
    slow, fast = (rows(plan("--outage", "5s", "--rate", rate)) for rate in ("100/s", "1000/s"))
    assert ["0", "184 444", "30 min 45 s", "69 %"] in slow
    assert ["0", "1 844 440", "30 min 45 s", "69 %"] in fast


def test_the_outage_size_of_a_closed_load_includes_one_extra_request_per_user() -> None:
    assert "frente a cortes de hasta 600 peticiones" in plan("--outage", "5s", "--threads", "100", "--pause", "1s")


def test_the_plan_is_translated_into_english() -> None:
    with use_language("en"):
        shown = plan("--outage", "20")
    assert shown.startswith("To prove 99%, with 95% confidence and against outages of up to 20 requests:")
    assert ["0", "7,378", "1 min 14 s", "69%"] in rows(shown)


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--target", "99"], "a «99» le falta el signo de porcentaje: escriba 99%"),
        (["--target", "100%"], "mayor que 0 y menor que 100"),
        (["--expected", "98%"], "no hay cantidad razonable"),
        (["--outage", "5s", "--pause", "0"], "necesita un ritmo"),
        (["--rate", "100", "--threads", "3"], "--threads no va con --rate"),
        (["--total", "10", "--power", "90%"], "--power no va con --total"),
    ],
)
def test_invalid_options_raise_a_usage_error_with_the_reason(words: list[str], says: str) -> None:
    with pytest.raises(click.UsageError) as caught:
        plan(*words)
    assert says in caught.value.message


def test_poisson_arrivals_need_a_longer_run_than_a_constant_pace() -> None:
    constant, poisson = (
        next(row for row in rows(plan("--outage", "5s", "--rate", "1/s", "--arrivals", kind)) if row[0] == "0")
        for kind in ("constant", "poisson")
    )
    assert int(poisson[1].replace(" ", "")) > 3 * int(constant[1].replace(" ", ""))
    with pytest.raises(click.UsageError, match="--arrivals necesita --rate"):
        plan("--arrivals", "poisson")


def test_a_duration_is_rounded_up() -> None:
    assert ["0", "369", "1 h 2 min", "69 %"] in rows(plan("--rate", "0.1/s"))  # 1 h 1 min 30 s
