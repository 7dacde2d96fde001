"""What real commands record about a system, and what they leave out."""

import json
import os
import shlex
import subprocess
import sys

import pytest

from comun.installation import ROOT
from experimento.exits import Exit
from tests.support.raw_server import answering, response

pytestmark = pytest.mark.extended
LOAD = "--experiment experiment.toml --rate 20/s --duration 1s"
FILE = """
name = "shop"
[put]
url = "URL"
body = { llave = "tr0mpeta-azul", credencial = "tr0mpeta-azul", pswd = "tr0mpeta-azul" }
[[fault]]
name = "crash"
lasts = "1s"
inject = "true || echo 'tr0mpeta-azul' | sudo -S systemctl stop api"
undo = "true || supervisorctl -p tr0mpeta-azul start api"
"""


@pytest.fixture
def folder(tmp_path):
    """A system's folder, whose name is not UTF-8."""
    path = tmp_path / os.fsdecode(b"r\xe9plica")
    path.mkdir()
    (path / "app.py").write_text("serve()\n")
    with answering(response(b"ok")) as server:
        (path / "experiment.toml").write_text(FILE.replace("URL", server.url))
        yield path


def run(folder, script):
    command = f'experimento() {{ {shlex.quote(sys.executable)} -m experimento "$@"; }}\n{script}'
    folders = {"VAR_DIR": str(folder / "var"), "RUNS_DIR": str(folder / "runs"), "PYTHONPATH": str(ROOT)}
    done = subprocess.run(["sh", "-c", command], cwd=folder, env=os.environ | folders, capture_output=True, check=False)
    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE), done.stdout + done.stderr


def read_plan(folder, pattern="latest"):
    (path,) = (folder / "runs").glob(f"{pattern}/run.json")
    return json.loads(path.read_text())


def test_no_export_is_part_of_the_system(folder):
    script = f"""
        experimento load {LOAD} > first.txt
        experimento report --out before.md
        experimento report --format markdown | tee teed.md
        experimento compare runs/latest runs/latest --out same.txt
        for form in csv junit json; do experimento report --format $form | cat > piped.$form; done
        experimento compare runs/latest runs/latest --format json | cat > same.json
        cp runs/latest/report.html before.html
        echo 'a,b' > data.csv
        experimento load {LOAD} 2>&1 | tee second.txt
    """
    run(folder, script)
    files = read_plan(folder)["system_files"]
    assert sorted(files["digests"]) == ["app.py", "data.csv"]
    assert len(files["left_out"]) == 13  # ten exports, the experiment file, var and runs
    assert "written" not in files


def test_a_fault_stores_no_password_and_names_an_edit(folder):
    file = folder / "experiment.toml"
    file.write_text(file.read_text().replace('inject = "', 'inject = "echo retry >> app.py; '))
    run(folder, 'experimento faults run crash --experiment "$PWD/experiment.toml" --rate 20/s --duration 6s')
    assert read_plan(folder, "*/crash/latest")["system_files"]["edited"] == ["app.py"]
    stored = {path.name: path.read_bytes() for path in (folder / "runs").rglob("*") if path.is_file()}
    assert "app.py cambió durante la carga" in stored["report.html"].decode()
    assert [name for name, content in stored.items() if b"tr0mpeta" in content] == []


def test_an_address_that_is_not_utf8_is_percent_encoded(folder):
    with answering(response(b"ok")) as server:
        address = server.url.rstrip("/")
        run(folder, f"experimento load {LOAD} --url {address}/caf\udce9; experimento report")
    assert {request.path for request in server.received} == {"/status/caf%E9"}
    assert read_plan(folder)["url"] == f"{address}/***"
