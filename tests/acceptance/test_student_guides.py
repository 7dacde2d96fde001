"""Follow the student's tutorial and the guides to faults, detection and one's own system."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from experimento.exits import Exit
from tests.support.manual import Output, Page
from tests.support.portal import Portal, serving
from tests.support.waiting import consecutive_ports, wait_until

ANSWER = ("^Veredicto|^Verdict", None)
ANY_VERDICT = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE)  # a saturated machine can fail a ping or a request


@pytest.fixture
def replicas(page: Page) -> Iterator[None]:
    """Give the example its five ports, and stop its services afterwards."""
    if not page.is_written:
        page.ports = {**page.ports, 5200: consecutive_ports(5)[0]}
    page.ports = {**page.ports, 5202: page.ports[5200] + 2, 5203: page.ports[5200] + 3}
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
    output.keep("Tiempo de detección|Time to detect:", "^Veredicto|^Verdict")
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
        ("^Veredicto|^Verdict", "^$"), ("", "^$")
    )
    assert read_verdicts(page)["misses"] == "met"
    page.run("replicas.py stop")


@pytest.mark.page("faults", sections=["Example: a system that fails by itself"])
def test_a_voter_is_judged_on_the_faults_that_its_system_logs(page: Page) -> None:
    page.save("voting.py", "import random")
    page.save("voting.toml", "[monitor]")
    page.run("faults run").keep(("^Veredicto|^Verdict", "^$"), ("", "^$"))


@pytest.mark.page("faults", sections=["Example: your own monitor on the suite"])
def test_a_students_monitor_is_timed_on_a_fault_of_the_suite(page: Page) -> None:
    if not page.is_written:
        page.replacements["--repeat 5"] = "--repeat 2 --rate 10 --recovers 60s"
    page.save("my_monitor.py", "while True")
    page.save("monitor.toml", "[monitor]")
    page.start("experimento up", "Todo listo|Ready after").keep()
    assert "--here" in page.project.run("python -m experimento faults run logs-kill --experiment monitor.toml").stderr
    assert "✓ [monitor]" in page.project.run("python -m experimento check monitor.toml").stdout
    page.run("faults run").keep("Tiempo de detección|Time to detect:", "^Veredicto|^Verdict")
    (path,) = page.project.folder.glob("runs/*/faults.json")
    detection = json.loads(path.read_text())["faults"][0]["detection"]
    assert (detection["source"], detection["failures"]["seen"]) == ("command", detection["planned"])


@pytest.mark.page("faults", sections=["Example: kill a worker under load"])
def test_a_fault_of_the_suite_ends_with_its_verdict(page: Page) -> None:
    if not page.is_written:
        page.replacements["platform-kill"] = "platform-kill --duration 10s --threads 10"
    output = page.run("faults run", *([Exit.MET] if page.is_written else ANY_VERDICT)).keep(("^platform-kill:", None))
    assert output.has("lost==0: .* Tabla: runs/|Table: runs/")


@contextmanager
def apply_tactic(page: Page, part: str) -> Iterator[None]:
    """Make the two edits of a recipe in the receptor, and undo them afterwards."""
    tasks = page.project.folder / "receptor_de_callcenter/tasks.py"
    original = tasks.read_text()
    edited = original.replace(
        "        answers = dispatcher.answer_checks(checks)\n", page.block("answers = answer_with")
    )

    def read_ready_pids() -> set[int]:
        return {process.pid for process in page.project.processes().values() if process.state == "ready"}

    earlier_pids = wait_until(lambda: len(pids := read_ready_pids()) == len(page.project.processes()) and pids, 60)
    tasks.write_text(f"{edited}\n\n{page.block(part)}")
    wait_until(lambda: len(read_ready_pids() - earlier_pids) == len(earlier_pids) - 1, 60)  # all but the broker
    yield
    tasks.write_text(original)
    if page.is_written:  # otherwise the next edit follows at once
        earlier_pids = read_ready_pids()
        wait_until(lambda: len(read_ready_pids() - earlier_pids) == len(earlier_pids) - 1, 60)


def compare_as_suggested(page: Page, second_run: Output, options: str = " --changed code") -> str:
    """Run a recipe's `compare` with the folders that its second run printed with these options, and return its page."""
    suggestion = re.search(rf"compare (\S+) (\S+){options}$", second_run.text, re.MULTILINE)
    assert suggestion, second_run.text
    page.replacements |= {"runs/BEFORE": suggestion[1], "runs/AFTER": suggestion[2]}
    output = page.run(f"runs/AFTER{options}", Exit.MET, Exit.INCONCLUSIVE).keep(
        ("^(Antes: no cumple|Before: not met)", None)
    )
    output.shown = output.shown.replace(suggestion[2], "runs/AFTER")
    # The first two recipes, which have no fault, already show the closing lines.
    output.shown = re.sub(r"(?ms)^\S+ · (La prueba fue la misma|The test was the same).*", "…", output.shown)
    html = page.project.read(f"{suggestion[2]}/compare.html")
    assert "<svg" in html
    return html


