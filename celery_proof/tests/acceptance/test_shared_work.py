"""The proof of tasks that share their work, against the mails that an SMTP server received."""

import json
import socket
import sqlite3
from contextlib import closing
from email import message_from_bytes

import pytest
from aiosmtpd.controller import Controller

from celery_proof.proof.model.row import CrashOutcome
from celery_proof.proof.wording import format_point
from celery_proof.tests.support.crashed import CrashedApp, live_only
from tests.support import forks
from tests.support.waiting import free_port, wait_until

APP = "celery_proof.tests.support.mailroom_app"
SCHEMA = (
    "CREATE TABLE mails (id INTEGER PRIMARY KEY, ref, recipient, created, state DEFAULT 'waiting', reports DEFAULT 0)"
)


class Mailroom(CrashedApp):
    def __init__(self, folder):
        super().__init__(folder)
        self.mails = self.received["mails"] = []
        self.web_port = free_port()
        self.sink = Controller(self, "127.0.0.1", free_port(), server_hostname="sink", ready_timeout=60)

    async def handle_DATA(self, _server, _session, envelope):
        self.mails.append(message_from_bytes(envelope.content)["X-Ref"])
        return "250 OK"

    @live_only
    def start(self, shape):
        self._variables = {"SHAPE": shape, "SMTP_PORT": str(self.sink.port), "CELERY_ACCOUNTING_PAUSES": "1"}
        self._variables["CELERY_LOADER"] = "celery_accounting.loader:Loader"
        with closing(sqlite3.connect(self.folder / "app.db")) as database:
            database.execute(SCHEMA)
        self.start_redis("--appendonly", "yes")
        worker = f"celery -A {APP} worker -c 1 --without-mingle --without-gossip"
        text = (
            f'name = "mailroom"\n[app]\nbroker = "{self.broker}"\njournals = "journal"\n'
            f'[put]\nmethod = "POST"\nurl = "http://127.0.0.1:{self.web_port}/mails"\n'
            '[request]\nid = { json = "/id" }\n[require]\ndeadline = "6s"\n'
        )
        for name, module in {"worker": worker, "web": f"flask --app {APP}:web run --port {self.web_port}"}.items():
            start = forks.make_start(f"-m {module} >>{name}.log 2>&1", f"{name}.pid")
            text += f'[[process]]\nname = "{name}"\npid_file = "{name}.pid"\nstart = {json.dumps(start)}\n'
            self.run(start)
        if "sweep" in shape or "report" in shape:
            self.run(forks.make_start(f"-m celery -A {APP} beat >>beat.log 2>&1"))
        (self.folder / "experiment.toml").write_text(text)
        wait_until(self._is_ready, 60, step=0.1)

    def _is_ready(self):
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", self.web_port)) == 0 and self.list_workers()

    def count_mails(self, row):
        requests = map(str.split, (self.folder / "history.log").read_text().splitlines())
        return next(self.mails.count(ref) for time, ref in requests if float(time) >= row.sent_at)


@pytest.fixture
def mailroom(tmp_path, request):
    with closing(Mailroom(tmp_path)) as app:
        app.sink.start()
        yield app.use_recording(request)
        app.sink.stop()


def count_reported_mails(row):
    for effect in row.effects:
        if effect.kind == "mail":
            return effect.count
    return 1


def check_proof(mailroom):
    """Check each decided row against the sink, and return all rows."""
    done, report = mailroom.prove()
    assert report, done.stdout + done.stderr
    for row in report.crashes:
        if not row.is_undecided:
            assert count_reported_mails(row) == mailroom.count_mails(row), f"{format_point(row.point)}\n{done.stdout}"
    return report.crashes


@pytest.mark.parametrize(
    "shape",
    [
        "identical",  # only the rows tell the requests apart
        pytest.param("personal", marks=pytest.mark.slow),
        pytest.param("late", marks=pytest.mark.recorded("shared_late")),  # the crashed task runs again
        pytest.param("argument", marks=pytest.mark.slow),  # nothing suggests shared work until it happens
        pytest.param(
            "own sweep", marks=pytest.mark.recorded("swept_crashes")
        ),  # a periodic task sends what a crash has left
    ],
)
@pytest.mark.timeout(400)
def test_only_the_crash_that_sends_a_mail_twice_is_blamed(mailroom, shape):
    mailroom.start(shape)
    rows = check_proof(mailroom)

    (harmed,) = [row for row in rows if row.effects]
    assert harmed.outcome is CrashOutcome.EFFECT_TWICE
    assert harmed.point.effect.target == "mails"
    assert all(mailroom.count_mails(row) == 1 for row in rows if row.needed_later_request)
    assert shape in ("late", "own sweep") or any(row.needed_later_request for row in rows)
    assert not any(row.is_undecided or row.outcome is CrashOutcome.LOST for row in rows)


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_a_periodic_task_with_its_own_work_neither_hides_a_loss_nor_is_blamed(mailroom):
    mailroom.start("own report")
    rows = check_proof(mailroom)

    assert {mailroom.count_mails(row) for row in rows} == {0, 1}
    assert not any(row.is_undecided or row.outcome is CrashOutcome.EFFECT_TWICE for row in rows)


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_shared_work_without_rows_is_undecided_rather_than_wrong(mailroom):
    mailroom.start("redis identical")
    assert any(row.is_undecided for row in check_proof(mailroom))


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("shape", "counts"),
    [
        pytest.param("own idle errback", {0, 1}, marks=pytest.mark.recorded("errback")),
        ("own retry", {0, 1, 2, 4}),
        pytest.param("own sweep", {0, 1, 2}, marks=pytest.mark.recorded("swept_errors")),
        pytest.param("personal", {0, 1, 2}, marks=pytest.mark.slow),
    ],
)
def test_each_injected_error_reports_the_mails_that_the_server_received(mailroom, shape, counts):
    mailroom.start(shape)
    done, report = mailroom.diagnose("--errors")

    rows = report.error_rows
    assert [count_reported_mails(row) for row in rows] == [mailroom.count_mails(row) for row in rows], done.stdout
    assert not report.is_partial
    assert {mailroom.count_mails(row) for row in rows} == counts
    assert not any(row.is_undecided for row in rows)
    assert done.returncode == 1


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize(("shape", "damage"), [("own sweep gives_up", "recorded"), ("own report", "loss")])
def test_a_loss_is_recorded_only_if_a_sweeper_marks_its_row_as_failed(mailroom, shape, damage):
    mailroom.start(shape)
    argv = mailroom.make_command("diagnose", "--errors", "--task", "deliver")
    done = forks.run(argv, cwd=mailroom.folder, env=mailroom.environment, timeout=380)

    harms = [harm for row in mailroom.read_report().error_rows for harm in row.diagnoses]
    assert {(harm["outcome"], harm["leaves"]) for harm in harms} == {("lost", damage)}, done.stdout
