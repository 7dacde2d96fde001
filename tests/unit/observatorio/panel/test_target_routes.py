"""`GET /status?target=` and `/heartbeat/<name>`, behind the access guard."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from comun.access import make_guard, split_query_token
from comun.causes import Cause, Code
from comun.checks import make_failed
from comun.config.receptor_model import parse
from comun.config.targets import Job, Target, Targets
from comun.errors import StoreUnavailable
from comun.ids import add_target_key, new_id
from comun.middleware import PROBLEM, protect
from monitor.web import create_app
from observatorio.watch.job_calls import make_job_routes, map_job_tokens
from tests.support.monitor import check

NOW = 1_790_000_000_000_000
OWN, MONITORS = "the-targets-own-token", "the-monitors-token"
WEB, JOB = Target("web", parse("tcp://127.0.0.1:1")), Target("job", Job(60, 6))
GUARDED = Target("facturación", Job(60, 6, OWN))
TARGETS = Targets([WEB, JOB, GUARDED])
ID = add_target_key(new_id(NOW, 1), WEB.key)


class Api:
    def __init__(self, token="", **options):
        self.intake, self.results, self.record = Mock(), Mock(), Mock()
        self.intake.accept.return_value, self.intake.accept_for.return_value = new_id(NOW, 1), [ID]
        app = create_app(intake=self.intake, outbox=Mock(), results=self.results, targets=TARGETS, **options)
        app.register_blueprint(make_job_routes(TARGETS, self.record))
        protect(
            app,
            refusal=make_guard(token=token, allow_public=False, heartbeat_tokens=map_job_tokens(TARGETS)),
            beat=Mock(),
        )
        self.client = app.test_client()


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def test_a_named_target_is_asked_by_its_key():
    api = Api()
    body = api.client.get("/status?target=web").json
    check("Accepted", body)
    assert (body["id"], body["target"]) == (ID, "web")
    api.intake.accept_for.assert_called_once_with([WEB.key])
    api.intake.accept.assert_not_called()


def test_the_default_target_is_the_call_center():
    assert Api().client.get("/status?target=default").json["id"] == new_id(NOW, 1)


@pytest.mark.parametrize("name", ["nope", "", "WEB", "http://127.0.0.1:1/"])
def test_an_unknown_target_is_not_found_and_makes_no_check(name):
    api = Api()
    response = api.client.get("/status", query_string={"target": name})
    assert (response.status_code, response.mimetype) == (404, PROBLEM)
    assert api.intake.mock_calls == []


def test_a_heartbeat_target_without_data_is_not_checked():
    api = Api(calls=SimpleNamespace(is_pending=lambda target: target is JOB))
    response = api.client.get("/status?target=job")
    assert (response.status_code, response.mimetype, api.intake.mock_calls) == (409, PROBLEM, [])
    assert api.client.get("/status?target=web").status_code == 200


@pytest.mark.parametrize("path", [f"/status/{ID}", "/status?target=web&wait=1"])
def test_a_result_has_its_target_its_cause_and_its_five_lines(path):
    api = Api()
    api.results.get.return_value = make_failed(ID, tuple(range(NOW, NOW + 5)), Cause(Code.REFUSED))
    body = api.client.get(path, headers={"Accept-Language": "en"}).json
    check("Check", body)
    assert (body["target"], body["cause"]) == ("web", {"code": "refused", "detail": "", "text": "conexión rechazada"})
    assert [line[21:27] for line in body["lines"]] == [f"00000{number}" for number in range(5)]
    assert body["lines"][4].endswith("Status - No disponible :(")


@pytest.mark.parametrize("method", ["GET", "HEAD", "POST"])
def test_a_heartbeat_is_recorded(method):
    api = Api()
    response = api.client.open("/heartbeat/job", method=method, data="any output")
    assert (response.status_code, response.headers["Cache-Control"]) == (200, "no-store")
    api.record.assert_called_once_with(JOB)


@pytest.mark.parametrize(
    ("token", "path", "headers", "status"),
    [
        ("", "/heartbeat/web", {}, 404),  # not a heartbeat target
        ("", "/heartbeat/nope", {}, 404),
        ("", "/heartbeat/job", {"Sec-Fetch-Site": "cross-site"}, 403),
        ("", "/heartbeat/facturación", {}, 401),
        ("", "/heartbeat/facturación?token=ñ", {}, 401),
        ("", f"/heartbeat/facturación?token={OWN}", {}, 200),
        (MONITORS, "/heartbeat/facturación", bearer(OWN), 200),
        (MONITORS, "/heartbeat/facturación", bearer(MONITORS), 401),
        (MONITORS, "/heartbeat/job", {}, 401),
        (MONITORS, "/heartbeat/job", bearer(MONITORS), 200),
        (MONITORS, f"/heartbeat/job?token={MONITORS}", {}, 401),  # the monitor's token never goes in a URL
        (MONITORS, "/heartbeat/job", bearer(OWN), 401),
        (MONITORS, "/heartbeat/nope", {}, 401),
        (MONITORS, "/status?target=facturación", bearer(OWN), 401),
    ],
)
def test_a_targets_token_opens_its_own_route_and_no_other(token, path, headers, status):
    api = Api(token)
    assert api.client.get(path, headers=headers).status_code == status
    assert api.record.called == (status == 200)


def test_a_token_that_ends_like_a_report_is_left_whole():
    token = f"{OWN}/1"
    assert [split_query_token(text, token) for text in (token, f"{token}/2")] == [(token, ""), (token, "2")]


def test_a_heartbeat_that_cannot_be_stored_is_told_to_retry():
    api = Api()
    api.record.side_effect = StoreUnavailable("el broker no responde")
    response = api.client.post("/heartbeat/job")
    assert (response.status_code, response.headers["Retry-After"]) == (503, "2")


@pytest.mark.parametrize(
    ("path", "status", "recorded"),
    [
        ("job/start?rid=5b1c&create=1", 200, [(JOB, "start")]),
        ("job/fail", 200, [(JOB, "fail")]),
        ("job/0", 200, [(JOB, "0")]),
        ("job/137", 200, [(JOB, "137")]),
        ("job/log", 200, []),
        ("job/", 200, [(JOB,)]),
        ("/job//fail/", 200, [(JOB, "fail")]),  # a redirect would pass for a success in `curl -f`
        ("JOB/FAIL", 200, [(JOB, "fail")]),
        ("job/Start", 200, [(JOB, "start")]),
        ("job/-9", 200, [(JOB, "-9")]),  # Python's return code for a signal
        ("job/-0", 200, [(JOB, "0")]),
        ("job/256", 200, [(JOB, "256")]),  # `os.system`'s wait status
        ("job/3221225477", 200, [(JOB, "3221225477")]),  # Windows
        ("job/True", 200, [(JOB, "0")]),  # PowerShell's `$?`
        ("job/False", 200, [(JOB, "fail")]),
        ("job/1%0D", 200, [(JOB, "1")]),  # a script with CRLF
        ("job/fail/now", 404, []),
        ("job/failed", 404, []),
        (f"facturación?token={OWN}/1", 200, [(GUARDED, "1")]),  # `/$?` appended to the whole URL
        (f"facturación?token={OWN}/start", 200, [(GUARDED, "start")]),
        ("job?token=unused/1", 200, [(JOB, "1")]),
        ("facturación?token=wrong/1", 401, []),
        ("facturación/fail", 401, []),
        ("facturación/fail/", 401, []),
        ("facturación/fail%0A", 401, []),
        ("FACTURACIÓN/", 401, []),
        ("/facturacio\u0301n", 401, []),
        (f"{OWN}/facturación/", 200, [(GUARDED,)]),
        (f"{OWN}/Facturación/-9/", 200, [(GUARDED, "-9")]),
        (f"{OWN}/facturación", 200, [(GUARDED,)]),
        (f"{OWN}/facturación/fail", 200, [(GUARDED, "fail")]),
        (f"{MONITORS}/facturación/fail", 401, []),
    ],
)
def test_the_url_forms_of_healthchecks_are_understood(path, status, recorded):
    api = Api()
    assert api.client.post(f"/heartbeat/{path}").status_code == status
    assert [call.args for call in api.record.call_args_list] == recorded


@pytest.mark.parametrize("report", ["", "/", "/FAIL", "/-9"])
def test_a_targets_token_opens_every_spelling_of_its_route(report):
    api = Api(MONITORS)
    assert api.client.get(f"/heartbeat/facturación{report}", headers=bearer(OWN)).status_code == 200
    assert api.record.call_args.args[0] is GUARDED


def test_an_unknown_report_is_not_blamed_on_the_token_or_the_name():
    response = Api(MONITORS).client.get("/heartbeat/facturación/failed", headers=bearer(OWN))
    assert (response.status_code, "start, fail, log" in response.json["detail"]) == (404, True)


def test_names_that_differ_only_in_case_stay_apart():
    tokens = map_job_tokens(Targets([JOB, Target("Job", Job(60, 6, OWN))]))
    assert [tokens.get(name) for name in ("job", "Job", "JOB")] == ["", OWN, None]


@pytest.mark.parametrize("report", ["", "/start", "/1"])
def test_the_run_id_of_a_heartbeat_is_recorded(report):
    api = Api()
    api.client.get(f"/heartbeat/job{report}?rid=5b1c")
    assert api.record.call_args.kwargs == {"run_id": "5b1c"}


@pytest.mark.parametrize("report", ["0", "1", "-9", "fail", "start"])
@pytest.mark.parametrize(
    ("query", "run_id"),
    [
        ("token={token}&rid=a/{report}", "a"),
        ("rid=a&token={token}/{report}", "a"),
        ("token={token}&rid=a/{report}%0D", "a"),
        ("rid=a/{report}/&token={token}", "a"),
        ("token={token}&rid=a&create=1/{report}", "a"),
        ("token={token}&create=1/{report}?rid=a", "a"),
        ("token={token}&rid=12/28/{report}", "12/28"),
        ("token={token}&rid=12%2F28&create=1/{report}", "12/28"),
    ],
)
def test_a_report_may_follow_any_parameter(query, run_id, report):
    api = Api()
    api.client.get("/heartbeat/facturación?" + query.format(token=OWN, report=report))
    api.record.assert_called_once_with(GUARDED, report, run_id=run_id)


@pytest.mark.parametrize("report", [[], ["0"], ["1"], ["28"]])
@pytest.mark.parametrize("run_id", ["2026/12/28", "2027/1/1", "28/12/2026", "12/28/26", "db-2026/12/28", "123"])
def test_a_date_in_a_run_id_is_no_exit_status(run_id, report):
    api = Api()
    api.client.get("/heartbeat/job?rid=" + "/".join([run_id, *report]))
    api.record.assert_called_once_with(JOB, *report, run_id=run_id)
