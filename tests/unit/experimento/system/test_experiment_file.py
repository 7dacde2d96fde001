"""Experiment files: valid contents, and the error messages for invalid ones."""

import json
from pathlib import Path
from typing import Any

import pytest

from comun.errors import ConfigurationError
from comun.http.conditions import value_at
from comun.installation import ROOT
from experimento.runs.records import RequestOutcome
from experimento.system.file.scaffold import Operation, RunningWorker, pick_operation, render_starter_file
from experimento.system.file.schema import Experiment, Request, derive_hop_name, derive_hop_names
from experimento.system.reading import System, parse_system, read_system
from experimento.system.request.answers import Answer, read_answer
from tests.support.monitored import monitor_at

EXPERIMENTS = [path for folder in ("system", "faults") for path in (ROOT / "experimento" / folder).rglob("*.toml")]
FILES = [*sorted((ROOT / "examples").glob("*/experiment.toml")), *EXPERIMENTS]
LEAST = """name = "shop"

[put]
url = "http://shop/orders/{id}"
"""
WITNESS = "[[witness]]\nfile = 'a'\n"
MONITOR = "[monitor]\nlog = 'alarms.log'\ndown = 'down'\n"
UNLOADED = "[[fault]]\nname = 'own'\nlog = 'faults.log'\nline = 'errs'\n" + MONITOR
ONE = "hace falta una de estas claves, y solo una: "


def read_text(tmp_path: Path, text: str, **variables: str) -> System:
    path = tmp_path / "experiment.toml"
    path.write_text(text)
    return read_system(path, variables.get)


def refusal(tmp_path: Path, text: str) -> str:
    with pytest.raises(ConfigurationError) as caught:
        read_text(tmp_path, text)
    return str(caught.value).replace(f"{tmp_path}/experiment.toml", "FILE")


@pytest.mark.parametrize("path", FILES, ids=lambda path: str(path.relative_to(ROOT)))
def test_every_file_of_the_project_is_one(path: Path) -> None:
    known = {"SUITE_URL": "http://suite", "SUITE_STATUS": "http://suite/status", "SUITE_LOGS": "logs"}
    assert read_system(path, {**known, "SUITE_BROKER": "redis://broker"}.get).tables.name


