"""The API's own record of accepted checks, against a real store that forgets and a real disk that refuses."""

import resource
import shutil
import signal
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import combinations

import pytest

from comun import store
from comun.causes import Cause, Code
from comun.checks import Check
from comun.config.settings import Settings
from comun.errors import AcceptanceUncertain, FilesUnavailable
from comun.ids import new_id, requested_at
from comun.ledger_format import ANSWERS, LOGS
from comun.messages import Hop, Role, Status
from comun.messaging.bus import Bus
from comun.store.intake_files import IntakeFiles, read_saved_ids
from comun.store.outbox import Outbox
from log_manager.ledger import Ledger
from monitor.intake import Intake
from monitor.results import Results
from monitor.web import create_app
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from tests.support.waiting import wait_until


class Api:
    """The intake of one API process, and the roles' last steps. Nothing sweeps by itself."""

    def __init__(self, settings):
        self.settings = settings
        bus = Bus(settings, Role.MONITOR)
        bus.send = lambda *_arguments: None
        self.client = bus.store
        self.outbox = Outbox(self.client)
        self.figures = CounterStore(self.client)
        tally = Tally(self.figures)
        self.results = Results(self.client, tally)
        self.files = IntakeFiles(settings, self.client, tally.accepted)
        self.intake = Intake(settings, bus, self.outbox, tally, self.files)
        self.ledger = Ledger(settings.logs_dir, self.outbox.in_flight, overrule=self.outbox.replace_results)

    def finish(self, check_id, status=Status.AVAILABLE, **fields):
        check = Check(check_id, status, tuple(requested_at(check_id) + hop for hop in range(5)), **fields)
        answers, _is_new = self.results.settle([check])
        self.ledger.record(Hop.RECEIVED, answers)
        self.outbox.finish([check_id])
        return check

    def list_saved(self):
        return read_saved_ids(self.settings.var_dir, self.settings.store)

    def end(self):
        self.files._own.release()


@pytest.fixture
def api(broker_url, tmp_path):
    return Api(Settings(broker_url=broker_url, var_dir=tmp_path / "var", logs_dir=tmp_path, accept_timeout=30))


def test_a_check_is_kept_until_it_has_left_the_outbox(api):
    first, second = api.intake.accept(), api.intake.accept()
    api.finish(first)
    api.files.sweep()
    assert api.list_saved() == api.client.hkeys(store.INTAKE_GROUPS) == [second]
    assert api.figures.totals()["accepted"] == 2


def test_a_group_stays_while_any_of_its_checks_is_in_flight(api):
    ids = api.intake.accept_for(["0000000a", "0000000b"])
    api.finish(ids[0])
    api.files.sweep()
    assert api.list_saved() == ids


def test_forgotten_checks_return_once_although_later_ones_were_written(api):
    forgotten = api.intake.accept()
    api.client.flushall()
    later = api.intake.accept()
    api.files.sweep()
    api.files.sweep()
    assert sorted(api.outbox.all_ids()) == [forgotten, later]
    assert api.figures.totals()["accepted"] == 2


EVICTABLE = (store.OUTBOX, store.INTAKE_GROUPS, store.CLOCK, store.RESULTS + "*")


@pytest.mark.parametrize("evicted", [keys for size in (1, 2, 3, 4) for keys in combinations(EVICTABLE, size)], ids=str)
def test_whichever_keys_are_evicted_each_check_gets_one_line(api, evicted):
    finished, answered, waiting = api.intake.accept_for(["0000000a", "0000000b", "0000000c"])
    api.finish(finished)
    api.results.settle([Check(answered, Status.AVAILABLE, (requested_at(answered),) * 5)])  # it has no line yet
    api.client.delete(*(key for pattern in evicted for key in api.client.keys(pattern)))
    api.files.sweep()
    assert api.list_saved() == [finished, answered, waiting]
    assert {answered, waiting} <= set(api.outbox.all_ids())

    for check_id in api.outbox.all_ids():
        api.finish(check_id)
    api.files.sweep()
    assert (api.list_saved(), api.client.exists(store.OUTBOX, store.INTAKE_GROUPS)) == ([], 0)
    assert (api.settings.logs_dir / LOGS).read_text().count("Respuesta recibida") == 3


@pytest.mark.parametrize("key", [store.OUTBOX, store.INTAKE_GROUPS])
def test_a_check_that_returns_after_an_eviction_is_not_counted_again(api, key):
    check_id = api.intake.accept()
    api.client.delete(key)
    api.files.sweep()
    assert (api.outbox.all_ids(), api.figures.totals()["accepted"]) == ([check_id], 1)


def test_an_evicted_clock_does_not_go_back_behind_the_checks_that_wait(api):
    waiting = api.intake.accept()
    api.client.delete(store.CLOCK)
    api.outbox.add([new_id(requested_at(waiting) - 86_400_000_000, 0)], grace=0)  # as when an old check returns
    assert waiting in [check.id for check in api.outbox.due(api.outbox.clock(start=0), limit=9)]


def test_a_group_of_more_ids_than_fit_in_one_command_is_kept_and_forgotten(api):
    ids = api.intake.accept_for(["0000000a"] * 9_001)
    assert api.client.hlen(store.INTAKE_GROUPS) == api.outbox.size() == len(ids)
    api.outbox.unmark([" ".join(ids)])
    assert not api.client.exists(store.INTAKE_GROUPS)


