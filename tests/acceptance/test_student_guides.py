"""Follow the student's tutorial and the guides to faults, detection and one's own system."""

import json
import subprocess
from collections.abc import Iterator

import pytest

from experimento.exits import Exit
from tests.support.manual import Page
from tests.support.waiting import consecutive_ports

pytestmark = pytest.mark.elsewhere
ANSWER = ("^Veredicto|^Verdict", None)
ANY_VERDICT = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE)  # a saturated machine can fail a ping or a request


@pytest.fixture
def is_writing(request: pytest.FixtureRequest) -> bool:
    """Whether the output goes into the manual. Only then are the experiments run at their full length."""
    return bool(request.config.getoption("write_docs"))


@pytest.fixture
def replicas(page: Page, is_writing: bool) -> Iterator[None]:
    """Give the example its five ports, and stop its services afterwards."""
    if not is_writing:
        page.ports = {**page.ports, 5200: consecutive_ports(5)[0]}
    page.project.env["PORT"] = str(page.ports[5200])
    yield
    stop = ["python", "examples/replicas/replicas.py", "stop"]
    subprocess.run(stop, cwd=page.project.folder, env=page.project.env, check=False)


def read_verdicts(page: Page) -> dict[str, str]:
    """Return the verdicts of the latest `faults run`, by the subject of each requirement."""
    latest = max(page.project.folder.glob("runs/*/faults.json"), key=lambda path: path.stat().st_mtime)
    assert latest.with_suffix(".html").is_file()
    (fault,) = json.loads(latest.read_text())["faults"]
    return {item["subject"]: item["verdict"] for item in fault["requirements"]}


@pytest.mark.page("tutorial-student", ports=[5200])
@pytest.mark.usefixtures("replicas")
def test_only_the_system_that_detects_and_masks_a_crash_passes(page: Page, is_writing: bool) -> None:
    if not is_writing:
        page.replacements['period = "0.5s"'] = 'period = "0.5s"\nrepeat = 6'
    page.run("replicas.py start")
    page.save("experiment.toml", "[[fault]]")
    assert page.run("check").has("faults run crash --experiment experiment.toml")

    good = page.run("faults run crash", *([Exit.MET] if is_writing else ANY_VERDICT)).keep(ANSWER)
    assert is_writing or good.has("hacen falta 72 repeticiones") or read_verdicts(page)["detection"] == "not_met"

    page.run("stop monitor")
    page.run("LATE_EVERY")
    page.run("faults run crash", Exit.NOT_MET, *([] if is_writing else [Exit.INCONCLUSIVE])).keep(ANSWER)
    assert read_verdicts(page)["detection"] in (("not_met",) if is_writing else ("not_met", "inconclusive"))

    page.replacements.clear()
    page.save("experiment.toml", "[[fault]]")
    page.run("ROUTE=single", Exit.NOT_MET).keep(ANSWER)
    assert read_verdicts(page) == {"masked": "not_met"}
    page.run("replicas.py stop")

    page.start("make run", "Todo listo|Ready after", instead="python -m experimento up").keep()
    page.run("test_monitor.py").keep(ANSWER)
    page.run("verify")
    page.run("experimento stop").keep()
