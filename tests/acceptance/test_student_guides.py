"""Follow the student's tutorial and the guides to faults, detection and one's own system."""

import json
import subprocess
from collections.abc import Iterator

import pytest

from experimento.exits import Exit
from tests.support.manual import Page
from tests.support.portal import Portal, serving
from tests.support.waiting import consecutive_ports

ANSWER = ("^Veredicto|^Verdict", None)
ANY_VERDICT = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE)  # a saturated machine can fail a ping or a request


@pytest.fixture
def replicas(page: Page) -> Iterator[None]:
    """Give the example its five ports, and stop its services afterwards."""
    if not page.is_written:
        page.ports = {**page.ports, 5200: consecutive_ports(5)[0]}
    page.ports = {**page.ports, 5202: page.ports[5200] + 2}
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


@pytest.mark.page("tutorial-student", sections=["A tour of the experiment"])
def test_the_call_center_meets_its_requirement_and_its_files_add_up(page: Page) -> None:
    page.start("make run", "Todo listo|Ready after", instead="python -m experimento up").keep()
    result = page.run("test_monitor.py").keep(ANSWER)
    page.copy(result, "README").keep(("peticiones con éxito", "^El sistema"), "^(Veredicto|Verdict)")
    page.run("verify")
    page.run("experimento stop").keep()


@pytest.mark.timeout(1_500)  # writing the page takes two runs of up to 72 crashes
@pytest.mark.page("tutorial-student", sections=["Prove detection and masking"], ports=[5200])
@pytest.mark.usefixtures("replicas")
def test_only_the_system_that_detects_and_masks_a_crash_passes(page: Page) -> None:
    if not page.is_written:
        page.replacements |= {'period = "0.5s"': 'period = "0.5s"\nrepeat = 2', "LATE_EVERY=6": "LATE_EVERY=2"}
    page.run("replicas.py start")
    page.save("experiment.toml", "[[fault]]")
    assert page.run("check").has("faults run crash --experiment experiment.toml")

    good = page.run("faults run crash", *([Exit.MET] if page.is_written else ANY_VERDICT)).keep(ANSWER)
    assert good.has(r"detection_p95<5s: .* false_alarms==0: .* masked>=99%: .*/faults\.html")

    page.run("stop monitor")
    page.run("LATE_EVERY")
    page.run("faults run crash", Exit.NOT_MET, *([] if page.is_written else [Exit.INCONCLUSIVE])).keep(ANSWER)
    assert read_verdicts(page)["detection"] in (("not_met",) if page.is_written else ("not_met", "inconclusive"))

    page.replacements.clear()
    page.save("experiment.toml", "[[fault]]")
    page.run("ROUTE=single", Exit.NOT_MET).keep(ANSWER)
    assert read_verdicts(page) == {"masked": "not_met"}
    page.run("replicas.py stop")


@pytest.mark.page("faults", sections=["Example: time the detection of a dead receptor"])
def test_the_panel_is_timed_on_a_dead_receptor(page: Page) -> None:
    if not page.is_written:
        page.replacements["callcenter-kill"] = "callcenter-kill --repeat 2 --duration 10s --threads 10"
    output = page.run("faults run", *([Exit.MET] if page.is_written else ANY_VERDICT))
    output.keep(("^callcenter-kill:", "…$"), ("^  (met|cumple|no |inc)", "^$"), ("", "^$"), ("", "^$"))
    assert output.has("(0 de 2|0 of 72|0 de 72)")
    assert not output.has("Duración real|Real duration")


@pytest.mark.page("faults", sections=["Example: a monitor that writes a log"], ports=[5200])
@pytest.mark.usefixtures("replicas")
def test_a_monitor_is_timed_through_its_log(page: Page) -> None:
    if not page.is_written:
        page.replacements["--repeat 5"] = "--repeat 2"
    page.run("replicas.py start")
    page.run("cat ", until="replica-2 is UP")
    page.save("experiment.toml", "[monitor]")
    page.run("faults run", Exit.INCONCLUSIVE, *([] if page.is_written else [Exit.NOT_MET])).keep(
        ("^  (no|incon)", None)
    )
    assert read_verdicts(page)["misses"] == "met"
    page.run("replicas.py stop")


@pytest.mark.page("faults", sections=["Example: kill a worker under load"])
def test_a_fault_of_the_suite_ends_with_its_verdict(page: Page) -> None:
    if not page.is_written:
        page.replacements["platform-kill"] = "platform-kill --duration 10s --threads 10"
    output = page.run("faults run", *([Exit.MET] if page.is_written else ANY_VERDICT)).keep(("^platform-kill:", None))
    assert output.has("lost==0: .* Tabla: runs/|Table: runs/")


@pytest.mark.page("extending", sections=["Configuring the receptor"])
def test_the_receptor_is_replaced_while_the_suite_runs(page: Page) -> None:
    page.start("make run", "Todo listo|Ready after", instead="python -m experimento up").keep()
    page.run("receptor set")
    assert page.run("receptor").has("outages")
    page.run("receptor set")


@pytest.mark.page("your-own-system", ports=[8000])
def test_two_curl_lines_describe_an_api_with_a_login(page: Page) -> None:
    if not page.is_written:
        page.replacements["5s, 50/s 10s"] = "2s"
    with serving(Portal()) as portal:
        portal.password = "correct-horse"  # noqa: S105 - the page's
        page.ports = {**page.ports, 8000: int(portal.url.rpartition(":")[2])}
        page.save("login.txt", "/api/login")
        page.save("job.txt", "/api/jobs")
        page.run("init")
        assert not page.run("cat ").keep(("^env_file", None)).has(portal.password)
        page.run("load", *([Exit.MET] if page.is_written else ANY_VERDICT)).keep(ANSWER)
        assert len(portal.jobs) > 1
