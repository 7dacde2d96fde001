"""What a run records about its experiment file and about the files beside it."""

import hashlib
import json
import os
import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from comun import secrets
from comun.config.settings import Settings
from comun.i18n.language import use_language
from comun.installation import ROOT
from experimento.comparison.differences import compare_experiments
from experimento.judgement.summary import summarize
from experimento.reports.formats import render, write_report
from experimento.runs.run_folder import Run
from experimento.stats.requirements import parse_requirement
from experimento.system.own_files import digest_files, leave_out_written
from experimento.system.reading import parse_system
from tests.support.made_run import make_run

PUT = 'name = "shop"\n[put]\nurl = "http://127.0.0.1:5300/pay"\n'
FAULT = PUT + '[[fault]]\nname = "crash"\nundo = "true"\n'


def record(text, **variables):
    secrets._registered = {}  # as in a new process
    return parse_system(text, Path("experiment.toml"), variables.get).list_entries()


@pytest.fixture(autouse=True)
def _keep_registry(monkeypatch):
    monkeypatch.setattr(secrets, "_registered", {})


@pytest.mark.parametrize(
    "text",
    [
        PUT + 'token = "SECRET"',
        PUT + 'token = "${T:-SECRET}"',
        PUT + 'headers = { Authorization = "Basic SECRET", X-Api-Key = "SECRET" }',
        PUT + 'cookies = { galleta = "SECRET" }',
        PUT + 'body = { user = { password = "SECRET" } }',
        PUT + """body = '{"clave": ["SECRET"]}'""",
        PUT + 'body = "user=ana&password=SECRET"',
        PUT + 'form = { contrasena = "SECRET" }',
        PUT + 'parts = [{ name = "password", content = "SECRET" }]',
        PUT + '[[setup]]\nurl = "http://127.0.0.1:5300/in"\nform = { u = "SECRET", p = "SECRET" }',
        PUT.replace("//", "//ana:SECRET@"),
        PUT.replace("//", "//ana:${P:-SECRET}@"),
        PUT.replace("/pay", "/pay?api_key=SECRET"),
        PUT + '[monitor]\nurl = "http://127.0.0.1:5300/"\ntoken = "SECRET"',
        FAULT + 'inject = "mysql -pSECRET -e shutdown"',
        FAULT + 'inject = "redis-cli -a SECRET shutdown"',
        FAULT + 'inject = "PGPASSWORD=SECRET psql -c x"',
        FAULT + 'inject = "redis-server --requirepass SECRET"',
        FAULT + """inject = "ssh db 'curl -u ana:SECRET http://127.0.0.1:5300/stop'" """,
        FAULT + 'inject = "./stop --token ${T:-SECRET}"',
        FAULT + 'inject = "./stop ${DB_PASSWORD:-SECRET}"',
        FAULT + """inject = "echo 'SECRET' | sudo -S systemctl stop api" """,
        FAULT + 'inject = "echo ${P:-SECRET} | sudo -S reboot"',
        FAULT + 'inject = "supervisorctl -p SECRET stop api"',
        FAULT + 'inject = "mysqladmin password SECRET"',
        *(PUT + f'body = {{ {name} = "SECRET" }}' for name in ("llave", "credencial", "pswd", "DBPASS", "contra")),
        PUT + 'body = "usuario=ana&llave=SECRET"',
        PUT.replace("/pay", "/pay?credencial=SECRET"),
    ],
)
def test_no_credential_is_recorded_so_another_one_changes_nothing(text):
    first, second = (record(text.replace("SECRET", secret)) for secret in ("trompeta", "Vi0l1n-9000"))
    assert "trompeta" not in json.dumps(first)
    assert first == second


@pytest.mark.parametrize(
    "text", [PUT + 'headers = { X-Client = "k7Qp2mZx9" }', PUT.replace("/pay", "/pay?k=k7Qp2mZx9")]
)
def test_a_random_word_is_masked_under_any_name(text):
    assert "k7Qp2mZx9" not in json.dumps(record(text))


TASK = 'name = "shop"\n[app]\n[put]\ntask = "shop.pay"\n'
ADDRESS = "http://127.0.0.1:5300/"


