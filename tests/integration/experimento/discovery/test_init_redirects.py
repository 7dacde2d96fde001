"""`init` shows every redirect, and adopts none that only corrects the address."""

import shlex
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from comun.errors import ConfigurationError
from experimento.cli import check, init
from experimento.discovery import observation
from experimento.exits import Exit
from experimento.processes import machine
from experimento.runs.records import RequestOutcome
from experimento.system.reading import read_system
from experimento.workload.client import send_one_request
from tests.support.evidence import write_experiment
from tests.support.raw_server import answering, response

FILE = Path("experiment.toml")
OPAQUE = "Zq7Kx93mPw41Lr85Tn20Vb6Hd"


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A server that answers 201, except at the paths in its `redirects`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(observation, "GRACE", 0)
    monkeypatch.setattr(observation, "_QUIET", 0)
    monkeypatch.setattr(machine, "find_workers", list)
    # The server is this process. If an earlier test left a journal open in it, `init` would wait for a worker.
    monkeypatch.setattr(machine, "find_server", lambda _port: [])
    monkeypatch.setattr(observation, "_BUSY_WORKER", 0)

    def reply(request):
        status, location = server.redirects.get(request.path.partition("?")[0], (201, ""))
        return response(server.page, f"Location: {location.replace('HOST', server.host)}", status=status)

    with answering(reply) as server:
        server.host = f"127.0.0.1:{server.server_address[1]}"
        server.page = b""
        server.redirects = {}
        yield server


def run_init(*words):
    """Return the output, followed by the error if there is one."""
    result = CliRunner().invoke(init.command, words, standalone_mode=False)
    assert isinstance(result.exception, ConfigurationError | None)
    return f"{result.output}{result.exception or ''}"


def read_statuses():
    return tomllib.loads(FILE.read_text())["request"]["status"]


@pytest.mark.parametrize(
    ("status", "path", "location", "corrected", "options"),
    [
        (301, "/orders", "/orders/", "/orders/", ""),
        (302, "/orders/", "http://HOST/orders", "/orders", "-L -d item=lamp"),
        (303, "/v1/orders", "orders/", "/v1/orders/", "-X PUT"),
        (301, "/v1//orders", "//HOST/v1/orders", "/v1/orders", ""),
        (302, "/orders?a=1&b=%20", "/orders/?a=1&b=+", "/orders/?a=1&b=%20", "-d item=lamp"),
        (301, "/orders?a=1", "/orders/", "/orders/?a=1", "-d item=lamp"),  # the server drops the query
        (302, "/buy/", "/pt-br/buy/", "/pt-br/buy/", "-d item=lamp"),  # Django's i18n_patterns
        (301, "/buy", "/v2/orders", "/v2/orders", "-d item=lamp"),
    ],
)
def test_a_corrected_address_is_refused_with_a_command_that_works(status, path, location, corrected, options, *, site):
    site.redirects = {path.partition("?")[0]: (status, location)}
    output = run_init("--curl", f'curl "{site.host}{path}" {options}')
    assert not FILE.exists()
    run_init(*shlex.split(output.splitlines()[-1].partition(" init ")[2]))
    first, second = site.received
    assert (second.method, second.path, second.body) == (first.method, corrected, first.body)
    assert read_statuses() == [201]


def test_a_corrected_scheme_is_refused(site):
    site.redirects = {"/orders": (301, "https://HOST/orders")}
    assert f"--curl 'curl https://{site.host}/orders -d a=1'" in run_init(
        "--curl", f"curl http://{site.host}/orders -d a=1"
    )
    assert not FILE.exists()


@pytest.mark.parametrize(
    ("status", "location", "adopted"),
    [
        (302, "/thanks", 302),
        (302, "/orders", 302),  # a form that returns to itself
        (303, "/orders/7", 303),
        (302, "/my/orders", 302),
        (302, "/thanks/4?next=/cart", 302),
        (302, "/thanks/login-tips", 302),
        (302, "/thanks/authors/3", 302),
        (302, "/orders/?created=7", 302),
        (307, "/orders/", 201),  # the request is repeated whole
        (308, "/orders/", 201),
    ],
)
def test_a_redirect_that_serves_the_request_is_shown_and_accepted(status, location, adopted, site):
    site.redirects = {"/orders": (status, location)}
    output = run_init("--curl", f"curl {site.host}/orders -d a=1")
    assert f"{status} redirige a http://{site.host}{location.partition('?')[0]}\n" in output
    assert read_statuses() == [adopted]
    assert "inicio de sesión" not in output