def test_a_damaged_id_does_not_keep_its_group_for_ever(api):
    check_id = api.intake.accept()
    api.files._own.replace_group(1, f"{check_id} garbled")
    api.finish(check_id)
    api.files.sweep()
    api.files.sweep()
    assert (api.outbox.all_ids(), api.files._own.read_groups()) == ([], {})


def test_a_restart_of_a_store_that_forgets_nothing_repeats_no_ended_check(broker_process, tmp_path):
    api = Api(Settings(broker_url=broker_process.url, var_dir=tmp_path / "api", logs_dir=tmp_path))
    api.finish(api.intake.accept())
    broker_process.kill()
    broker_process.start()
    api.files.sweep()
    assert (api.outbox.all_ids(), api.list_saved(), api.figures.totals()["accepted"]) == ([], [], 1)


def test_the_file_of_a_running_api_is_its_own_and_that_of_an_ended_one_is_taken_over(api):
    other = Api(api.settings)
    own_id, other_id = api.intake.accept(), other.intake.accept()
    api.client.flushall()
    api.files.sweep()
    assert api.outbox.all_ids() == [own_id]
    other.end()
    api.files.sweep()
    assert sorted(api.outbox.all_ids()) == [own_id, other_id]
    api.finish(other_id)
    api.files.sweep()
    assert len(list(api.settings.var_dir.rglob("*.sqlite3"))) == 1


def test_checks_return_only_to_their_own_store(api):
    check_id = api.intake.accept()
    api.end()
    other = Api(replace(api.settings, broker_url=f"{api.settings.broker_url}?db=1"))
    other.files.sweep()
    assert (other.outbox.all_ids(), other.list_saved(), api.list_saved()) == ([], None, [check_id])


def test_a_refused_check_is_not_kept(broker_process, tmp_path):
    api = Api(Settings(broker_url=broker_process.url, var_dir=tmp_path / "api", accept_timeout=0.2))
    api.files._claim_own()
    broker_process.client.config_set("min-replicas-to-write", 1)
    with pytest.raises(AcceptanceUncertain):
        api.intake.accept()
    wait_until(lambda: api.intake._counting.counts._conditional, 20)  # the writer has given up too
    assert api.list_saved() == []


def test_the_answer_that_the_ledger_has_wins(api):
    check_id = api.intake.accept()
    first = api.finish(check_id, Status.UNAVAILABLE, recorded_cause=Cause(Code.REFUSED))
    api.client.flushall()
    api.files.sweep()
    api.finish(check_id, Status.AVAILABLE)
    assert api.results.get(check_id) == first
    assert (api.settings.logs_dir / ANSWERS).read_text() == "No disponible :(\n"


def test_a_forgotten_check_gets_its_line_from_a_ledger_that_was_pruned_past_it(api):
    forgotten, pruned = api.intake.accept(), api.intake.accept()
    api.finish(pruned)
    api.files.sweep()
    for name in (LOGS, ANSWERS):
        (api.settings.logs_dir / name).unlink()
    assert api.ledger.cut(requested_at(pruned) + 1_000_000) == 1
    api.client.flushall()
    api.files.sweep()
    assert api.outbox.all_ids() == [forgotten]
    api.finish(forgotten)
    assert (api.settings.logs_dir / ANSWERS).read_text() == "Disponible :)\n"


@contextmanager
def refusing_writes():
    previous_handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, previous_handler)


def test_a_disk_that_refuses_gives_503_and_is_not_ready_until_it_takes_writes_again(api):
    app = create_app(intake=api.intake, outbox=api.outbox, results=api.results, check_disk=api.files.check)
    client = app.test_client()
    first = client.get("/status").json["id"]
    with refusing_writes():
        refused, readiness = client.get("/status"), client.get("/health/ready")
    assert (refused.status_code, readiness.status_code) == (503, 503)
    assert "VAR_DIR" in refused.json["detail"]
    assert client.get("/health/ready").status_code == 200
    second = client.get("/status").json["id"]
    assert api.list_saved() == sorted(api.outbox.all_ids()) == [first, second]


def test_an_unusable_folder_is_named_without_its_path(api):
    api.settings.var_dir.write_text("a file")
    with pytest.raises(FilesUnavailable, match=r"en VAR_DIR: ya hay otra cosa con ese nombre$"):
        api.intake.accept()
    api.settings.var_dir.unlink()
    assert [api.intake.accept()] == api.list_saved()


def test_checks_are_saved_again_after_the_folder_is_deleted(api):
    api.intake.accept()
    shutil.rmtree(api.settings.var_dir)
    assert [api.intake.accept()] == api.list_saved()


def test_a_damaged_file_is_set_aside(api):
    api.intake.accept()
    api.end()
    (path,) = api.settings.var_dir.rglob("*.sqlite3")
    path.write_text("no database " * 100)
    restarted = Api(api.settings)
    with pytest.raises(FilesUnavailable):
        restarted.files.sweep()
    assert [restarted.intake.accept()] == restarted.list_saved()
    assert path.with_name(f"{path.name}.ajeno-1").read_text().startswith("no database")


def test_a_file_of_a_newer_format_is_refused_and_left_unchanged(api):
    api.intake.accept()
    api.end()
    (path,) = api.settings.var_dir.rglob("*.sqlite3")
    with closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA user_version = 99")
    before = path.read_bytes()
    with pytest.raises(FilesUnavailable, match="versión 99"):
        Api(api.settings).intake.accept()
    assert path.read_bytes() == before