def test_the_published_schema_is_that_of_the_program() -> None:
    """To regenerate the file, write `Experiment.model_json_schema()` to it as JSON."""
    published = ROOT / "docs" / "schemas" / "experiment-1.json"
    assert json.loads(published.read_text()) == Experiment.model_json_schema()


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        (LEAST + "metod = 'GET'\n", 5, "put.metod: no se conoce; ¿será «method»?"),
        (LEAST + "method = 'FETCH'\n", 5, "put.method: debe ser 'GET', 'POST', 'PUT', 'PATCH', 'DELETE'"),
        (
            LEAST + WITNESS + "ignore_effects = []",
            7,
            "witness.0.ignore_effects: no se conoce aquí; esa clave va en [app]",
        ),
        (LEAST + "pid_file = 'a'", 5, "put.pid_file: no se conoce aquí; esa clave va en [[process]]"),
        (LEAST + "[witnes]\nsql = 1\n", 5, "witnes: no se conoce; ¿será «witness»?"),
        (LEAST + "[load-test]\nrate = 1\n", 5, "load-test: no se conoce; ¿será «load»?"),
        (LEAST + "[[process]]\nname = 'a'\npid-file = 'a'\n", 7, "process.0.pid-file: no se conoce; ¿será «pid_file»?"),
        ("name = 'shop'\n", 1, "put: falta"),
        (UNLOADED + "perod = 1\n", 8, "monitor.perod: no se conoce; ¿será «period»?"),
        (UNLOADED + "'time out' = 1\n", 8, "monitor.time out: no se conoce; ¿será «timeout»?"),
        (UNLOADED + "rate = 1\n", 8, "monitor.rate: no se conoce aquí; esa clave va en [load]"),
        (UNLOADED + "[requires]\n", 8, "requires: no se conoce; ¿será «require»?"),
        (UNLOADED.replace("line", "lines"), 4, "fault.0.lines: no se conoce; ¿será «line»?"),
        (UNLOADED.replace("[[fault]]", "[[faults]]"), 1, "faults: no se conoce; ¿será «fault»?"),
        (UNLOADED.replace("[[fault]]", "[fault]"), 1, "fault: cada tabla empieza con [[fault]]"),
        (UNLOADED.replace("[monitor]", "[[monitor]]"), 5, "monitor: es una sola tabla, y empieza con [monitor]"),
        ("hypotesis = 'a'\n" + MONITOR, 1, "hypotesis: no se conoce; ¿será «hypothesis»?"),
        ("fault = 'a'\n" + MONITOR, 1, "fault: debe ser una lista"),
        ("fault = []\n" + MONITOR, 0, "falta [put], o un [[fault]]"),
        ("version = 2\nnew = 1\n" + LEAST, 0, "tiene la versión 2 del formato, y esta suite lee hasta la 1"),
        ("version = 0\n" + LEAST, 1, "version: debe ser 1"),
        (LEAST + f"{WITNESS}[[witness]]\ntimes = 0\nfile = 'b'\n", 8, "witness.1.times: debe ser mayor que cero"),
        (LEAST + f"{WITNESS}sql = 'b'\n", 5, f"witness.0: {ONE}command, file, sql, redis, url, ledger, result_backend"),
        (LEAST + f"{WITNESS}token = 'b'\n", 5, "witness.0: «token» necesita «url»"),
        (LEAST + "[app]\nprefix = 'a'\ntransport_options = { global_keyprefix = 'b' }\n", 5, "app: «prefix» y"),
        (LEAST + "[load]\npause = 'soon'\n", 6, "load.pause: se espera un tiempo, como 500ms, 30s o 2min"),
        (LEAST + f"{WITNESS}line = 'Order ('\n", 7, "witness.0.line: no es una expresión regular: missing ), unter"),
        (LEAST + "[request.id]\njson = 'id'\n", 6, "request.id.json: un puntero empieza por «/», como /id"),
        (LEAST + "[request.where]\nstate = 'new'\n", 6, "request.where.state: un puntero empieza por «/», como /state"),
        (LEAST + "task = 'shop.place'\n", 3, f"put: {ONE}url, task, command"),
        (LEAST.replace("{id}", "new") + "[app]\n", 0, "nada lleva el id de la petición: o se toma de la respuesta"),
        (LEAST + "[require]\nthat = ['p99']\n", 0, "requisito «p99»: se espera MÉTRICA OPERADOR VALOR"),
        (LEAST + "[[hop]]\ntask = 'a.pay'\n[[hop]]\ntask = 'b.pay'\n", 0, "el salto «pay» necesita otro «name»"),
        (LEAST + "headers = { A = '${SECRET}' }\n", 5, "put.headers.A: falta la variable de entorno SECRET"),
        (LEAST + "headers = {]\n", 5, "no es TOML"),
        (LEAST + "method = 'GET'\nmethod = 'POST'\n", 6, "repite lo que ya está dicho"),
        (LEAST.replace("http://", ""), 4, "put.url: se espera una dirección http://… o https://…"),
        (LEAST.replace("shop", "shop:abc"), 4, "put.url: se espera una dirección http://… o https://…"),
        (
            LEAST + "[[witness]]\nredis = 'localhost:1'\nkey = 'a'\n",
            6,
            "witness.0.redis: se espera una dirección redis://",
        ),
    ],
)
def test_what_is_wrong_is_said_with_its_line_its_key_and_the_nearest_one(
    tmp_path: Path, text: str, line: int, said: str
) -> None:
    where = f"FILE, línea {line}" if line else "FILE"  # an error that spans several lines names none
    assert refusal(tmp_path, text).startswith(f"{where}: {said}")


@pytest.mark.parametrize(
    ("folder", "name"),
    [
        ("shop_v1.2", "shop_v1.2"),
        ("Taller 1 (sen\u0303al)", "Taller-1-señal"),  # macOS spells `ñ` with two characters
        (".hidden", "hidden"),
        ("${HOME}", "HOME"),
        ("ñ" * 100, "ñ" * 64),
        ("¿?", "experiment"),
        ("/", "experiment"),
    ],
)
def test_the_name_defaults_to_the_folders(tmp_path: Path, folder: str, name: str) -> None:
    system = parse_system(UNLOADED, tmp_path / folder / "experiment.toml", {}.get, needs_load=False)
    assert system.tables.name == name