@pytest.mark.timeout(600)
@pytest.mark.page("tactics", sections=["In the suite"])
def test_each_tactic_meets_a_requirement_that_failed_without_it(page: Page) -> None:
    ready = "Todo listo|Ready after"
    verdict = ("^[✓✕]", "^Veredicto|^Verdict")
    checklist = ("^Veredicto|^Verdict", "^$"), ("", "^$")
    if not page.is_written:  # the simulated tests show that these requirements can fail
        page.skip("reported", "end_to_end", "receptor-down", *["--changed code"] * 3)
        page.replacements |= {
            "--rate 100/s": "--rate 100/s --duration 12s",
            '"reported>=99%"': '"reported>=98%" --pause 0',
        }
    page.start("up --reload", ready).keep()

    if page.is_written:
        page.run("reported", Exit.NOT_MET).keep(verdict)
    with apply_tactic(page, "for pause in"):
        retried = page.run("reported").keep(("editado|edited", "^Veredicto|^Verdict"))
    assert retried.has(r"\(receptor_de_callcenter/tasks\.py\)")
    assert not retried.has("instrument")

    page.run("hang=100%").keep()
    if page.is_written:
        page.run("end_to_end", Exit.NOT_MET).keep(verdict)
        # A backlog would open the circuit before the next test begins.
        wait_until(lambda: not page.project.get("/api/state").json()["outbox"]["size"], 120, step=1)
    with apply_tactic(page, "open_until"):
        broken_circuit = page.run("end_to_end").keep(verdict)
    page.run("receptor set").keep()

    if page.is_written:
        page.run("receptor-down", Exit.NOT_MET).keep(*checklist)
    with apply_tactic(page, "fresh_until"):
        degraded = page.run("receptor-down").keep(*checklist)
    if page.is_written:
        for second_run in (retried, broken_circuit, degraded):
            compare_as_suggested(page, second_run)
    page.project.stop()

    page.start("CHECK_DEADLINE", ready).keep()
    page.run("callcenter-pause", Exit.NOT_MET).keep(*checklist)
    page.project.run("CHECK_DEADLINE=30 python -m experimento load --threads 1 --requests 1")
    assert json.loads(page.project.read("runs/latest/run.json"))["deadline"] == 30  # this terminal's, as released
    page.project.stop()
    page.save("spare.toml", "[services.spare]")
    page.start("spare.toml", ready).keep()
    # On a saturated machine, other checks miss so short a deadline too.
    spared = page.run("callcenter-pause", *([Exit.MET] if page.is_written else ANY_VERDICT)).keep(*checklist)
    compare_as_suggested(page, spared, " --changed settings")
    assert "Consultas respondidas" in page.project.read("var/logs/spare.log")


@pytest.mark.timeout(900)
@pytest.mark.page("tactics", sections=["In a system of your own"], ports=[5200])
@pytest.mark.usefixtures("replicas")
def test_a_heartbeat_and_a_watchdog_are_credited_with_their_gains(page: Page) -> None:
    checklist = ("^Veredicto|^Verdict", "^$"), ("", "^$")
    credit = "se atribuye al cambio|it is credited to the change"
    second_verdict = [Exit.MET] if page.is_written else ANY_VERDICT
    page.save("examples/replicas/tactics.toml", "[[fault]]")
    page.run("replicas.py start").keep()

    page.run("detection_p90", Exit.NOT_MET).keep(*checklist)
    page.save("examples/replicas/heartbeat.py", "SOCK_DGRAM")
    experiment = page.directory / "examples/replicas/tactics.toml"
    with_heartbeat = experiment.read_text().replace('log = "monitor.log"', 'command = "python heartbeat.py"')
    experiment.write_text(with_heartbeat.replace('period = "2s"', 'period = "0.1s"'))
    detected = page.run("detection_p90", *second_verdict).keep(*checklist)
    html = compare_as_suggested(page, detected, options="")
    assert re.search(rf"Heartbeat.*heartbeat\.py.*({credit})", html, re.DOTALL)

    page.run("time_without_service", Exit.NOT_MET).keep(*checklist)
    page.save("examples/replicas/watchdog.py", "misses")
    page.start("watchdog.py", terminal="watchdog")
    recovered = page.run("time_without_service", *second_verdict).keep(*checklist)
    html = compare_as_suggested(page, recovered, options="")
    assert re.search(rf"Watchdog.*watchdog\.py.*({credit})", html, re.DOTALL)
    page.project.stop("watchdog")
    page.run("replicas.py stop")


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
