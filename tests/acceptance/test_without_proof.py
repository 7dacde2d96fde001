"""The suite and its tools work without the folder `celery_proof`."""

import shutil
import subprocess

from comun.installation import ROOT
from experimento.exits import Exit
from tests.support.edited_project import copied
from tests.support.waiting import wait_until

LOAD = "--rate 20/s --duration 2s --require lost==0"


def run(project, command):
    """Start a new interpreter. A forked one has the proof loaded already."""
    words = command.split()
    return subprocess.run(words, cwd=project.folder, env=project.env, capture_output=True, text=True, check=False)


def test_the_experiment_the_tools_and_the_watcher_work_without_the_proof(tmp_path):
    with copied(tmp_path) as project:
        shutil.copy(ROOT / "test_monitor.py", tmp_path)
        project.append("celery_proof/__init__.py", "")  # it hides the checkout's package, which venv/ links to
        project.append("targets.toml", f'[[target]]\nname = "own"\nurl = "http://127.0.0.1:{project.port}/health/live"')
        project.up("python -m experimento up --targets targets.toml")
        wait_until(lambda: project.get("/api/targets/own").json()["state"] == "up", 30)

        for command in (
            "python test_monitor.py --threads 2 --requests 2 --require lost==0",
            f"python -m experimento load {LOAD} --runs before",
            f"python -m experimento load {LOAD} --runs after",
            "python -m experimento report before/latest",
            "python -m experimento faults run receptor-down --here --rate 20/s --require lost==0",
        ):
            done = run(project, command)
            assert done.returncode == Exit.MET, done.stdout + done.stderr
        compared = run(project, "python -m experimento compare before/latest after/latest")
        assert "Antes: cumple. Después: cumple." in compared.stdout + compared.stderr

        assert "diagnose" not in run(project, "python -m experimento --help").stdout
        for command in ("diagnose", "report --diagnosis"):
            refused = run(project, f"python -m experimento {command}")
            assert refused.returncode == Exit.USAGE
            assert "necesita la carpeta celery_proof/" in refused.stderr
        assert run(project, "python -m experimento report --diagnosis").returncode == Exit.USAGE
