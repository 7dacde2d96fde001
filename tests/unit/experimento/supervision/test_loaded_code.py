"""A run records the code that its processes started with, whatever is on disk."""

import json
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from experimento.supervision import provenance, shipped_code
from experimento.supervision.loaded_code import CodeRecorder, describe_loaded_code
from experimento.supervision.plan import WORKERS, ChildSpec

TASKS = "receptor_de_callcenter/tasks.py"
VOTER = "examples/voting/voter.py"
SHIPPED = {
    "receptor_de_callcenter/app.py": "from receptor_de_callcenter import (\n    tasks,\n)\n",
    TASKS: "from comun.clock import TICK\nTRIES = 1\n",
    "log_manager/app.py": "from comun.clock import TICK\n",
    "comun/clock.py": "TICK = 1\n",
    "receptor_de_callcenter/example.py": "SHARE = 0.9\n",
    VOTER: "QUORUM = 2\n",
}
CALLCENTER = ChildSpec("callcenter", ("celery", "-A", "receptor_de_callcenter.app.celery"), WORKERS, bool, "callcenter")
LOGS = ChildSpec("logs", ("celery", "--app=log_manager.app"), WORKERS, bool, "logs")
LOAD_START = 10.0


class Suite:
    """A small project outside git, with the recorder of its supervisor."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for name, source in SHIPPED.items():
            self.append(name, source)
        shipped_code.DIGESTS.write_text(shipped_code.render_digests(root))
        shipped_code.ORIGINALS.write_text(shipped_code.render_originals(root))
        self.recorder = CodeRecorder(root, [{"PAYMENTS_TOKEN": "from-the-environment"}], root)
        self.start(CALLCENTER)
        self.start(LOGS)

    def append(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / name).open("ab") as file:
            file.write(text.encode())

    def start(self, spec: ChildSpec, at: float = 1.0) -> dict[str, Any]:
        self.recorder.record(spec.name, self.recorder.scan(spec, at))
        return self.describe()

    def describe(self) -> dict[str, Any]:
        return describe_loaded_code(self.root, LOAD_START, self.root)


@pytest.fixture
def suite(tmp_path, monkeypatch):
    monkeypatch.setattr(shipped_code, "DIGESTS", tmp_path / "digests.txt")
    monkeypatch.setattr(shipped_code, "ORIGINALS", tmp_path / "originals.txt")
    return Suite(tmp_path)


def test_an_edit_counts_once_a_process_that_uses_it_has_restarted(suite):
    shipped = suite.describe()
    suite.append(TASKS, "TRIES = 3\r\n")
    assert suite.start(LOGS) == {**shipped, "unloaded_files": [TASKS]}
    edited = suite.start(CALLCENTER)
    assert edited["code"] != shipped["code"]
    assert edited["edits"][0]["diff"].endswith("\n TRIES = 1\n+TRIES = 3")
    assert edited["unloaded_files"] == edited["reloaded_files"] == []
    (suite.root / TASKS).write_text(SHIPPED[TASKS], newline="\r\n")
    assert suite.describe() == {**edited, "unloaded_files": [TASKS]}
    assert suite.start(CALLCENTER) == shipped


def test_a_shared_file_is_unloaded_until_every_process_has_it(suite):
    suite.append("comun/clock.py", "TICK = 2\n")
    assert suite.start(CALLCENTER)["unloaded_files"] == ["comun/clock.py"]
    assert suite.start(LOGS)["unloaded_files"] == []
    (edit,) = suite.describe()["edits"]
    assert (edit["file"], edit["diff"]) == ("comun/clock.py", "")  # no copy, and no git


def test_a_restart_during_the_load_is_noted_only_if_it_brings_other_code(suite):
    assert suite.start(CALLCENTER, LOAD_START + 1)["reloaded_files"] == []
    suite.append(TASKS, "TRIES = 3\n")
    suite.start(CALLCENTER, LOAD_START + 2)
    assert suite.start(CALLCENTER, LOAD_START + 3)["reloaded_files"] == [TASKS]


def test_only_imported_new_files_are_stored(suite):
    suite.append(TASKS, "def vote():\n    from . import voting\n'''\nimport notes\n'''\n")
    suite.append("receptor_de_callcenter/voting.py", "import os, breaker\n")
    for name in ("breaker.py", "notes.py", "receptor_de_callcenter/old.py"):
        suite.append(name, "LIMIT = 5\n")
    edits = suite.start(CALLCENTER)["edits"]
    assert [edit["file"] for edit in edits] == ["breaker.py", TASKS, "receptor_de_callcenter/voting.py"]


def test_a_module_that_the_receptors_model_names_is_recorded(suite):
    suite.append("receptor_de_callcenter/mine.py", "def ask(): ...\n")
    recorder = CodeRecorder(suite.root, [{"RECEPTOR_MODEL": "python:receptor_de_callcenter.mine:ask"}], suite.root)
    assert list(recorder.scan(CALLCENTER, 0).edits) == ["receptor_de_callcenter/mine.py"]


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_committed_edit_is_compared_with_the_shipped_file(suite):
    git = "git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false"
    script = f"git init && git add . && {git} commit -m a && echo TICK = 2 > comun/clock.py && {git} commit -am b"
    subprocess.run(["sh", "-c", script], cwd=suite.root, check=True, capture_output=True)
    assert suite.start(LOGS)["edits"][0]["diff"].endswith("-TICK = 1\n+TICK = 2")


@pytest.mark.parametrize(
    "code",
    [
        'PASSWORD = "hunter2222"',
        'LLAVE = "hunter2222"',
        'CREDENCIALES = ("ana", "hunter2222")',
        "# mi contraseña es hunter2222",
        'CLAVE = "hunter2222"',
        'contraseña = "hunter2222"',
        'API_KEY: str = (\n    "hunter2222"\n    "hunter3333"\n)',
        'PRIVATE_KEY = """\nhunter2222\nhunter3333\n"""',
        'value = os.getenv("API_TOKEN", "hunter2222")',
        'get(url, auth=("ana", "hunter2222"))',
        'headers = {"X-Api-Key": "hunter2222"}',
        "# redis://ana:hunter2222@db/0",
        'pay("hunter2222AbCdEfGh1234567890")',
        'pay("from-the-environment")',
    ],
)
def test_no_secret_is_stored(suite, code):
    suite.append(TASKS, f"{code}\nTRIES = 3\n")
    stored = json.dumps(suite.start(CALLCENTER))
    assert "+TRIES = 3" in stored
    assert "hunter" not in stored
    assert "from-the" not in stored


def test_a_long_diff_is_cut_without_showing_half_a_secret(suite):
    suite.append(TASKS, f'PASSWORD = "{"hunter" * 50}"\n' + f'pay("{"hunter" * 50}")\n' * 1_200)
    diff = suite.start(CALLCENTER)["edits"][0]["diff"]
    assert "hunter" not in diff
    assert diff.splitlines()[-1].startswith("… (+")


def test_a_file_is_read_by_its_coding_line(suite):
    (suite.root / TASKS).write_bytes('# coding: latin-1\nCONTRASEÑA = "tr0mpeta-azul"\n'.encode("latin-1"))
    assert suite.start(CALLCENTER)["edits"][0]["diff"].endswith('\n+CONTRASEÑA = "***"')


def test_a_download_without_git_has_the_diff_of_the_receptors_example(suite):
    suite.append(TASKS, "from . import example\n")
    suite.append("receptor_de_callcenter/example.py", "SHARE = 1\n")
    assert suite.start(CALLCENTER)["edits"][0]["diff"].endswith(" SHARE = 0.9\n+SHARE = 1")


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
@pytest.mark.parametrize("has_repository", [True, False])
def test_a_file_that_git_ignores_is_named_and_not_shown(suite, has_repository, tmp_path_factory):
    names = ["secretos.py", "local/a.py", "comun/mine_private.py", "comun/x.py", "comun/local.py", "x.py", "shown.py"]
    suite.append(".gitignore", "# mine\r\nsecretos.py\r\n/local/\r\n**/*_private.py\r\n")
    suite.append("comun/.gitignore", "/x.py\n")
    for name in names:
        suite.append(name, 'ANA = "trompeta"\n')
        suite.append(TASKS, f"import {name.removesuffix('.py').replace('/', '.')}\n")
    repository = suite.root if has_repository else tmp_path_factory.mktemp("elsewhere")
    subprocess.run(["git", "init", str(repository)], check=True, capture_output=True)
    ask_git = ["git", f"--git-dir={repository}/.git", "--work-tree=.", "check-ignore", *names]
    ignored = subprocess.run(ask_git, cwd=suite.root, check=True, capture_output=True, text=True).stdout.split()

    edits = {edit["file"]: edit for edit in suite.start(CALLCENTER)["edits"]}
    assert ignored == names[:4]
    assert [name for name in names if edits[name].get("is_ignored")] == ignored
    assert [name for name in names if "ANA" not in edits[name]["diff"]] == ignored


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ("python replica.py 1 --log out.log", ["replica.py", "votes.py"]),  # not a file that it writes
        ("python -m shop", ["shop/__init__.py", "shop/__main__.py"]),
        ("gunicorn shop.web:app", ["shop/__init__.py", "shop/web.py", "votes.py"]),
        ("nginx --config=proxy.conf", ["proxy.conf"]),
    ],
)
def test_the_files_that_a_service_names_are_recorded_without_their_content(suite, command, named):
    sources = {"replica.py": "import os, votes\n", "shop/web.py": "from votes import COUNT\n"}
    for name in (
        "replica.py",
        "votes.py",
        "shop/__init__.py",
        "shop/__main__.py",
        "shop/web.py",
        "proxy.conf",
        "out.log",
    ):
        suite.append(f"mine/{name}", sources.get(name, "COUNT = 3\n"))
    service = ChildSpec("mine", tuple(command.split()), WORKERS, bool, is_service=True, directory=suite.root / "mine")
    shipped = suite.describe()
    before = suite.start(service)
    assert list(before["named_files"]) == [f"mine/{name}" for name in named]
    assert before == {**shipped, "named_files": before["named_files"]}

    suite.append(f"mine/{named[-1]}", "COUNT = 5\n")
    assert suite.describe()["unloaded_files"] == [f"mine/{named[-1]}"]
    after = suite.start(service, LOAD_START + 1)
    assert after["reloaded_files"] == [f"mine/{named[-1]}"]
    assert after["named_files"] != before["named_files"]


@pytest.mark.parametrize("setting", ["RECEPTOR_MODEL", "TARGETS"])
def test_an_edit_of_the_voter_is_recorded_apart_from_the_roles_code(suite, setting):
    model = "python:examples.voting.voter:vote"
    suite.append("targets.toml", f'[targets.vote]\nurl = "{model}"\n')
    environment = {setting: model if setting == "RECEPTOR_MODEL" else str(suite.root / "targets.toml")}
    suite.recorder = CodeRecorder(suite.root, [environment], suite.root)
    before = suite.start(CALLCENTER)
    suite.append(VOTER, "QUORUM = 1\n")
    after = suite.start(CALLCENTER)
    assert before["named_files"][VOTER] != after["named_files"][VOTER]
    assert (before["code"], before["edits"], before["named_edits"]) == (after["code"], after["edits"], [])
    assert after["named_edits"][0]["diff"].endswith("+QUORUM = 1")


def test_the_code_is_unknown_without_a_record(suite):
    suite.recorder.withdraw()
    assert suite.describe() == {}


def test_services_and_extra_workers_are_recorded_without_secrets(tmp_path):
    spare = ChildSpec(
        "spare", ("/opt/bin/serve", "trompeta", "--password", "hunter2222"), WORKERS, bool, is_service=True
    )
    described = provenance.describe_services([CALLCENTER, replace(CALLCENTER, name="callcenter-2"), spare], tmp_path)
    assert described["services"] == {"callcenter-2": " ".join(CALLCENTER.argv), "spare": "serve *** --password ***"}
    assert described["service_digests"].keys() == described["services"].keys()
