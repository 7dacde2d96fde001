"""CI repeats up to three failed tests of a complete run, and forgives nothing else."""

import shutil
import subprocess
import sys

import pytest

from comun.installation import ROOT

HEADER = """
import os, pathlib, pytest
def is_first_run(name):
    with open("runs", "a") as file:
        print(name, file=file)
    return pathlib.Path("runs").read_text().split().count(name) == 1
"""
PASSING = "def test_passing(): is_first_run('passing')\n"
FLAKY = "def test_flaky(): assert not is_first_run('flaky'), 'too slow'\n"
FLAKY_SETUP = """
@pytest.fixture
def server(request):
    if is_first_run(request.param[0]):
        raise OSError(f"no port for {request.param}")
@pytest.mark.parametrize("server", %r, indirect=True)
def test_setup(server): pass
"""
PARALLEL = ("-p", "xdist.plugin", "-n1", "--dist=loadfile", "--max-worker-restart=0")


class Stage:
    """A folder in which pytest runs generated tests, as the extended stage does."""

    def __init__(self, folder):
        self.folder = folder
        self.report = folder / "report.txt"
        self._outcomes = []
        (folder / "pytest.ini").touch()
        (folder / "tools").mkdir()
        shutil.copy(ROOT / "tools" / "repeat_failures.py", folder / "tools")

    def run_tests(self, *options, **sources):
        for name, source in sources.items():
            (self.folder / f"{name}.py").write_text(HEADER + source)
        self._outcomes.append(f"{len(self._outcomes)}.json")
        plugin = ("-p", "tools.repeat_failures", f"--outcome={self._outcomes[-1]}")
        self._run_module("pytest", *plugin, *options, *(f"{name}.py" for name in sources))

    def repeat_failures(self):
        return self._run_module("tools.repeat_failures", self.report, *self._outcomes)

    def list_runs(self):
        return sorted((self.folder / "runs").read_text().split())

    def _run_module(self, *words):
        environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": self.folder}
        return subprocess.call([sys.executable, "-m", *words], cwd=self.folder, env=environment)


@pytest.fixture
def stage(tmp_path):
    return Stage(tmp_path)


def test_three_tests_that_fail_once_pass_and_are_reported_with_their_first_errors(stage):
    stage.run_tests(*PARALLEL, test_main=PASSING + FLAKY_SETUP % ["a b", "c::ñ"])
    stage.run_tests(test_image=FLAKY)

    assert stage.repeat_failures() == 0
    assert stage.list_runs() == ["a", "a", "c", "c", "flaky", "flaky", "passing"]
    report = stage.report.read_text()
    assert "test_main.py::test_setup[a b]\nE           OSError: no port for a b\n" in report
    assert "no port for c::ñ" in report
    assert "test_image.py::test_flaky\nE   AssertionError: too slow\n" in report
    assert "test_passing" not in report


@pytest.mark.parametrize("second_run", ["assert False", "pytest.skip()"])
def test_a_test_that_does_not_pass_alone_fails_after_one_repetition(stage, second_run):
    stage.run_tests(test_main=f"def test_it():\n assert not is_first_run('it')\n {second_run}\n")

    assert stage.repeat_failures() == 1
    assert stage.list_runs() == ["it", "it"]
    assert not stage.report.exists()


def test_four_failures_in_two_runs_together_are_not_repeated(stage):
    stage.run_tests(test_main=FLAKY_SETUP % ["a", "b", "c"])
    stage.run_tests(test_image=FLAKY)

    assert stage.repeat_failures() == 1
    assert stage.list_runs() == ["a", "b", "c", "flaky"]


@pytest.mark.parametrize(
    ("options", "source"),
    [
        pytest.param(PARALLEL, "import nothing", id="collection error"),  # xdist runs the other files all the same
        pytest.param(PARALLEL, "def test_it(): os._exit(1)", id="crashed worker"),
        pytest.param(["--maxfail=1"], PASSING, id="stopped early"),
        pytest.param([], "def test_it(): os._exit(1)", id="killed"),
    ],
)
def test_nothing_is_repeated_after_an_incomplete_run(stage, options, source):
    stage.run_tests(*options, test_first=FLAKY, test_second=source)

    assert stage.repeat_failures() == 1
    assert stage.list_runs() == ["flaky"]