@pytest.mark.parametrize("value", ["girasol", "4821", "${WHO:-girasol}", "${PIN2}"])
@pytest.mark.parametrize(
    ("text", "key", "stored"),
    [
        (PUT + 'headers = { X-Admin = "VALUE" }', "put.headers", '{"x-admin": "***"}'),
        (PUT + 'cookies = { plan = "VALUE" }', "put.cookies", '{"plan": "***"}'),
        (PUT + 'token = "VALUE"', "put.token", "***"),
        (PUT + 'body = { a = [{ b = "VALUE" }, 4821, true] }', "put.body", '{"a": [{"b": "***"}, "***", "***"]}'),
        (PUT + """body = '["VALUE", {"n": 4821}]'""", "put.body", '["***", {"n": "***"}]'),
        (PUT + 'body = "a=VALUE&b=2"', "put.body", "a=***&b=***"),
        (PUT + 'body = "<a>VALUE</a>"', "put.body", "***"),
        (PUT + 'body = "Z2lyYXNvbA=="', "put.body", "***"),  # no field's name
        (PUT + 'body = { "girasol@example.org" = "VALUE" }', "put.body", '{"***": "***"}'),
        (PUT + 'form = { a = ["VALUE", 4821] }', "put.form", '{"a": ["***", "***"]}'),
        (PUT + 'parts = [{ name = "a", content = "VALUE" }]', "put.parts", '[{"content": "***", "name": "a"}]'),
        (PUT + 'files.name = { filename = "VALUE" }', "put.files", '{"name": [{"filename": "***"}]}'),
        (PUT.replace("/pay", "/pay?code=VALUE&VALUE#VALUE"), "put.url", ADDRESS + "pay?code=***&***"),
        (TASK + 'args = ["VALUE", 4821]', "put.args", '["***", "***"]'),
        (TASK + 'kwargs = { a = "VALUE" }', "put.kwargs", '{"a": "***"}'),
        (PUT + f'[[setup]]\nurl = "{ADDRESS}?a=VALUE"', "setup.url", ADDRESS + "?a=***"),
        (PUT + f'[monitor]\nurl = "{ADDRESS}"\nheaders.a = "VALUE"', "monitor.headers", '{"a": "***"}'),
        (TASK + f'[[witness]]\nurl = "{ADDRESS}{{id}}?a=VALUE"', "witness.url", ADDRESS + "{id}?a=***"),
        (FAULT + f'inject = "x"\nconfirm_url = "{ADDRESS}?a=VALUE"', "fault.confirm_url", ADDRESS + "?a=***"),
        (
            PUT + 'form.a = "VALUE"\n[request]\nwhere = { "/a" = "VALUE", "/b" = 42 }',
            "request.where",
            '{"/a": "***", "/b": 42}',
        ),
    ],
)
def test_only_the_names_of_a_request_are_recorded(text, key, stored, value):
    entries = record(text.replace("VALUE", value), PIN2="4821")
    entry = next(entry for entry in entries if entry["key"] == key)
    assert entry.get("used", entry["value"]) == stored
    assert not re.search("girasol|4821", json.dumps(entries))


@pytest.mark.parametrize(
    "path",
    [
        "/",
        "/api/v2/line-items/",
        "/oauth2/getUserById",
        "/.well-known/health.json",
        "/replica-1/se%C3%B1al",
        "/healthcheck/17",
    ],
)
def test_a_path_of_plain_words_is_shown(path):
    assert parse_system(PUT.replace("/pay", path), Path("experiment.toml"), {}.get).asked == f"GET {path}"


@pytest.mark.parametrize(
    "segment",
    [
        *("T4xQ9fLm2ZpR7vKd", "TxQfLmZpRvKd", "xqzvbnmwrt", "violeta73", "4821", "GIRASOL", "ana@example.org"),
        *("0b9c6a52-7c1e-4f0e-9d55-3a1f2b4c5d6e", "pay;s=girasol", "${HOOK:-T4xQ9fLm}", "${PIN2}"),
    ],
)
def test_any_other_segment_of_a_path_is_masked(segment):
    system = parse_system(PUT.replace("/pay", f"/hooks/{segment}/send"), Path("experiment.toml"), {"PIN2": "4821"}.get)
    (entry,) = (entry for entry in system.list_entries() if entry["key"] == "put.url")
    assert system.asked == "GET /hooks/***/send"
    assert system.shown_url == entry.get("used", entry["value"]) == ADDRESS + "hooks/***/send"
    assert entry["value"] in (system.shown_url, ADDRESS + "hooks/${PIN2}/send")
    assert system.at(system.tables.put.url).list_options()[-1] == system.shown_url