@pytest.mark.parametrize(("location", "is_written"), [("/login?next=/orders", False), ("/session/new", True)])
def test_a_login_page_is_named(location, is_written, site):
    site.redirects = {"/orders": (302, location)}
    assert "Parece una página de inicio de sesión" in run_init("--curl", f"curl {site.host}/orders -d a=1")
    assert FILE.exists() == is_written


def test_a_set_up_step_that_a_redirect_turns_into_a_get_is_refused(site):
    site.redirects = {"/login": (301, "/login/"), "/login/": (405, "")}
    output = run_init("--curl", f"curl {site.host}/login -d user=ana", "--curl", f"curl {site.host}/orders -d a=1")
    assert output.endswith(f"en el comando curl: http://{site.host}/login/")


@pytest.mark.parametrize(
    "location",
    ["/done?code={}", "/login?state={}", "/done;jsessionid={}", "/reset/{}", "http://a:{}@HOST/", "/done#{}"],
)
def test_a_secret_in_a_location_is_not_shown(location, site):
    site.redirects = {"/orders": (302, location.format(OPAQUE))}
    output = run_init("--curl", f"curl {site.host}/orders -d a=1")
    assert "redirige a http" in output
    assert OPAQUE not in output


def test_a_command_with_a_secret_is_not_repeated(site):
    site.redirects = {"/orders": (301, "/orders/")}
    output = run_init("--curl", f"curl {site.host}/orders -u ana:hunter2 -d a=1")
    assert output.endswith(f"http://{site.host}/orders/")
    assert "hunter2" not in output


def test_a_status_that_a_file_lists_stays_accepted(site, tmp_path):
    site.redirects = {"/orders": (301, "/orders/")}
    file = write_experiment(tmp_path, f"[put]\nurl = 'http://{site.host}/orders'\n[request]\nstatus = [301]")
    record, _body = send_one_request(read_system(file, {}.get))
    assert record.outcome is RequestOutcome.ACCEPTED


@pytest.mark.parametrize(
    ("first", "success", "failure"),
    [
        ("/thanks/4", "/thanks/1000", "/p/login"),
        ("/thanks", "/thanks?n=2", "/closed"),
        ("/orders/7/", "/orders/8/", "/orders/add/"),
        ("/orders/7", "/orders/8", "/orders/7?error=payment"),
        ("/pedido/confirmado", "/pedido/confirmado", "/pedido/rechazado"),
        ("/orders/lamp-5/", "/orders/lamp-6/", "/orders/payment-failed/"),
        ("/cart?status=ok", "/cart?status=ok", "/cart?status=failed"),
        ("/#/orders/7", "/#/orders/8", "/#/login"),
        ("/danke/4", "/danke/5", "/fehler/503"),
        ("/en/thanks/4?next=/cart", "/es/thanks/5?next=/cart", "/en/p/login"),
        ("/orders/123456", "/orders/abc12f/lamp", "/orders/new"),
        ("/ana/orders/4", "/bob/orders/5", "/accounts/login/"),
        ("/blog/first", "/blog/login-tips", "/blog/Login"),
        ("/lamp/edit", "/lamp-2/edit", "/p/login"),  # a slug of the request's value
        ("/xkcdq", "/Zb3_k", "/maintenance.html"),
        ("/jobs/x7k/done", "/jobs/qpz/queued", "/"),
        ("/", "/", "/?next=/orders"),
        ("?created=7", "?created=8", "?error=1"),
        ("http://HOST/done;jsessionid=1", "http://HOST/done", "http://HOST/"),
    ],
)
def test_the_file_accepts_later_successes_and_no_other_redirect(first, success, failure, site):
    site.redirects = {"/orders": (302, first)}
    run_init("--curl", f"curl {site.host}/orders -d item=lamp")
    for location in (first, success, failure):
        site.redirects = {"/orders": (302, location)}
        record, _body = send_one_request(read_system(FILE, {}.get))
        assert record.outcome is (RequestOutcome.REFUSED if location == failure else RequestOutcome.ACCEPTED)


@pytest.mark.parametrize(("status", "location"), [(307, "/p/login"), (302, "/login"), (302, "/?next=/orders")])
def test_a_clear_login_page_is_refused_with_a_way_out(status, location, site, tmp_path):
    site.redirects = {"/orders": (status, location)}
    keys = run_init("--curl", f"curl {site.host}/orders -d a=1").partition("[request]:")[2]
    assert not FILE.exists()
    file = write_experiment(tmp_path, f"[put]\nurl = 'http://{site.host}/orders'\n[request]{keys}")
    record, _body = send_one_request(read_system(file, {}.get))
    assert record.outcome is RequestOutcome.ACCEPTED