def test_a_file_may_be_written_on_windows(tmp_path: Path) -> None:
    assert read_text(tmp_path, "\ufeff" + LEAST.replace("\n", "\r\n")).tables.name == "shop"


def test_all_mistakes_of_a_file_are_said_at_once(tmp_path: Path) -> None:
    said = refusal(tmp_path, LEAST + "metod = 'GET'\nqueu = 'a'\n")
    assert [line.rpartition(": ")[2] for line in said.splitlines()] == [
        "no se conoce; ¿será «method»?",
        "no se conoce; ¿será «queue»?",
    ]


def test_a_variable_stands_for_what_the_environment_says_or_for_its_default_and_is_shown_nowhere(
    tmp_path: Path,
) -> None:
    text = 'name = "shop"\n[put]\nurl = "http://${USER}:${KEY}@shop:${PORT:-80}/orders?key=${KEY}"\nbody = "{id}"\n'
    system = read_text(tmp_path, text, USER="ana", KEY="hidden")
    assert system.tables.put.url == "http://ana:hidden@shop:80/orders?key=hidden"
    assert (system.shown_url, system.asked) == ("http://shop:80/orders", "GET /orders")
    assert monitor_at("http://ana:hidden@localhost/status").shown_url == "http://localhost/status"


def test_app_without_a_broker_uses_the_environment_or_the_local_redis(tmp_path: Path) -> None:
    assert read_text(tmp_path, LEAST + "[app]\n").broker.url == "redis://127.0.0.1:6379/0"
    assert read_text(tmp_path, LEAST + "[app]\n", BROKER_URL="amqp://there").broker.url == "amqp://there"


