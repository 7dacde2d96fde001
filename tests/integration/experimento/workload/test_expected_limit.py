"""`test_monitor.py` judges the limit that its constant or `--require` gives."""

import itertools
import json
import re

import pytest

import test_monitor
from experimento.__main__ import run
from experimento.exits import Exit
from tests.support.stub import Handler, serving


@pytest.fixture
def run_test(tmp_path, monkeypatch):
    """Send 100 requests to a server that fails every tenth, and return the exit code."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    monkeypatch.setenv("LOGS_DIR", str(tmp_path))
    numbers = itertools.count()

    class Flaky(Handler):
        def do_GET(self):
            if self.path == "/status" and next(numbers) % 10 == 5:
                self.answer(503, {})
            else:
                super().do_GET()

    def run_test(expected, *options):
        monkeypatch.setattr(test_monitor, "EXPECTED", expected)
        words = ["--url", server.url, "--threads", "1", "--requests", "100", "--pause", "0", *options]
        return run(lambda **settings: test_monitor.command.main(words, **settings))

    with serving("ok", Flaky) as server:
        yield run_test


@pytest.mark.parametrize(
    ("expected", "options", "judged", "code"),
    [
        (20, [], "service>=20%", Exit.MET),
        (99.999, [], "service>=99.999%", Exit.NOT_MET),
        (99, ["--require", "service>=20%"], "service>=20%", Exit.MET),
        (20, ["--require", "service>=99.9%"], "service>=99.9%", Exit.NOT_MET),
    ],
)
def test_the_seventh_line_and_the_verdict_share_the_limit(
    run_test, tmp_path, capsys, *, expected, options, judged, code
):
    assert run_test(expected, *options) == code
    output = capsys.readouterr()
    assert f"90.0%\nEl sistema {'cumple' if code == Exit.MET else 'no cumple'} con" in output.out
    assert ("no usa EXPECTED" in output.err) == (expected != 99 and bool(options))
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert [requirement["text"] for requirement in summary["requirements"]] == [judged]
    assert code == Exit.MET or f"capacity --require '{judged}'" in output.out


@pytest.mark.parametrize(
    ("expected", "requirement", "code", "next_line"),
    [
        (20, "failed==0", Exit.NOT_MET, ""),  # the percentage is enough, but the line follows the verdict
        (99, "failed<=10", Exit.MET, "Esa línea exige que se acepte el 99.%.*: failed<=10"),
        (99, "failed==0", Exit.NOT_MET, ""),  # they agree
    ],
)
def test_the_next_line_says_why_the_seventh_disagrees_with_the_verdict(
    run_test, capsys, *, expected, requirement, code, next_line
):
    assert run_test(expected, "--require", requirement) == code
    assert re.search(f"no cumple con la disponibilidad esperada\n{next_line}\n", capsys.readouterr().out)


@pytest.mark.parametrize("expected", [100, 0.999, -1, (99, 9), "99", None, float("nan")])
def test_a_limit_that_cannot_be_judged_is_refused_before_the_load(run_test, tmp_path, capsys, expected):
    assert run_test(expected) == Exit.USAGE
    assert f"EXPECTED = {expected!r} en test_monitor.py" in capsys.readouterr().err
    assert not (tmp_path / "runs").exists()
