"""`init` shows every redirect, and adopts none that only corrects the address."""

import shlex
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from comun.errors import ConfigurationError
from experimento.cli import init
from experimento.discovery import machine, observation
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

    def reply(request):
        status, location = server.redirects.get(request.path.partition("?")[0], (201, ""))
        return response(b"", f"Location: {location.replace('HOST', server.host)}", status=status)

    with answering(reply) as server:
        server.host = f"127.0.0.1:{server.server_address[1]}"
        yield server


def run_init(*words):
    """Return the output, followed by the error if there is one."""
    result = CliRunner().invoke(init.command, words, standalone_mode=False)
    assert isinstance(result.exception, ConfigurationError | None)
    return f"{result.output}{result.exception or ''}"


def read_statuses():
    return tomllib.loads(FILE.read_text())["request"]["status"]


@pytest.mark.parametrize("options", ["-d item=lamp", "-L -d item=lamp", "-X PUT", ""])
@pytest.mark.parametrize(
    ("status", "path", "location", "corrected"),
    [
        (301, "/orders", "/orders/", "/orders/"),
        (302, "/orders/", "http://HOST/orders", "/orders"),
        (303, "/v1/orders", "orders/", "/v1/orders/"),
        (301, "/v1//orders", "//HOST/v1/orders", "/v1/orders"),
        (302, "/orders?a=1&b=%20", "/orders/?a=1&b=+", "/orders/?a=1&b=%20"),
        (301, "/orders?a=1", "/orders/", "/orders/?a=1"),  # the server drops the query
    ],
)
def test_a_corrected_slash_is_refused_with_a_command_that_works(status, path, location, corrected, options, *, site):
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