@pytest.mark.parametrize("location", ["/maintenance", "/error?code=500", "/cart?error=1"])
def test_an_error_page_is_named_by_init_and_check(location, site):
    site.redirects = {"/orders": (302, location)}
    assert "página de error" in run_init("--curl", f"curl {site.host}/orders -d a=1")
    assert "página de error" in CliRunner().invoke(check.command, [str(FILE)]).output


def test_a_rejected_redirect_is_named_without_its_secrets(site):
    site.redirects = {"/orders": (302, "/thanks")}
    run_init("--curl", f"curl {site.host}/orders -d a=1")
    site.redirects = {"/orders": (302, f"http://a:{OPAQUE}@HOST/closed/{OPAQUE}?code={OPAQUE}")}
    record, _body = send_one_request(read_system(FILE, {}.get))
    assert "redirige a /closed/…?…," in record.reason


def test_a_password_form_is_adopted_with_a_warning(site):
    site.page = b"<form><input name=key type=password></form>"
    assert "parece una página de inicio de sesión" in run_init("--curl", f"curl {site.host}/orders -d a=1")
    assert FILE.exists()


@pytest.mark.parametrize(
    ("location", "warning"), [("/orders/", "solo corrige"), ("/p/login", "inicio de sesión"), ("/ok", "redirect = ")]
)
def test_check_shows_a_listed_redirect_and_only_warns(location, warning, site, tmp_path):
    site.redirects = {"/orders": (302, location)}
    file = write_experiment(tmp_path, f"[put]\nurl = 'http://{site.host}/orders'\n[request]\nstatus = [302]")
    result = CliRunner().invoke(check.command, [str(file)], standalone_mode=False)
    assert f"redirige a http://{site.host}{location}\n" in result.output
    assert warning in result.output
    assert result.return_value == Exit.MET


@pytest.mark.parametrize(
    ("maker", "package", "advice"),
    [("uv", "celery", "uv pip install"), ("uv", "pip", "python -m pip install"), ("version", "celery", "ensurepip")],
)
def test_the_advised_installer_fits_the_environment(maker, package, advice, *, site, tmp_path, monkeypatch):
    (tmp_path / "env/lib/python3.11/site-packages" / package).mkdir(parents=True)
    (tmp_path / "env/pyvenv.cfg").write_text(f"{maker} = 1")
    worker = machine.LocalProcess(2**22 + 1, (str(Path("env/bin/python")),), tmp_path)
    monkeypatch.setattr(machine, "find_workers", lambda: [worker])
    assert advice in run_init("--curl", f"curl {site.host}/orders -d a=1")


@pytest.mark.parametrize("location", ["/v2/orders", "http://HOST/eu/orders?region=1", f"/v2/orders?token={OPAQUE}"])
def test_the_file_passes_check_after_a_307_to_another_page(location, site):
    site.redirects = {"/orders": (307, location)}
    run_init("--curl", f"curl {site.host}/orders -d a=1")
    assert OPAQUE not in FILE.read_text()
    assert CliRunner().invoke(check.command, [str(FILE)], standalone_mode=False).return_value == Exit.MET
    assert site.received[-1][:2] == site.received[1][:2]


@pytest.mark.parametrize(
    ("success", "failure"),
    [
        (b'{"ok": true, "cached": false}', b'{"ok": false, "cached": false}'),
        (b'{"data": {"error": false}}', b'{"data": {"error": true}}'),
    ],
)
@pytest.mark.parametrize("route", ["curl", "vary"])
def test_a_boolean_that_means_success_is_required(route, success, failure, site):
    site.page = success
    if route == "vary":
        FILE.write_text(
            f"name = 'a'\n[put]\nurl = 'http://{site.host}/'\nform.email = 'a@example.com'\nmethod = 'POST'\n"
        )
    output = run_init(*(("--curl", f"curl {site.host}/") if route == "curl" else ("--vary", "email")))
    assert "código de estado" not in output
    outcomes = []
    for site.page in (success.replace(b'"cached": false', b'"cached": true'), failure):
        outcomes.append(send_one_request(read_system(FILE, {}.get))[0].outcome)
    assert outcomes == [RequestOutcome.ACCEPTED, RequestOutcome.REFUSED]
