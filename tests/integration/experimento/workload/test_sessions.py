"""Forms, uploads, logins and expiring sessions against a Flask application."""

import itertools
import os
import threading
import time
import uuid

import pytest
from rich.console import Console

from celery_accounting.event import compose
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from experimento.reports.formats import render
from experimento.runs.records import RequestOutcome
from experimento.stats.requirements import parse_requirement
from experimento.system.reading import parse_system
from experimento.workload import client
from experimento.workload.client import send_one_request
from experimento.workload.load import ClosedModel, LoadGenerator
from experimento.workload.reachability import Unreachable, check_reachable
from experimento.workload.run import PreparedRun, RunSpec
from tests.support.portal import PASSWORD, Portal, serving
from tests.support.raw_server import answering, response
from tests.support.tls import certificate
from tests.support.waiting import free_port

API_LOGIN = """
[[setup]]
url = "${URL}/api/login"
body = { password = "${PASSWORD}" }
capture.token.json = "/access_token"
[put]
method = "POST"
url = "${URL}/api/jobs"
token = "{token}"
[request]
id.json = "/job/id"
"""
JOB_WITNESS = "[[witness]]\nurl = '${URL}/api/jobs/{id}'\ntoken = '{token}'"
FORM_LOGIN = """
[[setup]]
url = "${URL}/login"
capture.csrf.field = "csrf_token"
[[setup]]
url = "${URL}/login"
status = [302]
form = { password = "${PASSWORD}", csrf_token = "{csrf}" }
capture.csrf.field = "csrf_token"
[put]
url = "${URL}/?answer=redirect"
form = { csrf_token = "{csrf}" }
[request]
status = [302]
id = { header = "Location", text = '/jobs/([^/]+)' }
"""


@pytest.fixture
def portal():
    with serving(Portal()) as served:
        yield served


@pytest.fixture
def system(portal, tmp_path):
    variables = {"URL": portal.url, "PASSWORD": PASSWORD}
    return lambda text, **more: parse_system(f"name = 'a'\n{text}", tmp_path / "a.toml", (variables | more).get)


def load(system, users, requests):
    records = []
    LoadGenerator(system, ClosedModel(users, requests, 0), timeout=60).run(records.extend)
    return records


def test_forms_files_and_cookies_arrive_as_written(portal, system, tmp_path):
    (tmp_path / "a.png").write_bytes(content := b"\x89\0{id}\r\n--")
    put = "[put]\nurl = '${URL}/open'\ncookies = { a = '1' }\nheaders.Cookie = 'b=2'\n"
    form = "form = { text = '${PASSWORD}', n = [1, true], mine = '{id}' }\n"
    files = "files = { f = ['a.png', { content = 'id {id}', filename = 'ñ.txt' }] }\n"
    ids = [
        send_one_request(system(put + body))[0].id
        for body in (form, form + files, "body_file = 'a.png'\ntoken = '{id}'")
    ]
    encoded, multipart, raw = portal.jobs.values()
    assert encoded["form"] == {"text": [PASSWORD], "n": ["1", "true"], "mine": [ids[0]]}
    assert multipart["form"] == encoded["form"] | {"mine": [ids[1]]}
    assert multipart["files"] == [
        ("f", "a.png", "image/png", content),
        ("f", "ñ.txt", "text/plain", f"id {ids[1]}".encode()),
    ]
    assert (raw["body"], raw["cookies"]) == (content, {"a": "1", "b": "2"})
    with pytest.raises(ConfigurationError, match=r"none\.png: no existe"):
        send_one_request(system(put + "files.f = 'none.png'"))


@pytest.mark.parametrize("text", [API_LOGIN, FORM_LOGIN])
def test_an_expired_session_is_renewed_once_for_all_users(portal, system, text):
    portal.uses = 12
    records = load(system(text), 4, 5)
    assert [record.outcome for record in records] == [RequestOutcome.ACCEPTED] * 20
    assert sorted(record.id for record in records) == sorted(portal.jobs)
    assert portal.logins == 2


