"""Follow the engineer's tutorial to a passing proof, and write its output there and in the guides."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from comun.installation import ROOT
from experimento.exits import Exit
from experimento.supervision.broker import find_binary
from tests.support.ci_templates import read_github_job
from tests.support.manual import Output, Page, open_page
from tests.support.servers import redis_server
from tests.support.waiting import running_for

PORTS = [6379, 8000]
HEADLINE, REPORT, CRASHES = "^shop: ", "^(Informe|Report): ", r"^\d+ (caídas|crashes) \("
HARMLESS, OFFER = "^✓ .* (daño|harm)", (r"^\[\[accept", "^reason")
FINDINGS = ("^(Qué puede salir mal|What can go wrong)", "^$")
FIRST_FINDING = (r"✕ 1\. ", r"remedies\.md")
FIRST_ROW = (CRASHES, r"store\.py:\d+")  # only the tutorial shows the whole table


def start_and_diagnose(page: Page) -> Output:
    """Follow steps 1 to 3, which crash nothing. Return the diagnosis."""
    (programs := page.project.folder / "bin").mkdir()
    (programs / "redis-server").symlink_to(find_binary())
    env = page.project.env
    env |= {"PATH": f"{programs}:{env['PATH']}", "PORT": str(page.ports[8000])}
    env["BROKER_URL"] = f"redis://localhost:{page.ports[6379]}/0"  # the shop's default, with the test's port
    page.skip("pip install")  # PYTHONPATH has the package
    for command in ("cp -r", "redis-server", "start.sh"):
        page.run(command).keep()
    init = page.run(" init ").keep(("^(Se envía|Sending)", "^✓ (Tareas|Tasks)"), ("^(Escrito|Written)", None))
    assert init.has("store.charge → store.ship → store.tell")
    assert str(page.project.folder / "shop") not in page.project.read("shop/experiment.toml")
    assert "errors = true" in page.project.read("shop/experiment.toml")
    page.run(" check ").keep(("^(El archivo funciona|The file works)", None))
    diagnosis = page.run(" diagnose ", Exit.NOT_MET).keep((HEADLINE, None))
    assert page.block("task_acks_late") in diagnosis.text
    return diagnosis


def test_the_engineer_gets_the_lines_to_paste(tmp_path: Path) -> None:
    with open_page("tutorial-celery", "es", tmp_path, write=False, ports=PORTS) as page:
        start_and_diagnose(page)


@pytest.mark.slow
@pytest.mark.timeout(3_600)
@pytest.mark.page("tutorial-celery", ports=PORTS)
def test_the_engineer_reaches_a_passing_proof_that_also_passes_in_ci(page: Page, tmp_path: Path) -> None:
    diagnosis = start_and_diagnose(page)
    losses = page.run("--prove", Exit.NOT_MET).keep((CRASHES, HARMLESS), OFFER, HEADLINE, FINDINGS, REPORT)
    assert losses.has(r"store\.ship (empezada trabajador ✕ perdida|started worker ✕ lost)")

    module = page.directory / "shop" / "store.py"
    module.write_text(
        re.sub(r"(?m)^app = Celery\(.*\n", lambda line: line[0] + page.block("task_acks_late"), module.read_text())
    )
    page.run("stop.sh").keep()
    repeats = page.run("--task ship", Exit.NOT_MET).keep((CRASHES, HARMLESS), HEADLINE)
    assert repeats.has(r"mails\.txt (dos veces|twice)")

    module.write_text(module.read_text().partition("@app.task\ndef tell")[0] + page.block("def tell"))
    page.run("stop.sh").keep()
    last_repeat = page.run("--task tell", Exit.NOT_MET).keep(OFFER)
    for table in page.block("[[accept]]").split("\n\n"):
        assert table.partition("reason")[0] in losses.text + last_repeat.text
    page.save("shop/experiment.toml", "[[accept]]", append=True)
    page.run("--prove").keep((CRASHES, HARMLESS), (HEADLINE, None))
    fix_the_retry(page)
    shutil.copytree(ROOT / "deploy" / "ci", page.directory / "deploy" / "ci")
    for command in ("stop.sh", "kill", "mkdir", "cp deploy"):
        page.run(command).keep()
    page.copy(diagnosis, "diagnose")
    progress = ("^(Caídas|Crashes): ", r"^\[1/")
    page.copy(losses, "crash-proof").keep(progress, FIRST_ROW, (HEADLINE, "^$"), REPORT)
    page.copy(repeats, "crash-proof").keep((CRASHES, HARMLESS))
    page.copy(repeats, "remedies").keep(FINDINGS)
    if not page.is_written:
        run_ci_job(page, tmp_path / "runner" / "checkout")


def fix_the_retry(page: Page) -> None:
    """Follow step 8."""
    module = page.directory / "shop" / "store.py"
    charge = re.compile(r"@app.task.*\ndef charge.*\n(?: .*\n)+")
    with_bank = charge.sub(page.block("def bank"), module.read_text())
    module.write_text(with_bank.replace("@app.task\n", "@app.task(autoretry_for=(Exception,))\n"))
    page.run("stop.sh").keep()
    repeats = page.run("--errors", Exit.NOT_MET).keep(HEADLINE, FIRST_FINDING)
    assert repeats.has(r"1\. \w+ · (un reintento repite un efecto|a retry repeats an effect): `store.charge`")
    assert repeats.has(r"charges/\* (dos veces|twice)")
    page.copy(repeats, "errors").keep(FIRST_FINDING)

    module.write_text(charge.sub(page.block("Idempotency-Key"), module.read_text()))
    page.save("shop/experiment.toml", "errors = ", append=True)
    page.run("stop.sh").keep()
    page.run("--errors").keep(HEADLINE, ("^(Siguiente paso|Next step)", None))
    experiment = page.directory / "shop" / "experiment.toml"
    experiment.write_text(experiment.read_text().replace('["file mails.txt", ', '["http", "file mails.txt", '))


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
        try:
            job = subprocess.run(
                ["bash", "-ec", "\n".join(script)], cwd=checkout, env=env, stdout=output, stderr=output, check=False
            )
        finally:
            for process in running_for(checkout):
                process.kill()
    assert job.returncode == Exit.MET, (checkout / "job.txt").read_text()
    assert (checkout / "availability.md").read_text().count("4 accepted outcomes") == 1
