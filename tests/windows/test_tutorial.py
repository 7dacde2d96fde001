"""The student's tutorial, and `faults run` with the commands of an experiment file."""

import json
import re

import pytest
import requests

from comun.installation import ROOT
from experimento.exits import Exit
from tests.support.waiting import wait_until
from tests.windows.wine import CHECKOUT, TIMEOUT, Console, is_listening, list_pythons, run

pytestmark = pytest.mark.timeout(1_800)
PAGE = (ROOT / "docs/tutorial-student.md").read_text()
EXPERIMENT = re.search(r"```toml\n(.*?)```", PAGE, re.DOTALL)[1]
REPLICAS = "python examples/replicas/replicas.py"
RUN = "python -m experimento faults run crash --experiment experiment.toml"
MONITOR_URL = 'url = "http://127.0.0.1:5200/monitor"\nwhere = { "/replica-1" = "down" }'
ANY_VERDICT = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE)  # Wine is too slow to judge a time
SLOWER = ('rate = "20/s"', 'rate = "2/s"')  # the example starts threads for each request, which is slow under Wine
REPLICA_PORT = 5202
# It breaks the replica, and then hangs in a child process.
HANGING = f"""
import subprocess, sys
subprocess.run("{REPLICAS} stop replica-1", shell=True)
subprocess.run([sys.executable, "-c", "import time; open('hanging', 'w').close(); time.sleep(3600)"])
"""
FOLLOW = """
import time
with open("examples/replicas/monitor.log") as log:
    while True:
        print(log.read(), end="", flush=True)
        time.sleep(0.05)
"""


@pytest.fixture
def replicas():
    run(f"{REPLICAS} start", PERIOD="2")  # a ping may take most of a period


def save_experiment(*replacements):
    text = EXPERIMENT
    for old, new in (SLOWER, *replacements):
        assert old in text
        text = text.replace(old, new)
    (CHECKOUT / "experiment.toml").write_text(text, newline="\r\n")


def save_hanging_experiment():
    (CHECKOUT / "hang.py").write_text(HANGING)
    save_experiment((f"{REPLICAS} stop replica-1", "python hang.py"))


def read_last_run(name):
    return json.loads(max(CHECKOUT.glob(f"runs/*/**/{name}")).read_text(encoding="utf-8"))


def count_detections():
    repetitions = read_last_run("detection.json")["repetitions"]
    return sum(repetition["failure"]["outcome"] == "seen" for repetition in repetitions)


def are_only_servers_left():
    return all("serve" in " ".join(process.info["cmdline"] or ()) for process in list_pythons())


def require_only_the_repaired_example():
    """The replica that `undo` started answers, and no engine, load or command is left."""
    assert requests.get(f"http://127.0.0.1:{REPLICA_PORT}/ping", timeout=60).ok
    wait_until(are_only_servers_left, TIMEOUT)
    assert not list(CHECKOUT.glob("var/**/undo-*.json"))


@pytest.mark.usefixtures("replicas")
def test_the_tutorial_measures_detection_and_masking():
    save_experiment()
    assert RUN.removeprefix("python") in run("python -m experimento check")

    output = run(f"{RUN} --repeat 2", *ANY_VERDICT)
    assert re.search(r"detection_p95<5s: .*false_alarms==0: .*masked>=99%: .*faults\.html", output, re.DOTALL)
    assert count_detections() == 2
    require_only_the_repaired_example()

    output = run(f'set ROUTE=single\n{RUN} --require "masked>=99%"', Exit.NOT_MET)
    assert "masked>=99%: no cumple" in output
    run(f"{REPLICAS} stop")
    wait_until(lambda: not list_pythons(), TIMEOUT)


@pytest.mark.usefixtures("replicas")
@pytest.mark.parametrize(
    "source", ['log = "examples/replicas/monitor.log"', 'command = "python ${SCRIPT}"'], ids=["log", "command"]
)
def test_a_monitor_is_read_from_its_log(source):
    (CHECKOUT / "follow & print.py").write_text(FOLLOW)
    save_experiment((MONITOR_URL, f'{source}\ndown = "replica-1 is DOWN"\nup = "replica-1 is UP"'))
    run(f'{RUN} --repeat 2 --require "detection_p95<5s"', *ANY_VERDICT, SCRIPT="follow & print.py")
    assert count_detections() == 2
    require_only_the_repaired_example()


@pytest.mark.usefixtures("replicas")
def test_ctrl_c_ends_the_command_and_undoes_the_fault():
    save_hanging_experiment()
    console = Console(RUN.replace("python", "python.exe").split())
    wait_until(lambda: (CHECKOUT / "hanging").exists() or console.process.poll() is not None, TIMEOUT)
    assert not is_listening(REPLICA_PORT), console.text
    assert "espere a que termine" in run(RUN, Exit.UNAVAILABLE)

    console.press_ctrl_c()
    console.wait_for("Se ha deshecho el fallo «crash»")
    assert console.wait() == Exit.INTERRUPTED
    wait_until(lambda: is_listening(REPLICA_PORT), TIMEOUT)
    require_only_the_repaired_example()
    assert "Traceback" not in console.text


@pytest.mark.usefixtures("replicas")
def test_an_inject_that_times_out_is_ended_and_undone():
    save_hanging_experiment()
    assert "no terminó en 120" in run(RUN, Exit.UNAVAILABLE)
    assert (CHECKOUT / "hanging").exists()
    require_only_the_repaired_example()


@pytest.mark.usefixtures("replicas")
def test_the_example_masks_a_wrong_answer_and_refuses_its_signals():
    file = "--experiment examples/replicas/experiment.toml"
    assert "faults run crash wrong-answer two-crashes" in run("python -m experimento check " + file.split()[1])
    assert "WSL" in run(f"python -m experimento faults run replica-1-kill {file}", Exit.UNAVAILABLE)
    command = f'python -m experimento faults run wrong-answer {file} --rate 2/s --require "masked>=50%"'
    assert "masked>=50%: cumple" in run(command)


@pytest.mark.usefixtures("replicas")
def test_a_killed_run_takes_its_processes_along_and_the_next_run_undoes_its_fault():
    save_hanging_experiment()
    console = Console(RUN)
    wait_until(lambda: (CHECKOUT / "hanging").exists() or console.process.poll() is not None, TIMEOUT)
    (record,) = CHECKOUT.glob("var/**/undo-*.json")
    engine = json.loads(record.read_text())["by"]
    run(f'python -c "import psutil; psutil.Process({engine}).parents()[1].kill()"')  # the one above its launcher
    wait_until(are_only_servers_left, TIMEOUT)

    save_experiment()
    assert "Se ha deshecho el fallo «crash»" in run(f'{RUN} --require "masked>=50%"', *ANY_VERDICT)
    require_only_the_repaired_example()