def test_a_report_says_how_many_latencies_include_a_renewal(portal, system, tmp_path):
    portal.uses = 4
    spec = RunSpec(system(API_LOGIN), ClosedModel(1, 10, 0), 60, requirements=(parse_requirement("get_p50<9s"),))
    summary = PreparedRun(spec, Settings(), Console(quiet=True)).carry_out(tmp_path).summary
    note = f"latencia de {portal.logins - 1} peticiones incluye renovar la sesión"
    assert note in summary["requirements"][0]["reason"]
    for form in ("text", "markdown", "html"):
        assert render(summary, form).count(note) >= 2  # under the table, and in the requirement


def test_an_expected_redirect_to_the_login_page_is_not_repeated(portal, system):
    text = FORM_LOGIN.replace("answer=redirect", "answer=login").partition("id = ")[0] + "redirect = '/login$'"
    portal.uses = 2
    assert [record.outcome for record in load(system(text), 1, 3)] == [RequestOutcome.ACCEPTED] * 3
    assert (len(portal.jobs), portal.logins) == (3, 2)
    record, _body = send_one_request(system(text.replace("answer=login", "answer=home")), 60)
    assert record.reason == "respuesta incorrecta: no redirige a «/login$»"


def test_a_session_that_cannot_be_renewed_says_nothing_about_the_service(portal, system):
    portal.uses, described = 2, system(API_LOGIN)
    check_reachable(described, 60)
    portal.password += "!"
    records = load(described, 1, 4)
    assert [record.client_limit for record in records] == [False, False, True, True]
    assert "la sesión caducó y no se pudo renovar: [[setup]] 1 (POST /api/login): responde 401" in records[-1].reason


def test_a_pasted_token_that_expires_says_nothing_about_the_service(portal, system):
    portal.sessions["pasted"] = 1
    first, second = load(system(API_LOGIN[API_LOGIN.index("[put]") :].replace("{token}", "pasted")), 1, 2)
    assert (first.outcome, second.outcome, second.client_limit) == (
        RequestOutcome.ACCEPTED,
        RequestOutcome.UNKNOWN,
        True,
    )
    assert "credenciales caducadas o no válidas (401)" in second.reason


@pytest.mark.parametrize(
    ("text", "password", "said"),
    [
        (API_LOGIN, "wrong", r"\[\[setup]] 1 \(POST /api/login\): responde 401 y se esperaba 2xx"),
        (FORM_LOGIN, "wrong", r"\[\[setup]] 2 \(POST /login\): responde 200 y se esperaba 302"),
        (API_LOGIN.replace("/access_token", "/jwt"), PASSWORD, "la respuesta no lleva «token»"),
    ],
)
def test_a_failed_step_is_a_configuration_error_before_any_load(portal, system, text, password, said):
    with pytest.raises(ConfigurationError, match=said):
        PreparedRun(
            RunSpec(system(text, PASSWORD=password), ClosedModel(1, 1, 0), 60), Settings.load(), Console(quiet=True)
        )
    assert not portal.jobs


def test_a_login_service_that_is_down_is_unreachable(system):
    with pytest.raises(Unreachable, match=r"\[\[setup]] 1"):
        check_reachable(system(API_LOGIN.replace("${URL}", f"http://127.0.0.1:{free_port()}", 1)), 60)


def test_a_witness_shares_and_renews_the_session(portal, system, tmp_path):
    portal.uses = 4
    described = system(API_LOGIN + JOB_WITNESS)
    done = PreparedRun(RunSpec(described, ClosedModel(1, 10, 0), 60), Settings.load(), Console(quiet=True)).carry_out(
        tmp_path
    )
    assert (done.summary["accounting"]["available"], done.summary["accounting"]["unknown"]) == (10, 0)
    assert 6 <= portal.logins <= 8  # for 10 requests, 10 questions, and a made-up id after each reading with news


def test_a_witness_does_not_use_up_a_new_session_before_the_request_that_needed_it(system, tmp_path):
    class SlowAfterLogin(Portal):
        def api_jobs(self):
            token = self._bearer()
            if self.logins == 2 and self.sessions[token] == self.uses:
                used_up.wait(0.3)  # time for several readings of the witness
            return super().api_jobs()

        def api_job(self, job):
            if len(self.jobs) < 3 and self.sessions[self._bearer()] == self.uses:
                self.sessions[self._bearer()] = 0
                used_up.set()
            return super().api_job(job)

    used_up = threading.Event()
    with serving(SlowAfterLogin(uses=2)) as portal:
        described = system(API_LOGIN + JOB_WITNESS, URL=portal.url)
        run = PreparedRun(RunSpec(described, ClosedModel(1, 3, 0), 60), Settings.load(), Console(quiet=True))
        accounting = run.carry_out(tmp_path).summary["accounting"]
    assert (accounting["available"], accounting["unknown"]) == (3, 0)


