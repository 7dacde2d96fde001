"""No file of a run has a value of its requests, although the service quotes every one."""

import json
import re
import tomllib
from itertools import count

import pytest

from experimento.exits import Exit
from tests.integration.experimento.discovery.test_init_curl import experimento
from tests.support.raw_server import answering, response

pytestmark = pytest.mark.extended
HOOK = "T4xQ9fLm2ZpR7vKd"
VALUES = re.compile(
    rf"trompeta|girasol|comino|mostaza|azafran|canela|laurel|romero|tomillo|4111-?2222|{HOOK[:8]}", re.I
)
FILE = f"""
[[setup]]
url = "URL/in/{HOOK}?k=canela"
form = {{ who = "laurel" }}
[put]
url = "URL/hooks/{HOOK}/send?code=girasol&id={{id}}"
method = "POST"
headers = {{ X-Admin = "trompeta" }}
cookies = {{ plan = "comino" }}
token = "mostaza"
BODY
[request]
where = {{ "/said" = "girasol" }}
count_by = "/said"
[[witness]]
url = "URL/done/{HOOK}/{{id}}?k=romero"
headers = {{ X-Admin = "romero" }}
[[fault]]
name = "crash"
component = "pagos"
inject = "touch broken && true girasol"
undo = "rm broken"
confirm_url = "URL/ping/{HOOK}?k=tomillo"
lasts = "0.3s"
[monitor]
url = "URL/monitor/{HOOK}?k=tomillo"
headers = {{ X-Admin = "tomillo" }}
down = "DOWN"
up = "UP"
period = 0.1
timeout = 0.5
"""
JSON_BODY = 'body = { card = 41112222, items = [{ note = "con azafran" }] }'


@pytest.fixture
def service(tmp_path):
    """Quote each part of the request in turn: in an error, in a wrong answer, in a redirect, or instead of HTTP."""
    numbers = count()

    def reply(request):
        if request.path.startswith("/ping"):
            return response(status=500 if (tmp_path / "broken").exists() else 200)
        if not request.path.startswith("/hooks"):
            return response(json.dumps({"said": f"{request.path} {request.headers['X-Admin']}"}).encode())
        number = next(numbers)
        headers = [request.headers[name] for name in ("X-Admin", "Cookie", "Authorization")]
        said = [request.path, request.body.decode()[-150:], *headers, "girasol", "girasol"][number % 7]
        return [
            response(json.dumps({"said": said}).encode()),
            response(json.dumps({"detail": f"rejected {said}"}).encode(), status=422),
            response(b"", f"Location: /done/{HOOK}", status=302),
            f"{said}\r\n\r\n".encode(),
            response(b'{"said": "girasol"}'),
        ][number % 5 if number else -1]

    with answering(reply) as server:
        yield server.url.removesuffix("/status")


def list_leaks(folder):
    """Return each value with the file that has it, from the runs and the exports."""
    paths = [path for path in (folder / "runs").rglob("*") if path.is_file()]
    assert paths
    return {(path.name, value) for path in paths for value in VALUES.findall(path.read_text(errors="replace"))}


@pytest.mark.parametrize(
    "body",
    [
        JSON_BODY,
        'body = "<card>4111-2222</card> azafran"',
        'form = { card = "41112222" }\nparts = [{ name = "a", content = "azafran" }]\nfiles = { b = "note.txt" }',
    ],
)
def test_a_load_and_its_exports_have_no_value(tmp_path, service, body):
    (tmp_path / "note.txt").write_text("azafran")
    (tmp_path / "experiment.toml").write_text(FILE.replace("URL", service).replace("BODY", body))
    options = ("--threads", "1", "--requests", "35", "--pause", "0", "--settle", "0")
    other_url = f"{service}/hooks/{HOOK}/send?code=girasol&id={{id}}&n=canela"
    code, output = experimento(tmp_path, "load", "--experiment", "experiment.toml", "--url", other_url, *options)
    assert code == Exit.NOT_MET, output
    (run,) = (path.parent for path in (tmp_path / "runs").rglob("run.json"))
    for suffix in ("md", "json", "csv", "xml"):
        experimento(tmp_path, "report", str(run), "--out", str(run / f"export.{suffix}"))
        assert (run / f"export.{suffix}").exists()
    assert list_leaks(tmp_path) == set()
    assert "/hooks/***/send" in (run / "report.html").read_text()
    assert "422: rejected ***" in (run / "records.jsonl").read_text()