def test_a_variable_stays_as_written_and_only_a_public_value_is_added():
    variables = {"WHO": "trompeta", "WAIT": "3", "API_TOKEN": "1234"}
    entries = record(FAULT + 'inject = "./stop ${WHO} ${WAIT} ${API_TOKEN}"', **variables)
    assert next(entry for entry in entries if entry["key"] == "fault.inject") == {
        "key": "fault.inject",
        "item": "crash",
        "value": "./stop ${WHO} ${WAIT} ${API_TOKEN}",
        "used": "./stop ${WHO} 3 ***",
        "withheld": ["WHO"],
        "digest": "",
    }


def test_the_password_of_one_command_is_masked_wherever_it_appears():
    entries = record(FAULT.replace('"true"', '"./start tr0mpeta-azul"') + 'inject = "echo tr0mpeta-azul | sudo -S x"')
    assert "tr0mpeta" not in json.dumps(entries)


def test_a_command_shows_the_names_and_paths_that_the_file_and_its_folder_have(tmp_path):
    (tmp_path / "data").mkdir()
    text = FAULT + 'inject = "./break crash shop data 5300 trompeta"'
    entries = parse_system(text, tmp_path / "experiment.toml", {}.get).list_entries(tmp_path / "var")
    assert "./break crash shop data 5300 ***" in [entry["value"] for entry in entries]


def test_only_the_owner_of_the_key_can_repeat_the_digest_of_a_command(tmp_path):
    def digest_inject(password, var):
        system = parse_system(FAULT + f'inject = "./seed {password}"', Path("experiment.toml"), {}.get)
        return next(entry["digest"] for entry in system.list_entries(tmp_path / var) if entry["key"] == "fault.inject")

    assert digest_inject("trompeta", "mine") == digest_inject("trompeta", "mine") != digest_inject("girasol", "mine")
    assert digest_inject("trompeta", "mine").split(":")[1] != digest_inject("trompeta", "yours").split(":")[1]


def test_a_long_body_is_cut_but_its_end_still_counts():
    first, second = (record(PUT + f'body = "{"x=1&" * 5_000}{end}=1"') for end in "ab")
    assert first != second
    assert len(json.dumps(first)) < 2_000


def write_files(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)


def digest(folder, text=PUT, var="var", **limits):
    system = parse_system(text, folder / "experiment.toml", {}.get)
    return digest_files(system, Settings(var_dir=folder / var), **limits)


def compare(before, after):
    return compare_experiments(*([Run("run", [], plan={"system_files": files})] for files in (before, after)))


