import errno
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest

from comun.errors import ConfigurationError
from comun.i18n import language
from comun.i18n.figures import THIN
from experimento.__main__ import main, run
from experimento.cli import load as cli_load
from experimento.cli.options.common import Name
from experimento.cli.options.quantities import Rate, Seconds
from experimento.cli.options.requirements import get_sequential_target, parse_requirements
from experimento.exits import Exit
from experimento.runs import records
from experimento.workload.arrivals import Arrivals
from experimento.workload.load import ClosedModel, OpenModel
from experimento.workload.run import RunSpec

NOW = datetime(2026, 11, 23, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "seconds"), [("30s", 30), ("500ms", 0.5), ("2min", 120), ("2m", 120), ("1h", 3600), ("1,5", 1.5), ("0", 0)]
)
def test_a_time_is_read_with_its_unit(text: str, seconds: float) -> None:
    assert Seconds(0, 3_600).convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "s", "-1s", "5x", "1e4", "nan", "inf", "61min", "10 000s"])
def test_what_is_no_time_is_refused_saying_what_is(text: str) -> None:
    with pytest.raises(click.UsageError, match=f"debe ser un tiempo entre 0{THIN}s y 3{THIN}600{THIN}s"):
        Seconds(0, 3_600).convert(text, None, None)


@pytest.mark.parametrize(("text", "rate"), [("200/s", 200), ("600/min", 10), ("0,5", 0.5), ("36 / h", 0.01)])
def test_a_rate_is_read_per_second(text: str, rate: float) -> None:
    assert Rate().convert(text, None, None) == pytest.approx(rate)


@pytest.mark.parametrize("text", ["", "0", "-5/s", "muchas", "10/kg", "1000000/s"])
def test_what_is_no_rate_is_refused(text: str) -> None:
    with pytest.raises(click.UsageError, match="debe ser un ritmo"):
        Rate().convert(text, None, None)


@pytest.mark.parametrize("text", ["", "..", "../otra", "a/b", ".oculta", "-x", "con espacio", "𠀀" * 64, "x" * 65])
def test_what_is_no_name_is_refused_as_the_folder_would_be(tmp_path: Path, text: str) -> None:
    rule = "un nombre tiene de 1 a 64 letras, cifras"
    with pytest.raises(click.UsageError, match=rule):
        Name().convert(text, None, None)
    with pytest.raises(ConfigurationError, match=rule):
        records.make_folder(tmp_path, text, NOW)


def test_stopping_early_needs_a_requirement_on_the_service() -> None:
    assert get_sequential_target(parse_requirements(("p99<1s", "service>=99.9%"))) == pytest.approx(0.999)
    with pytest.raises(click.UsageError, match="necesita un requisito sobre el servicio"):
        get_sequential_target(parse_requirements(("p99<1s",)))


@pytest.mark.parametrize(
    "words",
    [
        ["--rate", "10/s", "--threads", "3"],  # of the other load model
        ["--duration", "5s"],  # would be ignored without --rate
        ["--requests", "0"],
        ["--require", "service>=101%"],
        ["--url", "127.0.0.1:5000"],
        ["--until-decided", "--require", "p99<1s"],
        ["--rate", "10/s", "--shape", "10/s 5s"],
        ["--shape", "10/s"],  # how long?
        ["--shape", "1/min 5s"],  # not one request
        ["--shape", "10/s 5s", "--threads", "3"],
        ["--shape", "10/s 5s", "--duration", "60s"],  # it defines its own duration
        ["--replay", "none"],
        ["--maintenance", "5s"],
        ["--maintenance", "1e29s-2e29s"],
        ["--seed", "1e20"],  # a run could not store it
        ["--maintenance", "5s-4s"],
        ["--experiment", "none.toml"],
        ["--nada"],
    ],
)
def test_a_wrong_order_ends_with_64_before_anything_starts(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(lambda **how: cli_load.command.main(words, **how)) == Exit.USAGE
    assert capsys.readouterr().err


def planned(monkeypatch: pytest.MonkeyPatch, *words: str) -> RunSpec:
    """Return the load that a command line asks for."""
    orders: list[RunSpec] = []

    def note(order: RunSpec, *_args: object, **_how: object) -> Any:
        orders.append(order)
        return SimpleNamespace(
            folder=Path("no-run"),
            attack=SimpleNamespace(records=[]),
            exit=Exit.MET,
            summary={"exit": Exit.MET, "run": {"interrupted": False}},
        )

    monkeypatch.setattr("experimento.workload.run.run_and_report", note)
    assert run(lambda **how: cli_load.command.main([*words], **how)) == Exit.MET
    return orders[0]


def test_what_is_typed_goes_before_what_the_file_of_a_system_says(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "experiment.toml"
    path.write_text("""
        name = "shop"
        put = { url = "http://shop/{id}" }
        load = { rate = "20/s", duration = "5s", maintenance = ["1s-2s"], timeout = "3s" }
        require = { that = ["service>=90%"], outage = "10s" }
    """)
    monkeypatch.setenv("EXPERIMENT", str(path))
    order = planned(monkeypatch)
    assert order.model == OpenModel(20, 5, Arrivals.CONSTANT, 0)
    assert (order.timeout, order.maintenance) == (3, ((1, 2),))
    assert [requirement.text for requirement in order.requirements] == ["service>=90%"]
    assert order.outage
    assert order.outage.text == "10s"
    order = planned(monkeypatch, "--rate", "7/s", "--timeout", "1s", "--require", "service>=95%")
    assert order.model == OpenModel(7, 5, Arrivals.CONSTANT, 0)
    assert order.timeout == 1
    assert [requirement.text for requirement in order.requirements] == ["service>=95%"]
    path.write_text(path.read_text().replace('rate = "20/s", duration = "5s"', 'shape = "5/s 2s"'))
    order = planned(monkeypatch, "--rate", "7/s", "--duration", "1s")
    assert order.model == OpenModel(7, 1, Arrivals.CONSTANT, 0)
    assert planned(monkeypatch, "--threads", "3").model == ClosedModel(3, 10, 1, lockstep=False, seed=0)
    assert planned(monkeypatch, "--shape", "10/s 2s, 20/s 1s").model == OpenModel(
        40 / 3, 3, Arrivals.CONSTANT, 0, "10/s 2s, 20/s 1s"
    )


@pytest.mark.parametrize("words", [["--lang", "fr", "load"], ["load", "--lang", "fr"], ["load", "--lang=fr"]])
def test_a_language_that_there_is_not_is_refused_wherever_it_stands(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(lambda **how: main.main(words, **how)) == Exit.USAGE
    assert "'fr' no es ninguno de estos valores: 'es', 'en'." in capsys.readouterr().err


def test_what_is_no_time_is_refused_in_english_too() -> None:
    with language.use_language("en"), pytest.raises(click.UsageError, match=f"“x” must be a time .* 3,600{THIN}s"):
        Seconds(0, 3_600).convert("x", None, None)


def test_a_full_disk_is_a_sentence_and_no_defect(capsys: pytest.CaptureFixture[str]) -> None:
    @click.command()
    def full() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    assert run(lambda **how: full.main([], **how)) == Exit.UNAVAILABLE
    assert capsys.readouterr().err == "No se puede seguir: disco lleno.\n"


def test_a_defect_ends_with_70_and_not_with_the_code_of_a_requirement_that_is_not_met() -> None:
    @click.command()
    def broken() -> None:
        raise ZeroDivisionError

    assert run(lambda **how: broken.main([], **how)) == Exit.INTERNAL
