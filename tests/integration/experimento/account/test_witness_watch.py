"""Each kind of witness is read during a load, and bounds the moment at which the test writes the effect."""

import json
import sqlite3
from contextlib import closing, contextmanager
from functools import partial

import pytest

from comun import store
from comun.clock import Clock
from experimento.account import tally
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.settling import SettleLimits, SettleTimer
from experimento.sources.lines import SlowPattern
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence import sources
from experimento.system.evidence.interface import make_witness_watch
from experimento.system.evidence.witness_watch import WitnessPoller, WorkLimits
from experimento.system.reading import read_system
from tests.support.stub import Handler, serving
from tests.support.waiting import wait_until

now = Clock().now
LOG = "file = 'done.log'\nline = 'done (\\S+)'"
SQL = "sql = 'SELECT id FROM done WHERE id IN :ids'\ndatabase = 'sqlite:///done.db'"
LIST = "file = 'done.log'"
COMMAND = "command = 'cat done.log'"
THEIR_IDS = "[request]\nid = { json = '/id' }\n"
TIMED = f"{THEIR_IDS}[require]\ndeadline = '2s'"
KNOWN_AS = "[request.known_as]\nsql = 'SELECT name, id FROM done'\ndatabase = 'sqlite:///done.db'"


@pytest.fixture(autouse=True)
def _short_wait_for_a_line(monkeypatch):
    monkeypatch.setattr(tally, "_LINE_WAIT", 0.05)


def write_system(folder, witness, rest=TIMED):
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


def rewrite(format_ids):
    """Return a writer that replaces its list with one of all the jobs up to the given one."""

    def write(folder, job):
        (folder / "new").write_text(format_ids([str(number) for number in range(1, int(job) + 1)]))
        (folder / "new").replace(folder / "done.log")

    return write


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
    watch.wait_for_work(SettleTimer(SettleLimits(0)), lambda _pending: None, bool)
    (witness,) = system.tables.witness
    return watch.count_new_effects(witness, sources.make_effects_reader(witness, system.folder))(ids)


