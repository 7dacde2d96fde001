"""Each kind of witness is read during a load, and bounds the moment at which the test writes the effect."""

import json
import sqlite3
from contextlib import closing, contextmanager

import pytest

from comun.clock import Clock
from experimento.runs.records import Record, RequestOutcome
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence import sources
from experimento.system.evidence.interface import make_witness_watch
from experimento.system.reading import read_system
from tests.support.waiting import wait_until

now = Clock().now
LOG = "file = 'done.log'\nline = 'done (\\S+)'"
SQL = "sql = 'SELECT id FROM done WHERE id IN :ids'\ndatabase = 'sqlite:///done.db'"
KNOWN_AS = "[request.known_as]\nsql = 'SELECT name, id FROM done'\ndatabase = 'sqlite:///done.db'"


def write_system(folder, witness, rest="[require]\ndeadline = '2s'"):
    path = folder / "experiment.toml"
    path.write_text(f"name = 'jobs'\n[put]\nurl = 'http://127.0.0.1:1/{{id}}'\n[[witness]]\n{witness}\n{rest}")
    return read_system(path, {}.get)


def append(template, encoding="utf-8"):
    def write(folder, job):
        with (folder / "done.log").open("a", encoding=encoding, newline="") as log:
            log.write(template.format(job))

    return write


def insert(folder, job, offset=0):
    with closing(sqlite3.connect(folder / "done.db")) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS done (name, id TEXT)")
        database.execute("INSERT INTO done VALUES (?, ?)", (job, str(int(job) + offset)))


def store_result(folder, job):
    (folder / f"celery-task-meta-{job}").write_text(json.dumps({"status": "SUCCESS"}))


@contextmanager
def watch_jobs(system, *jobs):
    """Yield the watch and what its witness has shown."""
    with closing(make_witness_watch(system, (), now)) as watch:
        watch.start()
        for job in jobs:
            watch.add_record(Record(job, now(), now(), now(), RequestOutcome.ACCEPTED, 202))
        sightings = watch._pollers[0].sightings
        wait_until(lambda: len(sightings.intended) == len(jobs), 2)
        yield watch, sightings


def read_final_effects(watch, system, ids):
    watch.close()
    (witness,) = system.tables.witness
    return watch.add_memory(witness, sources.make_effects_reader(witness, system.folder))(ids)


@pytest.mark.parametrize(
    ("witness", "earlier", "write"),
    [
        (LOG, "", append("done {}\n")),  # the file appears late
        (LOG, "time,event\r\n", append("12:00 señal done {}\r\n", "cp1252")),
        (LOG, "", append("\x1b[32mdone\x1b[0m {}\x1b[0m\n")),
        (LOG, "", append("done {}\r\n", "utf-16")),
        (LOG, "done 1\ndone 2\n", append("done {}\n")),  # an earlier run had the same ids
        ("file = 'done.log'", "id,state\r\n1,ok\r\n2,ok\r\n", append("{},ok\r\n")),
        ("command = 'cat done.log'", "", append("{}\n")),  # it fails until the file appears
        (SQL, "", insert),  # so does this one
        (f"{SQL}\n{KNOWN_AS}", "", lambda folder, job: insert(folder, job, offset=1)),
        ("result_backend = 'file://.'", "", store_result),
    ],
)
def test_the_work_ended_between_two_readings(tmp_path, witness, earlier, write):
    if earlier:
        (tmp_path / "done.log").write_text(earlier, newline="")
    with watch_jobs(write_system(tmp_path, witness), "1", "2") as (watch, sightings):
        write(tmp_path, "1")
        wait_until(lambda: "1" not in sightings.pending, 2)
        still_waiting = now()
        wait_until(lambda: sightings.pending["2"] > still_waiting, 2)
        before = now()
        write(tmp_path, "2")
        after = now()
        watch.wait_for_work(60, lambda _pending: None, bool)

        first, second = watch.bound_ends(["1", "2"]).values()

    assert first.latest < still_waiting < second.earliest <= after
    assert before <= second.latest


def test_a_log_that_is_emptied_loses_no_work_and_an_earlier_run_repeats_none(tmp_path):
    log = tmp_path / "done.log"
    log.write_text("done 1\ndone 2\ndone 3\n")
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1", "2", "3") as (watch, sightings):
        append("done {}\n")(tmp_path, "1")
        wait_until(lambda: "1" not in sightings.pending, 2)
        log.write_text("")
        emptied = now()
        wait_until(lambda: sightings.pending["2"] > emptied, 2)
        log.write_text("done 2\ndone 2\n")

        assert read_final_effects(watch, system, ["1", "2", "3"]) == {"1": 1, "2": 2}


def test_an_id_that_only_an_earlier_run_has_is_neither_done_nor_lost(tmp_path):
    (tmp_path / "done.log").write_text("done 1\n")
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1") as (watch, _sightings):
        effects = read_final_effects(watch, system, ["1"])

    assert not effects
    assert list(effects.unanswered) == ["1"]


@pytest.mark.parametrize(
    ("rest", "required", "is_watched"),
    [
        ("", "service>=99%", False),
        ("", "p99<1s", False),
        ("", "end_to_end_p95<2s", True),
        ("", "time_without_service<2s", True),
        ("[require]\ndeadline = '30s'", "service>=99%", True),  # the default, but written
        ("[app]\njournals = 'absent'", "end_to_end_p95<2s", True),
        ("[app]\njournals = '.'", "end_to_end_p95<2s", False),
    ],
)
def test_witnesses_are_watched_only_for_a_time_that_no_journal_shows(tmp_path, rest, required, is_watched):
    (tmp_path / "worker.tsv").touch()
    watch = make_witness_watch(write_system(tmp_path, LOG, rest), [parse_requirement(required)], now)
    assert bool(watch) is is_watched


@pytest.mark.parametrize(("finished", "is_doubted"), [("1", True), ("2", False)])
def test_work_behind_a_queue_that_still_moves_is_not_lost(tmp_path, finished, is_doubted):
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1", "2") as (watch, sightings):
        append("done {}\n")(tmp_path, finished)
        wait_until(lambda: finished not in sightings.pending, 2)

        assert bool(read_final_effects(watch, system, ["1", "2"]).doubt) is is_doubted