def test_an_echoed_token_reaches_no_file_of_the_run(portal, system, tmp_path):
    described = system(API_LOGIN.replace("/api/jobs", "/echo"))
    done = PreparedRun(RunSpec(described, ClosedModel(1, 2, 0), 60), Settings.load(), Console(quiet=True)).carry_out(
        tmp_path
    )
    assert done.attack.records[0].reason == "500: cannot serve Bearer ***"
    stored = "".join(path.read_text() for path in tmp_path.iterdir() if path.is_file())
    assert not [secret for secret in (*portal.sessions, PASSWORD) if secret in stored]


def test_insecure_accepts_an_unknown_certificate(system, tmp_path):
    with serving(Portal(), certificate(tmp_path)) as secure:
        with pytest.raises(Unreachable, match="certificado"):
            check_reachable(system(API_LOGIN, URL=secure.url), 60)
        described = system(API_LOGIN.replace("url = ", "insecure = true\nurl = "), URL=secure.url)
        check_reachable(described, 60)
        assert send_one_request(described, 60)[0].outcome is RequestOutcome.ACCEPTED


def test_requests_without_an_id_take_those_of_their_publications(portal, system, tmp_path, monkeypatch):
    numbers = itertools.count(1)

    def publish(name="work", parent=""):
        task = str(uuid.uuid4())
        line = compose("1.1-a", next(numbers), time.time_ns() // 1000, "published", task, task, parent, task, name, "q")
        with (tmp_path / "host.1.tsv").open("ab", buffering=0) as journal:
            journal.write(line)
        return task

    publish()  # before the load
    portal.publish = lambda: (publish("other"), publish(parent="a task"), publish())[-1]
    text = "[put]\nmethod = 'POST'\nurl = '${URL}/open?answer=none'\n[request]\nid.task = 'work'\n[app]\njournals = '.'"
    assert sorted(record.id for record in load(system(text), 5, 6)) == sorted(portal.jobs)
    monkeypatch.setattr(client, "GRACE", 0)
    portal.publish = lambda: os.urandom(4).hex()
    assert send_one_request(system(text), 60)[0].reason == "201, pero ningún diario vio publicar «work»"


@pytest.mark.parametrize(
    ("condition", "status"),
    [
        ("status = [201]", 409),
        ("status = [302]\nredirect = '^/orders/$'", 302),
        ("where = { '/ok' = true }", 200),
        ("text = 'true'", 200),
    ],
)
def test_a_refused_request_does_not_take_the_task_of_another(condition, status, system, tmp_path):
    def refuse_while_another_publishes(_received):
        task = str(uuid.uuid4())
        line = compose("1.1-a", 1, time.time_ns() // 1000, "published", task, task, "", task, "work", "q")
        (tmp_path / "host.1.tsv").write_bytes(line)
        return response(b'{"ok": false}', "Location: /orders/?error=1", status=status)

    with answering(refuse_while_another_publishes) as web:
        text = f"[put]\nurl = '{web.url}'\n[request]\nid.task = 'work'\n{condition}\n[app]\njournals = '.'"
        record, _body = send_one_request(system(text), 60)
    assert record.outcome is RequestOutcome.REFUSED
    assert record.id is None


def test_each_hop_of_a_login_gets_only_the_cookies_that_still_apply(tmp_path):
    replies = {
        "/form": response(b"", "Set-Cookie: guest=1", "Set-Cookie: nonce=2; Path=/login"),
        "/login": response(b"", "Location: /home", "Set-Cookie: guest=; Max-Age=0", "Set-Cookie: user=3", status=302),
        "/home": response(),
    }
    with answering(lambda request: replies[request.path]) as server:
        root = f"http://127.0.0.1:{server.server_port}"
        text = f"name = 'a'\n[[setup]]\nurl = '{root}/form'\n[[setup]]\nurl = '{root}/login'\n[put]\nurl = '{root}'"
        parse_system(text, tmp_path / "a.toml", {}.get).session.open()
    assert [request.headers["Cookie"] for request in server.received] == [None, "nonce=2; guest=1", "user=3"]
