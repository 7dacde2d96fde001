"""`check`, `faults run`, `report` and `compare` on files without `[put]`, and on faults that a system makes itself."""

import json
import re
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from experimento.exits import Exit
from tests.support.faulty_system import Terminal

pytestmark = pytest.mark.extended

VOTING = r"""
name = "matching"
hypothesis = "El voting detecta 9 de cada 10 respuestas erróneas"

[load]
duration = "3s"

[[fault]]
name = "wrong-answer"
log = "engine-1.csv"
line = '^(?P<id>\d+),'

[monitor]
log = "voter.csv"
down = '^(?P<id>\d+),.*engine-1'
timeout = "5s"

[require]
that = ["misses<20%", "false_alarms==0"]
"""
ABOUT_REQUESTS = re.compile(
    r"\bpetici[oó]n|servid|servicio|latencia|contabilidad|^(?:requests|availability),", re.I | re.M
)


class Voter(threading.Thread):
    """An engine that errs all the time, and a voter that overlooks every other error while it `is_weak`."""

    def __init__(self, folder: Path) -> None:
        super().__init__(daemon=True)
        self.folder, self.stop, self.is_weak = folder, threading.Event(), False

    def run(self) -> None:
        for number in count(1):
            if self.stop.wait(0.03):
                return
            for name in ("engine-1.csv",) if self.is_weak and number % 2 else ("engine-1.csv", "voter.csv"):
                with (self.folder / name).open("ab") as file:
                    file.write(b"%d,engine-1\r\n" % number)


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    (tmp_path / "experiment.toml").write_text(VOTING, encoding="utf-8")
    return Terminal(tmp_path)


@pytest.fixture
def voter(tmp_path: Path) -> Iterator[Voter]:
    running = Voter(tmp_path)
    running.start()
    yield running
    running.stop.set()
    running.join()


def run_faults(terminal: Terminal, name: str = "wrong-answer", *options: object):
    return terminal.experimento("faults", "run", name, "--experiment", "experiment.toml", *options)


def test_a_voter_is_judged_and_compared_without_a_word_about_requests(terminal: Terminal, voter: Voter) -> None:
    assert terminal.experimento("check").returncode == Exit.MET
    voter.is_weak = True
    weak = run_faults(terminal)
    voter.is_weak = False
    (terminal.folder / "voter.py").write_text("fixed")
    sound = run_faults(terminal)

    assert (weak.returncode, sound.returncode) == (Exit.NOT_MET, Exit.MET), weak.stdout + sound.stdout
    assert re.search(r"fallos: \d+ · alarmas: \d+", sound.stdout)
    before, after = sorted(terminal.runs.iterdir())
    plan = json.loads((after / "wrong-answer/latest/run.json").read_text(encoding="utf-8"))
    assert plan["hypothesis"] == "El voting detecta 9 de cada 10 respuestas erróneas"
    comparison = terminal.experimento("compare", before, after).stdout
    assert "se atribuye al cambio" in comparison
    reports = [
        terminal.experimento("report", before, "--format", form) for form in ("text", "markdown", "junit", "csv")
    ]
    assert {report.returncode for report in reports} == {Exit.NOT_MET}
    texts = [weak.stdout, comparison, (after / "faults.md").read_text(), *(report.stdout for report in reports)]
    assert not ABOUT_REQUESTS.findall("\n".join(texts))


TABLES = """
name = "tables"
fault = [{ name = "silence", sql = "SELECT ping_id FROM skipped", database = "sqlite:///service.db" }]
monitor = { sql = "SELECT ping_id FROM alarms", database = "sqlite:///service.db", timeout = "1s" }
"""


def test_faults_and_alarms_in_tables_give_the_figures_of_their_rows(terminal: Terminal) -> None:
    (terminal.folder / "experiment.toml").write_text(TABLES, encoding="utf-8")
    stop = threading.Event()

    def write_rows() -> None:
        """Every third fault gets no alarm. Without a busy timeout, a reader's lock would end this thread."""
        with closing(sqlite3.connect(terminal.folder / "service.db", timeout=0, isolation_level=None)) as db:
            db.executescript("PRAGMA synchronous = OFF; CREATE TABLE skipped (ping_id); CREATE TABLE alarms (ping_id)")
            for number in count(1):
                if stop.wait(0.03):
                    return
                db.execute("INSERT INTO skipped VALUES (?)", (number,))
                if number % 3:
                    db.execute("INSERT INTO alarms VALUES (?)", (number,))

    writer = threading.Thread(target=write_rows)
    writer.start()
    done = run_faults(terminal, "silence", "--duration", "3s")
    has_survived = writer.is_alive()
    stop.set()
    writer.join()

    assert (done.returncode, has_survived) == (Exit.NOT_MET, True), done.stdout
    (path,) = terminal.runs.glob("*/silence/latest/detection.json")
    observations = json.loads(path.read_text(encoding="utf-8"))
    outcomes = {int(fault["id"]): fault["failure"]["outcome"] for fault in observations["repetitions"]}
    assert outcomes == {number: "seen" if number % 3 else "missed" for number in outcomes}
    assert list(outcomes) == list(range(min(outcomes), max(outcomes) + 1))
    assert observations["false_alarms"] == []