@pytest.mark.parametrize(
    ("witness", "earlier", "write"),
    [
        (LOG, "", append("done {}\n")),  # the file appears late
        (LOG, "time,event\r\n", append("12:00 señal done {}\r\n", "cp1252")),
        (LOG, "", append("\x1b[32mdone\x1b[0m {}\x1b[0m\n")),
        (LOG, "", append("done {}\r\n", "utf-16")),
        (LOG, "done 1\ndone 2\n", append("done {}\n")),  # an earlier run had the same ids
        ("file = 'done.log'", "id,state\r\n1,ok\r\n2,ok\r\n", append("{},ok\r\n")),
        (LOG, "", append("\ndone {}")),  # each line ends only with the next
        (LIST, "", rewrite(json.dumps)),
        (LIST, "", rewrite("\n".join)),
        (COMMAND, "1\n", append("{}\n")),
        (COMMAND, "", append("{}\n")),  # its file appears late
        (SQL, "", insert),  # the database appears late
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
        watch.wait_for_work(SettleTimer(SettleLimits(60)), lambda _pending: None, bool)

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
        log.write_text("12:00 done 2\n12:01 done 2\n")

        assert read_final_effects(watch, system, ["1", "2", "3"]) == {"1": 1, "2": 2}


def count_effects(watch, system, ids):
    """Return the ids with their new effects, and the unknown ones."""
    effects = read_final_effects(watch, system, ids)
    return {name: times for name, times in effects.items() if times}, set(effects.unanswered)


def wait_for_reading(sightings, job):
    written = now()
    wait_until(lambda: sightings.pending[job] > written, 5)


@pytest.mark.parametrize("rest", [TIMED, THEIR_IDS], ids=["short deadline", "default deadline"])
@pytest.mark.parametrize(
    ("witness", "write"),
    [(LOG, append("done {}\n")), (LIST, append("{}\n")), (COMMAND, append("{}\n")), (SQL, insert)],
)
def test_an_id_that_only_an_earlier_run_has_is_neither_done_nor_lost(tmp_path, witness, write, rest):
    write(tmp_path, "1")
    write(tmp_path, "2")
    system = write_system(tmp_path, witness, rest)
    with watch_jobs(system, "1", "2", "3") as (watch, _sightings):
        write(tmp_path, "2")

        assert count_effects(watch, system, ["1", "2", "3"]) == ({"2": 1}, {"1"})


@pytest.mark.parametrize(
    ("key", "command"),
    [("done", "RPUSH done {}"), ("done", "SADD done {}"), ("done", "XADD done * id {}"), ("[a]*{id}", "SET [a]*{} 1")],
)
def test_what_redis_had_before_the_load_does_not_count(tmp_path, broker_url, key, command):
    store.command(broker_url, *command.format(1).split())
    system = write_system(tmp_path, f"redis = '{broker_url}'\nkey = '{key}'", THEIR_IDS)
    with watch_jobs(system, "1", "2", "3") as (watch, _sightings):
        store.command(broker_url, *command.format(2).split())

        assert count_effects(watch, system, ["1", "2", "3"]) == ({"2": 1}, {"1"})


def test_a_url_that_confirms_a_job_before_its_request_proves_nothing(tmp_path):
    class Yesterday(Handler):
        def do_GET(self):
            self.answer(200 if int(self.path.rpartition("-")[2]) < 1_000 else 404, {})

    with serving(handler=Yesterday) as web:
        system = write_system(tmp_path, f"url = '{web.url}/{{id}}'", THEIR_IDS)
        with watch_jobs(system, "job-01") as (watch, _sightings):
            wait_until(lambda: watch._pollers[0]._confirmed_ahead, 5)
            assert read_final_effects(watch, system, ["job-01"]) == {"job-01": 1}  # another client's, perhaps
            watch.add_record(Record("job-03", now(), now(), now(), RequestOutcome.ACCEPTED, 202))
            effects = read_final_effects(watch, system, ["job-01", "job-03"])

    assert not effects
    assert effects.doubt


@pytest.mark.parametrize(
    ("rest", "expected"), [(THEIR_IDS, ({"2": 1}, {"1", "3"})), ("", ({"1": 1, "2": 1}, set()))], ids=["theirs", "ours"]
)
def test_after_a_failed_first_reading_only_later_effects_count_unless_the_ids_are_ours(tmp_path, rest, expected):
    system = write_system(tmp_path, "command = 'cat done.log 2>/dev/null'", rest)
    with closing(make_witness_watch(system, (), now)) as watch:
        watch.start()
        rewrite("{0[0]}\n".format)(tmp_path, "1")
        wait_until(lambda: watch._pollers[0].tally.knows_earlier, 5)
        append("{}\n")(tmp_path, "2")

        assert count_effects(watch, system, ["1", "2", "3"]) == expected


@pytest.mark.parametrize(("witness", "start"), [(LOG, "done "), (LIST, ""), (COMMAND, "")])
def test_half_of_a_line_hides_no_loss(tmp_path, witness, start):
    (tmp_path / "done.log").touch()
    system = write_system(tmp_path, witness)
    with watch_jobs(system, "12", "120", "7") as (watch, sightings):
        append(start + "{}")(tmp_path, "12")
        wait_for_reading(sightings, "120")
        append(f"0\n{start}7")(tmp_path, "")
        wait_until(lambda: sightings.pending.keys() == {"12"}, 5)

        assert count_effects(watch, system, ["12", "120", "7"]) == ({"120": 1, "7": 1}, set())


@pytest.mark.parametrize(("witness", "line"), [(LOG, "done {}\n"), (LIST, "{}\n")])
def test_a_trim_repeats_no_effect_and_leaves_the_requests_before_it_unknown(tmp_path, witness, line):
    (tmp_path / "done.log").write_text(line.format(8) + line.format(9))
    system = write_system(tmp_path, witness)
    with watch_jobs(system, "1", "2", "3", "9") as (watch, sightings):
        append(line)(tmp_path, "1")
        append(line)(tmp_path, "2")
        wait_until(lambda: "2" not in sightings.pending, 5)
        (tmp_path / "new").write_text("".join(map(line.format, "912")))
        (tmp_path / "new").replace(tmp_path / "done.log")
        wait_for_reading(sightings, "3")
        watch.add_record(Record("4", now(), now(), now(), RequestOutcome.ACCEPTED, 202))

        assert count_effects(watch, system, ["1", "2", "3", "4", "9"]) == ({"1": 1, "2": 1}, {"3", "9"})


def test_a_log_is_followed_through_a_rotation_without_a_deadline(tmp_path):
    (tmp_path / "done.log").touch()
    system = write_system(tmp_path, LOG, "")
    with watch_jobs(system, "1", "2", "3") as (watch, _sightings):
        append("done {}\n")(tmp_path, "1")
        (tmp_path / "done.log").rename(tmp_path / "done.log.1")
        append("done {}\n")(tmp_path, "2")

        assert count_effects(watch, system, ["1", "2", "3"]) == ({"1": 1, "2": 1}, set())


@pytest.mark.parametrize(
    "format_ids", [json.dumps, "{}\n".format, partial(json.dumps, indent=1), "\n".join], ids=range(4)
)
def test_a_job_that_a_rewritten_list_never_had_is_lost(tmp_path, format_ids):
    system = write_system(tmp_path, LIST)
    with watch_jobs(system, "1", "2", "3", "4") as (watch, sightings):
        for job in "123":
            rewrite(lambda ids: format_ids(ids).replace("'", '"'))(tmp_path, job)
            wait_for_reading(sightings, "4")

        assert count_effects(watch, system, ["1", "2", "3", "4"]) == ({"1": 1, "2": 1, "3": 1}, set())


def test_a_command_that_drops_ids_proves_no_loss_and_repeats_nothing(tmp_path):
    log = tmp_path / "done.log"
    log.touch()
    system = write_system(tmp_path, COMMAND)
    with watch_jobs(system, "1", "2", "3") as (watch, sightings):
        for text in ("1\n2\n", "", "2\n"):
            log.write_text(text)
            wait_for_reading(sightings, "3")

        assert count_effects(watch, system, ["1", "2", "3"]) == ({"1": 1, "2": 1}, {"3"})


def test_a_run_keeps_what_a_tail_has_shown(tmp_path):
    (tmp_path / "done.log").touch()
    system = write_system(tmp_path, "command = 'tail -n 1 done.log'", THEIR_IDS)
    with watch_jobs(system, "1", "2", "3") as (watch, _sightings):
        append("{}\n")(tmp_path, "1")
        wait_until(lambda: watch._pollers[0]._confirmed, 5)
        append("{}\n")(tmp_path, "2\n3")

        assert count_effects(watch, system, ["1", "2", "3"]) == ({"1": 1, "3": 1}, {"2"})


def test_ids_that_appear_before_their_requests_prove_nothing(tmp_path):
    system = write_system(tmp_path, "command = 'cat done.log | sort'", THEIR_IDS)
    with watch_jobs(system, "1") as (watch, _sightings):
        append("{}\n")(tmp_path, "1\n2")  # yesterday's file, which the first reading could not open
        wait_until(lambda: watch._pollers[0]._confirmed, 5)
        watch.add_record(Record("2", now(), now(), now(), RequestOutcome.ACCEPTED, 202))
        effects = read_final_effects(watch, system, ["1", "2"])

    assert (effects, bool(effects.doubt)) == ({}, True)


def test_a_log_that_was_renamed_and_not_created_again_still_shows_a_loss(tmp_path):
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1", "2") as (watch, sightings):
        append("done {}\n")(tmp_path, "2")
        wait_until(lambda: "2" not in sightings.pending, 5)
        (tmp_path / "done.log").rename(tmp_path / "old")
        effects = read_final_effects(watch, system, ["1", "2"])

    assert (effects, effects.doubt, effects.unanswered) == ({"2": 1}, "", {})


@pytest.mark.parametrize(("is_renamed", "shows_repeats"), [(True, True), (False, False)])
def test_a_log_that_was_emptied_cannot_rule_out_a_second_effect(tmp_path, is_renamed, shows_repeats):
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1", "2") as (watch, sightings):
        append("done {}\n")(tmp_path, "1")
        wait_until(lambda: "1" not in sightings.pending, 5)
        if is_renamed:
            (tmp_path / "done.log").rename(tmp_path / "old")
        (tmp_path / "done.log").write_text("done 2\n")
        effects = read_final_effects(watch, system, ["1", "2"])

    assert (effects, effects.counts) == ({"1": 1, "2": 1}, shows_repeats)


def test_an_interrupted_wait_proves_no_loss(tmp_path):
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1", "2") as (watch, _sightings):
        append("done {}\n")(tmp_path, "2")
        watch.cut_short()

        assert count_effects(watch, system, ["1", "2"]) == ({"2": 1}, {"1"})


def test_a_slow_pattern_is_refused_by_name(tmp_path):
    system = write_system(tmp_path, "file = 'done.log'\nline = '^((a|aa)+)$'")
    with watch_jobs(system, "1") as (watch, _sightings):
        append("{}!\n")(tmp_path, "a" * 2_000)
        watch.wait_for_work(SettleTimer(SettleLimits(60)), lambda _pending: None, bool)
        with pytest.raises(SlowPattern, match=r"\[\[witness\]\] line.*a\|aa"):
            read_final_effects(watch, system, ["1"])


def test_sqlite_is_read_without_a_lock_before_and_during_the_load(tmp_path):
    insert(tmp_path, "1")
    system = write_system(tmp_path, SQL)
    with closing(sqlite3.connect(tmp_path / "done.db", isolation_level=None)) as database:
        database.execute("PRAGMA locking_mode = EXCLUSIVE")  # it keeps its lock, so a reader that took one would fail
        database.execute("INSERT INTO done VALUES ('2', '2')")
        with watch_jobs(system, "2", "3") as (watch, sightings):
            database.execute("INSERT INTO done VALUES ('3', '3')")
            wait_until(lambda: sightings.pending.keys() == {"2"}, 5)
            database.close()

            assert count_effects(watch, system, ["2", "3"]) == ({"3": 1}, {"2"})


@pytest.mark.parametrize(
    ("rest", "required", "limits"),
    [
        ("", "service>=99%", (30, 30)),
        ("", "p99<1s", (30, 30)),  # a limit on the response, and not on the work
        ("", "end_to_end_p95<2s", (2, 2)),
        ("", "time_without_service<2s", (2, 2)),
        ("[require]\ndeadline = '10s'", "time_without_service<2s", (2, 10)),
        ("[require]\ndeadline = '5m'", "service>=99%", (300, 300)),
    ],
)
def test_the_limits_on_the_work_come_from_the_deadline_and_the_requirements(tmp_path, rest, required, limits):
    assert WorkLimits.of(write_system(tmp_path, LOG, rest), [parse_requirement(required)]) == limits


@pytest.mark.parametrize(("rest", "longest_pause"), [(TIMED, 0.05), (THEIR_IDS, 0.3)])
def test_a_witness_is_read_only_as_often_as_the_deadline_needs(tmp_path, monkeypatch, rest, longest_pause):
    system = write_system(tmp_path, SQL, rest)
    poller = WitnessPoller(system, system.tables.witness[0], WorkLimits.of(system, ()), lambda: 0)
    poller.sightings.add_request("1", 0)
    pauses = []
    monkeypatch.setattr(poller, "_read_witness", lambda: None)
    monkeypatch.setattr(poller.stopping, "wait", lambda pause: pauses.append(pause) or len(pauses) > 20)
    poller._poll()

    assert max(pauses) == pytest.approx(longest_pause)


@pytest.mark.parametrize(("finished", "is_doubted"), [("1", True), ("2", False)])
def test_work_behind_a_queue_that_still_moves_is_not_lost(tmp_path, finished, is_doubted):
    system = write_system(tmp_path, LOG)
    with watch_jobs(system, "1", "2") as (watch, sightings):
        append("done {}\n")(tmp_path, finished)
        wait_until(lambda: finished not in sightings.pending, 2)

        assert bool(read_final_effects(watch, system, ["1", "2"]).doubt) is is_doubted