def hash_plainly(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()[:12]


@pytest.mark.parametrize("has_repository", [True, False])
def test_only_the_systems_own_files_get_a_digest(tmp_path, has_repository):
    if has_repository:
        subprocess.run(["git", "init", "-q", str(tmp_path)], check=True)
    write_files(tmp_path, "app.py", "api/routes.js", "experiment.toml", "alarms.txt", "web.id", "paid.txt")
    write_files(tmp_path, "runs/x/a", "var/a", "env/pyvenv.cfg", "node_modules/a.js", "api/__pycache__/a.pyc")
    write_files(tmp_path, "api.log", "shop.sqlite3", "dump.rdb", "antes/run.json", "out/20270104-101500-fallos/a")
    write_files(tmp_path, "build/app.js", "api/local.cfg")
    (tmp_path / ".gitignore").write_text("build/\n*.cfg\n")
    text = f"""env_file = "keys.env"\n{PUT.replace("/pay", "/{id}")}
        [[witness]]\nfile = "paid.txt"
        [[process]]\nname = "web"\npid_file = "web.id"
        [monitor]\nlog = "alarms.txt"\ndown = "DOWN"
    """
    (tmp_path / "keys.env").write_text("A=1\n")
    files = digest(tmp_path, text)
    assert sorted(files["digests"]) == [".gitignore", "api/routes.js", "app.py"]
    assert not files["is_cut"]


def test_a_folder_that_git_ignores_as_a_whole_still_has_files(tmp_path):
    subprocess.run(["git", "init", "-q", str(tmp_path)], check=True)
    (tmp_path / ".gitignore").write_text("mine/\n")
    write_files(tmp_path, "mine/app.py")
    assert list(digest(tmp_path / "mine")["digests"]) == ["app.py"]


def test_what_changes_during_the_load_is_left_out(tmp_path):
    write_files(tmp_path, "app.py", "state.json", "gone.txt")
    before = digest(tmp_path)
    (tmp_path / "state.json").write_text("other")
    (tmp_path / "gone.txt").rename(tmp_path / "new.txt")
    files = leave_out_written(before, digest(tmp_path))
    assert list(files["digests"]) == ["app.py"]
    assert files["left_out"] == ["experiment.toml", "gone.txt", "new.txt", "state.json", "var"]
    assert compare(before, files).uncompared == ["gone.txt, new.txt, state.json, que cambió durante la carga"]


@pytest.mark.parametrize("name", ["app.py", "new.js"])
def test_a_program_that_is_edited_during_the_load_is_named(tmp_path, name):
    write_files(tmp_path, "app.py")
    first = digest(tmp_path)
    (tmp_path / name).write_text("retry()")
    second = leave_out_written(first, digest(tmp_path))
    assert second["edited"] == compare(first, second).files == compare(second, digest(tmp_path)).files == [name]


@pytest.mark.parametrize("size", [995, 5_000])  # one that would take all the room, and one that cannot fit
def test_a_huge_file_hides_no_change_of_the_others(tmp_path, size):
    write_files(tmp_path, "src/app.py", "old.py", "web.conf")
    (tmp_path / "a.bin").write_bytes(bytes(size))
    before = digest(tmp_path, most_bytes=1_000)
    (tmp_path / "old.py").rename(tmp_path / "new.py")
    for name in ("src/app.py", "web.conf"):
        (tmp_path / name).write_text("another")
    differences = compare(before, digest(tmp_path, most_bytes=1_000))
    assert differences.files == ["new.py", "old.py", "src/app.py", "web.conf"]
    assert differences.uncompared == ["a.bin, por su tamaño"]


def test_many_data_files_hide_no_program(tmp_path):
    write_files(tmp_path, "a.jpg", "b.jpg", "c.jpg", "src/app.py")
    assert "src/app.py" in digest(tmp_path, most_files=2)["digests"]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        *(
            (name, "X={}")
            for name in (".env", ".env.local", "prod.env", "api/.flaskenv", ".envrc", ".netrc", ".pgpass")
        ),
        *((name, "{}") for name in ("secrets/db", "db_password.txt", "credentials.json", "claves.py", "tls.key")),
        ("entorno", "# local\nexport DB_PASSWORD={}\nPORT=1\n"),
        ("app.ini", "[db]\nurl = postgres://app:{}@db/shop\n"),
    ],
)
def test_a_guess_at_a_file_of_secrets_cannot_be_confirmed_but_an_edit_is_noticed(tmp_path, name, text):
    write_files(tmp_path, name)
    (tmp_path / name).write_text(text.format("violeta73"))
    before = digest(tmp_path)
    key = tmp_path / "var" / "digest.key"
    assert hash_plainly(tmp_path / name) not in json.dumps(before)
    assert key.read_text()[:12] not in json.dumps(before)
    assert key.stat().st_mode & 0o077 == 0
    assert digest(tmp_path) == before
    (tmp_path / name).write_text(text.format("violeta74"))
    assert compare(before, digest(tmp_path)).files == [name]


@pytest.mark.parametrize(
    ("name", "text", "is_keyed"),
    [
        ("db.yml", "db:\n  password: marmota1\n", True),
        ("config.json", '{"password": "marmota1"}', True),
        ("compose.yml", "services:\n  db:\n    environment:\n      - POSTGRES_PASSWORD=marmota1\n", True),
        ("app.xml", "<db><password>marmota1</password></db>", True),
        ("app.toml", '[db]\nport = 1\nurl = """\npostgres://ana:marmota1@db/shop"""\n', True),
        ("compose.yml", "services:\n  db:\n    image: postgres:17\n", False),
    ],
)
def test_a_structured_file_that_spells_out_a_credential_has_no_plain_digest(tmp_path, name, text, is_keyed):
    (tmp_path / name).write_text(text)
    assert (hash_plainly(tmp_path / name) not in json.dumps(digest(tmp_path))) == is_keyed


