"""A verdict that rests on responses that were left early says so, and its advice has them read whole."""

import json
import re
import sys
from itertools import chain, repeat

import pytest

from tests.integration.experimento.workload.test_downloads import CLOSE, MEGABYTE, serving
from tests.integration.observatorio.probes.test_ordinary_sites import CHUNKED, head
from tests.support import forks

pytestmark = pytest.mark.extended
CHUNK = b"%x\r\n%s\r\n" % (len(MEGABYTE), MEGABYTE)
VIDEO_HEAD = head(CLOSE, CHUNKED, "Content-Type: video/mp4")
DYING_VIDEO = [VIDEO_HEAD, *[CHUNK] * 5]  # it lacks the last chunk
NOTE = "(respuestas leídas en parte)"
REQUIRE = ("--require", "service>=20%")
LOAD = ("load", "--threads", "2", "--requests", "24", "--pause", "0", *REQUIRE)


@pytest.fixture
def run_command(tmp_path):
    def run(url, *words, more=""):
        file = tmp_path / "experiment.toml"
        file.write_text(f'name = "video"\n[put]\nurl = "{url}"\n{more}\n')
        options = [file] if words == ("check",) else ["--experiment", file, "--runs", tmp_path]
        done = forks.run([sys.executable, "-m", "experimento", *words, *map(str, options)])
        return done.returncode, " ".join(done.stdout.split())

    return run


def read_summary(folder):
    return json.loads((folder / "latest" / "summary.json").read_text())


def test_a_video_that_dies_is_partly_read_and_fails_with_the_advice(run_command, tmp_path):
    with serving(DYING_VIDEO) as (url, _sizes):
        code, output = run_command(url, *LOAD)
        assert code == 0
        assert f"Veredicto: Cumple {NOTE}" in output
        summary = read_summary(tmp_path)
        assert summary["requests"]["partly_read"] == 48

        advice = re.search(r"añada a \[put\]: (\w+ = \w+)", output)[1]
        code, output = run_command(url, *LOAD, more=advice)
    assert code == 1
    assert "en parte" not in output
    assert read_summary(tmp_path)["service"]["good"] == 0


def test_a_whole_video_is_served_without_a_note_if_it_is_read_whole(run_command):
    with serving([*DYING_VIDEO, b"0\r\n\r\n"]) as (url, _sizes):
        code, output = run_command(url, *LOAD, more="read_whole = true")
    assert code == 0
    assert "en parte" not in output


def test_check_passes_an_endless_stream_with_a_warning(run_command):
    with serving(chain([VIDEO_HEAD], repeat(CHUNK))) as (url, _sizes):
        code, output = run_command(url, "check")
    assert code == 0
    assert "1 respuesta se leyó en parte" in output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "document"),
    [
        (("faults", "run", "nothing", "--rate", "10/s"), "faults.json"),
        (
            ("capacity", "--by", "rate", "--start", "8", "--highest", "8", "--probes", "1", "--duration", "1s"),
            "capacity.json",
        ),
    ],
    ids=["faults", "capacity"],
)
def test_the_other_verdicts_have_the_note_and_the_advice(words, document, run_command, tmp_path):
    fault = '[[fault]]\nname = "nothing"\ninject = "true"\nundo = "true"\nlasts = "0.2s"\nrecovers = "1s"'
    with serving(DYING_VIDEO) as (url, _sizes):
        _code, output = run_command(url, *words, *REQUIRE, more=fault)
    path = next(tmp_path.rglob(document))
    assert "partly_read" in path.read_text()
    for report in (output, path.with_suffix(".html").read_text()):
        assert NOTE in report
        assert "read_whole = true" in report