def test_a_fault_has_no_value_and_its_page_names_the_component(tmp_path, service):
    (tmp_path / "experiment.toml").write_text(FILE.replace("URL", service).replace("BODY", JSON_BODY))
    options = ("--rate", "30/s", "--repeat", "2", "--require", "misses==0")
    _code, output = experimento(tmp_path, "faults", "run", "crash", "--experiment", "experiment.toml", *options)
    (observations,) = (tmp_path / "runs").rglob("detection.json")
    assert "/monitor/***?k=*** ***" in observations.read_text(), output
    assert list_leaks(tmp_path) == set()
    (page,) = (tmp_path / "runs").glob("*/faults.html")
    assert "componente: pagos; touch" in page.read_text()


def test_compare_notices_another_value_and_keeps_its_exit_code_without_a_common_key(tmp_path, monkeypatch):
    with answering(response(b"ok")) as server:
        for name, value, var_dir in (("a", "trompeta", "mine"), ("b", "girasol", "mine"), ("c", "girasol", "yours")):
            monkeypatch.setenv("VAR_DIR", str(tmp_path / "var" / var_dir))
            (tmp_path / "experiment.toml").write_text(f"[put]\nurl = '{server.url}'\nheaders.X-Admin = '{value}'")
            options = ("--threads", "1", "--requests", "1", "--pause", "0", "--runs", f"runs/{name}")
            experimento(tmp_path, "load", "--experiment", "experiment.toml", *options)
    first, second, third = (str(path.parent) for path in sorted(tmp_path.glob("runs/*/2*/run.json")))
    code, output = experimento(tmp_path, "compare", first, second)
    assert "[put] headers" in output
    assert "variante 2" in " ".join(output.split())
    other_code, output = experimento(tmp_path, "compare", first, third)
    assert "solo se comparan los nombres en [put] headers" in " ".join(output.split())
    assert other_code == code != Exit.INCOMPARABLE
    assert list_leaks(tmp_path) == set()


def test_a_refused_login_is_quoted_without_its_values(tmp_path):
    with answering(lambda request: response(b"no " + request.body, status=403)) as server:
        (tmp_path / "experiment.toml").write_text(
            FILE.replace("URL", server.url.removesuffix("/status")).replace("BODY", "")
        )
        code, output = experimento(tmp_path, "load", "--experiment", "experiment.toml", "--requests", "1")
    assert code == Exit.USAGE, output
    assert "no who=***" in " ".join(output.split())
    assert not VALUES.search(output)


def test_init_moves_own_headers_and_odd_segments_but_not_varied_ones(tmp_path):
    with answering(response(b"{}")) as server:
        headers = "-H 'X-Admin: trompeta' -H 'Idempotency-Key: order-1234' -H 'Accept: text/plain'"
        curl = f"curl {server.url.removesuffix('/status')}/hooks/{HOOK}/coupons/AB1234 -X POST {headers}"
        code, output = experimento(tmp_path, "init", "--curl", curl, "--vary", "path.4,header.Idempotency-Key")
        assert code == 0, output
        assert experimento(tmp_path, "check", "experiment.toml")[0] == 0
    put = tomllib.loads((tmp_path / "experiment.toml").read_text())["put"]
    assert put["url"].endswith("/hooks/${URL_SEGMENT}/coupons/AB1234")
    assert put["headers"] == {"X-Admin": "${X_ADMIN}", "Idempotency-Key": "order-1234", "Accept": "text/plain"}
    assert {(request.path.split("/")[2], request.headers["X-Admin"]) for request in server.received} == {
        (HOOK, "trompeta")
    }


def test_init_with_an_address_moves_its_odd_segments(tmp_path):
    with answering(response(status=404)) as server:
        words = (f"{server.url.removesuffix('/status')}/orders/AB1234/pay", "--broker", "memory://")
        code, output = experimento(tmp_path, "init", *words)
    assert code == 0, output
    assert "/orders/${URL_SEGMENT}/pay" in (tmp_path / "experiment.toml").read_text()
    assert (tmp_path / "experiment.env").read_text() == "URL_SEGMENT='AB1234'\n"
