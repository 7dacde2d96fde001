"""`start` begins in the folder in which its process was launched, wherever that process has moved since."""

import os
import shlex

import pytest

from experimento.discovery.vault import Vault
from experimento.processes.command_line import build_start_command
from experimento.processes.launch_folder import explain_wrong_folder, find_launch_folder
from experimento.processes.machine import LocalProcess


@pytest.fixture
def project(tmp_path):
    for name in ("venv/bin/celery", "gunicorn.conf.py", "run.sh", "moving.py", "src/shop.py", "src/api/wsgi.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "worker").mkdir()
    (tmp_path / "current").symlink_to("src/api")
    return tmp_path


def make_process(project, command, cwd, shell_folder, **variables):
    if shell_folder:
        variables["PWD"] = str(project / shell_folder)
    words = tuple(shlex.split(command.replace("PROJECT", str(project))))
    return LocalProcess(os.getpid(), words, project / cwd, variables)


@pytest.mark.parametrize(
    ("command", "cwd", "shell_folder", "launch_folder"),
    [
        ("celery --workdir src -A shop worker", "src", ".", "."),
        ("celery --workdir=src -A shop worker", "src", "", "."),  # no shell launched it
        ("celery --workdir src -A shop worker", "src", "worker", "."),  # a program launched it elsewhere
        ("celery --workdir ../src -A shop worker", "src", "worker", "worker"),
        ("celery --workdir . -A shop worker", "src", ".", "src"),
        ("python venv/bin/celery --workdir PROJECT/src -A shop worker", "src", ".", "."),
        ("gunicorn --chdir src/api wsgi", "src/api", "", "."),
        ("gunicorn --chdir current wsgi", "src/api", ".", "."),  # a link
        ("uwsgi --chdir=api --module wsgi", "src/api", "src", "src"),
        ("granian --working-dir src shop:app", "src", ".", "."),
        ("gunicorn -c gunicorn.conf.py shop:app", "src", ".", "."),  # that file has `chdir`
        ("celery -A moving:app worker", "src", ".", "."),  # it calls `os.chdir`
        ("sh run.sh", "src", ".", "."),  # it has `cd`
        ("sh -c 'cd src; celery -A shop worker'", "src", ".", "."),
        ("sh -c 'celery --workdir src -A shop worker; true'", ".", ".", "."),  # only its child moves
        ("celery -A shop worker", "src", ".", "src"),  # as after `Popen(cwd="src")`
    ],
)
def test_the_launch_folder_is_found(project, command, cwd, shell_folder, launch_folder):
    assert find_launch_folder(make_process(project, command, cwd, shell_folder)) == project / launch_folder


def test_a_module_on_pythonpath_does_not_show_where_a_process_was_launched(project):
    process = make_process(project, "celery -A moving:app worker", "src", ".", PYTHONPATH=str(project))
    assert find_launch_folder(process) == project / "src"


def test_a_path_that_the_program_opens_after_it_has_moved_stays_absolute(project):
    command = "PROJECT/venv/bin/celery --workdir src worker --logfile=PROJECT/worker.log"
    process = make_process(project, command, "src", ".", CELERY_ACCOUNTING_DIR=str(project / "src"))
    start = build_start_command(process, project, Vault({}.get), {}, keeps_path=True)
    assert start.startswith("exec env")
    assert f"CELERY_ACCOUNTING_DIR={project}/src " in start
    assert f" venv/bin/celery --workdir src worker --logfile={project}/worker.log" in start


@pytest.mark.parametrize(
    ("start", "missing"),
    [
        ("cd ./src && exec env \\\n  A=1 celery --workdir src -A shop worker >>log 2>&1", "src"),
        ("cd ./src && exec env gunicorn -c gunicorn.conf.py shop:app", "gunicorn.conf.py"),
        ("cd ./src && exec env sh -c 'cd src && celery worker'", "src"),
        ("cd ./src && exec env python venv/bin/celery --workdir PROJECT/src worker", "venv/bin/celery"),
        ("cd ./src && exec env celery --workdir PROJECT/src -A shop worker", ""),
        ("cd ./src && exec celery -A shop worker", ""),
        ("exec celery --workdir src -A shop worker", ""),
        ("cd ./src && cd .. && celery --workdir src -A shop worker", ""),
    ],
)
def test_only_a_start_that_lacks_something_in_its_folder_is_refused(project, start, missing):
    running = make_process(project, "a title", "src", ".")
    why = explain_wrong_folder(start.replace("PROJECT", str(project)), project, running)
    assert f"no existe «{missing}», y el proceso se lanzó en «.»" in why if missing else not why
