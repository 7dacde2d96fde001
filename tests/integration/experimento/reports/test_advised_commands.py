"""The commands that a report advises work as printed."""

import html
import re
import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from comun.installation import ROOT
from experimento.cli import load
from experimento.exits import Exit
from experimento.reports import advice, formats
from experimento.system.file.schema import Request
from experimento.system.reading import read_system
from experimento.system.request.answers import Answer, read_answer
from experimento.workload.load import OpenModel
from experimento.workload.next_step import describe_next_step
from experimento.workload.run import RunSpec
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support import forks
from tests.support.made_run import make_run
from tests.support.stub import serving


def list_commands(run, *requirements):
    page = formats.render(judged(run, *requirements), "html")
    return [html.unescape(command) for command in re.findall("<pre[^>]*><code>(.*?)</code>", page)]


def read_arguments(command):
    return shlex.split(command.rpartition("experimento ")[2])


def run_command(arguments, folder):
    argv = [sys.executable, "-m", "experimento", *arguments, "--runs", str(folder)]
    return forks.run(argv, cwd=ROOT)


@pytest.fixture
def experiment(tmp_path):
    with serving("ok") as stub:
        file = tmp_path / "my shop.toml"
        file.write_text(f'name = "shop"\n[put]\nurl = "{stub.url}"\n')
        yield str(file)


def test_the_open_load_of_a_closed_run_is_judged_by_time(experiment, tmp_path):
    run = make_run(100, gap=9_000, model="closed", system_options=["--experiment", experiment])
    result = run_command(read_arguments(list_commands(run, "service>=90%")[-1]), tmp_path)
    assert result.returncode == Exit.MET, result.stderr
    assert "del tiempo: cumple" in result.stdout


def test_the_load_for_longer_outages_is_long_enough_to_prove_the_requirement():
    (command,) = list_commands(make_run(100, gap=100_000, url="http://127.0.0.1:5001/status"), "service>=90%")
    options = load.command.make_context("load", read_arguments(command)[1:]).params
    assert options["url"] == "http://127.0.0.1:5001/status"
    size = round(options["rate"] * options["duration"])
    run = make_run(size, gap=round(1e6 / options["rate"]), model="open", outage=options["outage"].text)
    assert judged(run, *options["texts"])["exit"] == Exit.MET


def test_the_longest_advised_load_is_a_valid_one():
    load.command.make_context("load", ["--rate", "1/s", "--duration", f"{advice.LONGEST_ADVISED}s"])


def test_the_advised_capacity_search_keeps_the_requirement_that_failed(experiment, tmp_path):
    options = ["--experiment", experiment, "--require", "p50<0.001ms"]
    result = run_command(["load", "--rate", "50/s", "--duration", "1s", *options], tmp_path)
    assert read_arguments(result.stdout.splitlines()[-1]) == ["capacity", *options]


def test_the_report_of_another_system_names_its_file(experiment, tmp_path):
    result = run_command(["load", "--threads", "1", "--requests", "1", "--experiment", experiment], tmp_path)
    (command,) = (line for line in result.stdout.splitlines() if "load --rate" in line)
    assert read_arguments(command)[-2:] == ["--experiment", experiment]


def read_next_step(run, experiment):
    spec = RunSpec(read_system(Path(experiment), {}.get), OpenModel(20, 10), timeout=1)
    step = describe_next_step(judged(run, "p95<500ms"), spec, "python -m experimento", ["load", "--duration", "10s"])
    return read_arguments(step)


def test_an_unjudged_redirect_names_its_cures_and_the_check(experiment):
    answer = Answer(200, diverted="301 → /" + "x" * 59)
    outcome, _id, reason = read_answer(answer, Request(status=[200]), "id")
    assert reason.endswith("Corrija url. Solo si es el éxito, use status, where o text en [request]")
    run = make_run(200, fails=lambda _number: True)
    records = [record._replace(outcome=outcome, client_limit=True) for record in run.records]
    assert read_next_step(replace(run, records=records), experiment) == ["check", "--experiment", experiment]


def test_the_load_advised_after_one_outage_proves_the_requirement_despite_it(experiment):
    def freeze(seconds):
        return make_run(20 * seconds, gap=50_000, model="open", fails=lambda number: 60 <= number < 90)

    duration = read_next_step(freeze(10), experiment)[-1]
    assert judged(freeze(int(duration.removesuffix("s"))), "p95<500ms")["exit"] == Exit.MET


def test_an_exhausted_search_ends_with_a_longer_one(experiment, tmp_path):
    options = ["--experiment", experiment, "--require", "p50<0.001ms", "--pause", "0", "--duration", "1s"]
    result = run_command(["capacity", "--start", "4", "--probes", "1", *options], tmp_path)
    advised = read_arguments(result.stdout.splitlines()[-1])
    assert advised == ["capacity", *options, "--runs", str(tmp_path), "--start", "2", "--probes", "12"]