def test_certificates_and_replayed_runs_count_from_the_file(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    system = read_text(tmp_path, LEAST + "[app]\nssl = { ca_certs = 'ca.pem' }\n[load]\nreplay = 'run'\n")
    assert system.broker.tls == {"ca_certs": str(tmp_path / "ca.pem")}
    assert system.defaults()["replay"] == str(tmp_path / "run")


def test_what_a_file_says_of_the_load_goes_before_the_options_own_defaults(tmp_path: Path) -> None:
    system = read_text(tmp_path, LEAST + "[load]\nrate = '5/s'\npause = '2min'\n")
    assert system.defaults() == {"rate": "5/s", "pause": 120.0}  # the usual requirements, as far as can be judged
    system = read_text(tmp_path, LEAST + "[require]\nthat = ['service >= 99.9%', 'lost==0']\noutage = '5s'\n")
    told = {"texts": ("service >= 99.9%", "lost==0"), "outage": "5s", "target": "99.9%"}
    assert system.defaults() == told


@pytest.mark.parametrize(
    ("request_", "answer", "made", "outcome", "request_id"),
    [
        ({}, Answer(201), "7", RequestOutcome.ACCEPTED, "7"),
        ({}, Answer(None), "7", RequestOutcome.ACCEPTED, "7"),  # a task that the broker has
        ({}, Answer(500), "7", RequestOutcome.REFUSED, "7"),  # the request may still have been made
        ({"status": [0]}, Answer(1), "7", RequestOutcome.REFUSED, "7"),
        ({"id": {"json": "/order/id"}}, Answer(200, b'{"order": {"id": 7}}'), "", RequestOutcome.ACCEPTED, "7"),
        ({"id": {"json": "/0/a~1b"}}, Answer(200, b'[{"a/b": "7"}]'), "", RequestOutcome.ACCEPTED, "7"),
        ({"id": {"json": "/id"}}, Answer(200, b'{"id": true}'), "", RequestOutcome.REFUSED, None),
        ({"id": {"json": "/id", "like": "[a-z]+"}}, Answer(200, b'{"id": "a7"}'), "", RequestOutcome.REFUSED, None),
        ({"id": {"header": "X-Id"}}, Answer(200, b"", {"x-id": "7"}), "", RequestOutcome.ACCEPTED, "7"),
        ({"id": {"text": "order (\\d+)"}}, Answer(200, b"your order 7 is placed"), "", RequestOutcome.ACCEPTED, "7"),
        ({"where": {"/ok": True}}, Answer(200, b'{"ok": false}'), "7", RequestOutcome.REFUSED, "7"),
    ],
)  # fmt: skip
def test_a_file_says_what_is_accepted_and_which_id_it_has(
    request_: dict[str, Any], answer: Answer, made: str, outcome: RequestOutcome, request_id: str | None
) -> None:
    assert read_answer(answer, Request.model_validate(request_), made)[:2] == (outcome, request_id)


def test_nothing_stands_where_a_pointer_leads_nowhere() -> None:
    assert [value_at({"a": [1]}, pointer) for pointer in ("/a/0", "/a/1", "/a/x", "/b/c", "/a/0/d", "")] == [
        *(1, None, None, None, None),
        {"a": [1]},
    ]


def test_a_task_has_a_name_that_requirements_can_use() -> None:
    assert [derive_hop_name(task) for task in ("shop.tasks.charge", "Ship-It2", "9")] == ["charge", "ship_it", "task"]


def test_tasks_that_no_file_names_are_told_apart() -> None:
    assert derive_hop_names(["shop.charge", "a.send", "b.send", "weather.get"]) == {
        "shop.charge": "charge",
        **{task: task for task in ("a.send", "b.send", "weather.get")},
    }


OPENAPI = {
    "paths": {
        "/health": {"get": {"responses": {"200": {}}}},
        "/orders/{id}": {"put": {}},
        "/orders": {
            "post": {
                "requestBody": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Order"}}}},
                "responses": {
                    "201": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Placed"}}}},
                    "422": {},
                },
            }
        },
    },
    "components": {
        "schemas": {
            "Order": {
                "properties": {
                    "item": {"type": "string", "examples": ["lamp"]},
                    "number": {"type": "integer"},
                    "gift": {"anyOf": [{"type": "boolean"}, {"type": "null"}]},
                    "note": {"type": "string", "default": None},
                    "tags": {"default": [None, "a"]},
                    "again": {"$ref": "#/components/schemas/Order"},
                }
            },
            "Placed": {"properties": {"state": {}, "order_id": {}, "customer_id": {}}},
        }
    },
}


def test_the_first_file_of_an_application_has_what_its_openapi_and_its_workers_say(tmp_path: Path) -> None:
    operation = pick_operation(OPENAPI)
    assert operation is not None
    assert operation[:2] == ("POST", "/orders")
    assert (operation.status, operation.pointer) == (201, "/order_id")
    worker = RunningWorker("command", "celery -A shop", "journals")
    text = render_starter_file("shop", "http://shop:80/", "${BROKER_URL}", operation, [worker, worker])
    tables = read_text(tmp_path, text, BROKER_URL="redis://there").tables
    assert (tables.put.url, tables.put.method) == ("http://shop:80/orders", "POST")
    assert isinstance(tables.put.body, dict)
    assert (tables.put.body["item"], tables.put.body["number"], tables.put.body["gift"]) == ("lamp", 1, True)
    assert "note" not in tables.put.body  # TOML has no null
    assert tables.put.body["tags"] == ["a"]
    assert tables.app is not None
    assert (tables.app.broker, tables.app.journals) == ("redis://there", "journals")
    assert [process.name for process in tables.process] == ["worker", "worker2"]


@pytest.mark.parametrize(
    ("operation", "workers"), [(None, []), (Operation("GET", "/"), [RunningWorker("pid_file", "a.pid")])]
)
def test_a_first_file_can_be_read_however_little_was_seen(
    tmp_path: Path, operation: Operation | None, workers: list[RunningWorker]
) -> None:
    tables = read_text(tmp_path, render_starter_file("a", "http://b", "redis://c", operation, workers)).tables
    assert tables.put.url.startswith("http://b")
    assert tables.app is None  # no journal was seen


@pytest.mark.parametrize("value", ["shop.ship", "${TASK}"])
def test_unquoted_text_is_named_as_the_cause(value, tmp_path):
    path = tmp_path / "experiment.toml"
    path.write_text(f'name = "shop"\n[put]\ntask = {value}\n')
    with pytest.raises(ConfigurationError, match="línea 3: no es TOML; un texto va entre comillas"):
        read_system(path, {}.get)
