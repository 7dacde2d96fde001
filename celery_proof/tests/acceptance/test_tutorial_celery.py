"""Follow the engineer's tutorial to a passing proof, and write its output there and in diagnose.md."""

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from celery_proof.tests.support.ci_templates import read_github_job
from comun.installation import ROOT
from experimento.exits import Exit
from experimento.supervision.broker import find_binary
from tests.support.manual import Output, Page
from tests.support.servers import redis_server
from tests.support.waiting import running_for

pytestmark = pytest.mark.early
PORTS = [6379, 8000]
HEADLINE, REPORT = "^shop: ", "^(Informe|Report): "
SUMMARY = (HEADLINE, "^Celery ")
HIGH_LINES = ("^(Gravedad alta|High severity):", "^$")
FIRST_FINDING = (r"✕ 1\. Demo", r"(remedies\.md\)|repetición|repeat)\.$")
CHANGES = ("(Corregido|Fixed): ", "^$")


def start_and_diagnose(page: Page) -> Output:
    """Follow the tutorial up to its first proof. Return the diagnosis."""
    (programs := page.project.folder / "bin").mkdir()
    (programs / "redis-server").symlink_to(find_binary())
    env = page.project.env
    env |= {"PATH": f"{programs}:{env['PATH']}", "PORT": str(page.ports[8000])}
    env["BROKER_URL"] = f"redis://localhost:{page.ports[6379]}/0"  # the shop's default, with the test's port
    page.skip("pip install")  # PYTHONPATH has the package
    for command in ("cp -r", "redis-server", "start.sh"):
        page.run(command).keep()
    init = page.run(" init ").keep(("^(Se envía|Sending)", "^✓ (Tareas|Tasks)"))
    assert init.has("(Escrito|Written): ")
    assert init.has("store.charge → store.ship → store.tell")
    assert not init.has("CELERY_ACCOUNTING_PAUSES")  # the shop already has it
    assert str(page.project.folder / "shop") not in page.project.read("shop/experiment.toml")
    page.run(" check ").keep(("^(El archivo funciona|The file works)", " diagnose "))
    settle_durations(page)
    diagnosis = page.run(" diagnose ", Exit.NOT_MET).keep(HEADLINE)
    assert page.block("task_acks_late") in diagnosis.text
    return diagnosis


def settle_durations(page: Page) -> None:
    """Correct the lists of tasks as the page says. On a busy machine, `init` may time a brief task as long."""
    file = page.directory / "shop" / "experiment.toml"
    app = tomllib.loads(file.read_text())["app"]
    lists = page.block("brief_tasks")
    assert sorted(app["long_tasks"] + app["brief_tasks"]) == tomllib.loads(lists)["brief_tasks"]
    file.write_text(re.sub(r"(?m)^long_tasks = .*\nbrief_tasks = .*\n", lists, file.read_text()))


@pytest.mark.timeout(3_600)
@pytest.mark.page("tutorial-celery", ports=PORTS)
def test_the_engineer_reaches_a_passing_proof_that_also_passes_in_ci(page: Page, tmp_path: Path) -> None:
    diagnosis = start_and_diagnose(page)
    page.copy(diagnosis, "diagnose").keep((HEADLINE, None))
    losses = page.run("--prove", Exit.NOT_MET)
    losses.keep(HIGH_LINES, SUMMARY, FIRST_FINDING, r"✕ 2\. ", (r"· 3\. ", "^$"), REPORT)
    assert losses.has(r"✕ 1\. [^`]+`store\.charge`.*✕ 2\. [^`]+`store\.ship`")
    assert losses.has("(Reinicios|Restarts): 1"), losses.text
    assert not losses.has("Reiniciando|Restarting")
    accepted = page.run(" accept ").keep(("^(Aceptado ahora|Accepted now)", r"mails\.txt"), "^(Se añadió|Added) ")
    assert accepted.has("store.ship")
    fix_the_charge(page)
    shutil.copytree(ROOT / "deploy" / "ci", page.directory / "deploy" / "ci")
    for command in ("stop.sh", "kill", "mkdir", "cp deploy"):
        page.run(command).keep()
    if not page.is_written:
        run_ci_job(page, tmp_path / "runner" / "checkout")


def fix_the_charge(page: Page) -> None:
    """Follow step 5."""
    module = page.directory / "shop" / "store.py"
    charge = re.compile(r"@app.task.*\ndef charge.*\n(?: .*\n)+")
    with_bank = charge.sub(page.block("def bank"), module.read_text())
    module.write_text(re.sub(r"(?m)^app = Celery\(.*\n", lambda app: app[0] + page.block("task_acks_late"), with_bank))
    page.run("stop.sh").keep()
    repeats = page.run("--prove", Exit.NOT_MET).keep(CHANGES, FIRST_FINDING)
    assert repeats.has(r"✕ 1\. [^`]+`store\.charge`.*Idempotency-Key")

    module.write_text(charge.sub(page.block("Idempotency-Key"), module.read_text()))
    page.run("stop.sh").keep()
    page.run("--prove").keep(SUMMARY, ("^(No se probaron las carreras|Not tried: races)", None))


def run_ci_job(page: Page, checkout: Path) -> None:
    """Run the workflow on the committed files, in another folder and with another broker. Nothing is installed."""
    checkout.mkdir(parents=True)
    for pattern in ("*.py", "*.sh"):
        for path in (page.directory / "shop").glob(pattern):
            shutil.copy(path, checkout)
    tables = page.project.read("shop/experiment.toml").split("\n\n")
    (checkout / "experiment.toml").write_text("\n\n".join(one for one in tables if 'name = "broker"' not in one))
    shutil.rmtree(page.directory / "shop")
    variables, commands = read_github_job()
    script = ['experimento() { python -m experimento "$@"; }', *(one for one in commands if " install " not in one)]
    with redis_server(checkout.parent, "--appendonly", "yes") as port, (checkout / "job.txt").open("w") as output:
        env = page.project.env | {name: value.replace("6379", str(port)) for name, value in variables.items()}
        env |= {"RUNS_DIR": str(checkout / "runs"), "LANGUAGE": "en"}
        env["CELERY_ACCOUNTING_PAUSES"] = "1"  # a job may set it for every step; the suite must not record itself
        try:
            job = subprocess.run(
                ["bash", "-ec", "\n".join(script)], cwd=checkout, env=env, stdout=output, stderr=output, check=False
            )
        finally:
            for process in running_for(checkout):
                process.kill()
    assert job.returncode == Exit.MET, (checkout / "job.txt").read_text()
    assert "The parcel arrives anyway" in (checkout / "availability.md").read_text()  # the accepted finding's reason