@pytest.mark.parametrize(
    "monitor",
    [
        'command = "cat monitor.log"',
        'sql = "SELECT id FROM alarms WHERE name = \'{component}\'", database = "sqlite:///monitor.db"',
    ],
)
def test_the_alarms_of_an_injected_fault_can_be_polled(terminal: Terminal, monitor: str) -> None:
    (terminal.folder / "monitor.log").write_text("DOWN\n")
    (terminal.folder / "alarm.py").write_text(
        "import sqlite3\nprint('DOWN')\nwith sqlite3.connect('monitor.db') as db:\n"
        "    db.execute('CREATE TABLE IF NOT EXISTS alarms (id INTEGER PRIMARY KEY, name)')\n"
        "    db.execute('INSERT INTO alarms (name) VALUES (?)', ['off'])\n"
    )
    (terminal.folder / "experiment.toml").write_text(f"""
        fault = [{{ name = "off", inject = "python3 alarm.py >> monitor.log", undo = "true" }}]
        monitor = {{ {monitor}, period = "0.1s" }}
        name = "ping"
    """)

    done = run_faults(terminal, "off", "--repeat", 3)

    assert done.returncode == Exit.MET, done.stdout
    assert "0 de 3" in done.stdout


def test_a_load_can_cause_the_faults_and_one_command_print_both_logs(terminal: Terminal) -> None:
    text = VOTING.replace('log = "engine-1.csv"', 'log = "voter.csv"')
    text = text.replace('log = "voter.csv"', 'command = "echo >> starts; tail -F both.csv"')
    text = text.replace(
        'duration = "3s"', 'duration = "5s"\nrate = "20/s"\n[put]\ncommand = "echo $$,engine-1 >> both.csv"'
    )
    (terminal.folder / "experiment.toml").write_text(text, encoding="utf-8")

    done = run_faults(terminal, "wrong-answer", "--require", "misses==0", "--require", "failed==0")

    assert done.returncode == Exit.MET, done.stdout
    assert (terminal.folder / "starts").read_text() == "\n"


def test_a_run_without_faults_shows_the_last_line(terminal: Terminal) -> None:
    (terminal.folder / "engine-1.csv").write_text("1,of an earlier run\n2,also old, and unfinished")
    (terminal.folder / "voter.csv").touch()

    done = run_faults(terminal, "wrong-answer", "--duration", "1s")

    assert done.returncode == Exit.INCONCLUSIVE, done.stdout
    assert "unfinished" in done.stdout


def test_an_injected_fault_needs_no_put(terminal: Terminal) -> None:
    (terminal.folder / "monitor.log").touch()
    (terminal.folder / "experiment.toml").write_text("""
        name = "ping"
        fault = [{ name = "off", inject = "echo DOWN >> monitor.log", undo = "echo UP >> monitor.log" }]
        monitor = { log = "monitor.log", down = "DOWN", up = "UP", period = "0.1s" }
    """)

    done = run_faults(terminal, "off", "--repeat", 3)

    assert done.returncode == Exit.MET, done.stdout
    assert "0 de 3" in done.stdout
    assert not ABOUT_REQUESTS.findall(done.stdout)


@pytest.mark.parametrize(
    ("old", "new", "options", "words"),
    [
        ("", "", ("--require", "recovery_detection_p95<5s"), "cuándo termina"),
        ("", "", ("--require", "masked>=99%"), "[put]"),
        ("", "", ("--require", "time_without_service<2s"), "cuándo termina"),
        ("", "", ("--repeat", "5"), "--duration"),
        ("", "", ("--rate", "5/s"), "[put]"),
        ("misses<20%", "service>=99%", (), "[put]"),
        ("line =", "inject = 'true'\nline =", (), "«inject»"),
        ("line =", "# line =", (), "«line»"),
        ("line =", "command = 'cat x'\nline =", (), "log, command, sql"),
        ("line = '", "line = '|", (), "línea vacía"),
    ],
)
def test_what_cannot_be_judged_is_refused(terminal: Terminal, old: str, new: str, options: tuple, words: str) -> None:
    (terminal.folder / "experiment.toml").write_text(VOTING.replace(old, new), encoding="utf-8")

    done = run_faults(terminal, "wrong-answer", *options)

    assert done.returncode == Exit.USAGE
    assert words in done.stdout


def test_without_a_duration_the_logs_are_read_for_a_minute(terminal: Terminal, voter: Voter) -> None:
    (terminal.folder / "experiment.toml").write_text(VOTING.replace('duration = "3s"', ""), encoding="utf-8")

    done = run_faults(terminal)

    assert done.returncode == Exit.MET, done.stdout
    (path,) = terminal.runs.glob("*/wrong-answer/latest/run.json")
    plan = json.loads(path.read_text(encoding="utf-8"))
    assert plan["ended"] - plan["started"] >= 60_000_000


def test_other_commands_still_need_a_put(terminal: Terminal) -> None:
    done = terminal.experimento("load", "--experiment", "experiment.toml")

    assert (done.returncode, "[put]" in done.stdout) == (Exit.USAGE, True)