@pytest.mark.parametrize("language", ["es", "en"])
@pytest.mark.parametrize("form", ["markdown", "text"])
def test_the_beginning_of_a_report_in_words_is_no_part_of_the_system(tmp_path, form, language):
    with use_language(language):
        report = render(summarize(make_run(50, experiment="shop"), [parse_requirement("service>=99%")]), form)
    (tmp_path / "before.md").write_text("".join(report.splitlines(keepends=True)[:5]))
    assert digest(tmp_path)["digests"] == {}


@pytest.mark.parametrize(
    "name",
    ["auth.py", "password_reset.js", "secretaria.py", "env.py", "compose.yaml", "a.ini", "password.html", ".babelrc"],
)
@pytest.mark.parametrize("text", ["retries = 3\n", "pyjwt==2.8.0\n"])
def test_other_files_keep_their_plain_digest_and_need_no_key(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    assert digest(tmp_path)["digests"] == {name: hash_plainly(tmp_path / name)}
    assert not (tmp_path / "var").exists()


@pytest.mark.parametrize("earlier", ["another key", "a damaged key", "no key", "release 1.10.0"])
def test_without_a_common_key_a_file_of_secrets_is_not_compared(tmp_path, earlier):
    write_files(tmp_path, ".env", "a.log")
    before = digest(tmp_path, var={"another key": ".other", "no key": "a.log/var"}.get(earlier, "var"))
    if earlier == "a damaged key":
        (tmp_path / "var" / "digest.key").write_text("")
    if earlier == "release 1.10.0":
        before = {"digests": {".env": hash_plainly(tmp_path / ".env")}, "left_out": [], "is_cut": False}
    differences = compare(before, digest(tmp_path))
    assert differences.files == []
    assert differences.uncompared == [".env, con secretos y sin una clave común (VAR_DIR/digest.key)"]


@pytest.mark.parametrize("keys", ['body_file = "./order.json"', 'files = { order = "order.json" }'])
def test_a_guess_at_a_file_that_the_request_sends_cannot_be_confirmed(tmp_path, keys):
    (tmp_path / "order.json").write_text('{"codigo": 4821}')
    before = digest(tmp_path, PUT + keys)
    assert hash_plainly(tmp_path / "order.json") not in json.dumps(before)
    (tmp_path / "order.json").write_text('{"codigo": 4822}')
    assert compare(before, digest(tmp_path, PUT + keys)).files == ["order.json"]


def test_an_export_is_no_part_of_the_system_until_its_content_is_the_users(tmp_path, monkeypatch):
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    write_report(tmp_path / "notes.md", "Cumple")
    os.link(tmp_path / "notes.md", tmp_path / "copy.md")
    assert digest(tmp_path)["digests"] == {}
    (tmp_path / "notes.md").write_text("mine")
    assert list(digest(tmp_path)["digests"]) == ["copy.md", "notes.md"]


@pytest.mark.parametrize("limit", [{"most_files": 2}, {"most_bytes": 10}])
def test_a_limit_keeps_the_nearest_files_and_says_so(tmp_path, limit):
    write_files(tmp_path, "a/deep.py", "y.py", "z.py")
    files = digest(tmp_path, **limit)
    assert (list(files["digests"]), files["is_cut"]) == (["y.py", "z.py"], True)


def test_in_the_suites_checkout_an_example_is_a_system_and_the_suite_is_not(tmp_path):
    settings = Settings(var_dir=tmp_path)
    system = parse_system(PUT, ROOT / "experiment.toml", {}.get)
    names = digest_files(system, settings)["digests"]
    assert "examples/replicas/replicas.py" in names
    assert not [name for name in names if "README" in name or name.startswith(("docs/", "tests/", "comun/"))]
    example = replace(system, file=ROOT / "examples" / "replicas" / "experiment.toml")
    assert list(digest_files(example, settings)["digests"]) == ["replicas.py"]
