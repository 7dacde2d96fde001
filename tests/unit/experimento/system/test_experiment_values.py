"""Values of an experiment file: quantities, limits, and variables that stay text."""

import json
import random
import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from comun.errors import ConfigurationError
from experimento.sources.sql import list_rows
from experimento.system.file.scaffold import Operation, render_starter_file
from experimento.system.file.schema import Experiment
from experimento.system.reading import read_system

LEAST = 'name = "shop"\n[put]\nurl = "http://shop/orders/{id}"\n'
VALUE = "a  b'c\"d $(touch ran) `touch ran` \\ $HOME *;&|#?/@:%ñ"
SHELLS = [shell for shell in ("sh", "bash") if shutil.which(shell)]


@pytest.fixture
def load(tmp_path):
    def load(text, encoding="utf-8", **variables):
        (tmp_path / "experiment.toml").write_bytes(text.encode(encoding))
        return read_system(tmp_path / "experiment.toml", variables.get)

    return load


def test_quantities_are_read_as_in_options(load):
    table = "[load]\nrate = 1.125\nthreads = '1 000'\npause = '0,5 s'\nduration = 1.125\nlockstep = 'Sí'\n"
    defaults = load(f"{LEAST}method = 'post'\n{table}arrivals = 'Poisson'\n[require]\noutage = 20\n").defaults()
    assert defaults == {
        **{"rate": "1.1250", "threads": 1000, "pause": 0.5, "duration": 1.125, "lockstep": True},
        **{"arrivals": "poisson", "outage": "20"},
    }


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("rate = '1.000/s'", "línea 5: load.rate: «1.000/s» es ambiguo: puede ser 1/s o 1000/s"),
        ("maintenance = ['1-2min']", "puede ser 1s-2min o 1min-2min"),
        ("[app]\ntransport_options = { sep = 1 }", "app.transport_options: sep: debe ser un texto"),
        ("[app]\ntransport_options = { priority_steps = 'x' }", "debe ser una lista de números enteros"),
        ("duration = 30s", "línea 5: no es TOML; un valor con unidad o con coma va entre comillas"),
        ("rate\xa0= 10", "(U+00A0)"),
        ('replay = "C:\\Users"', "una barra invertida va doble"),
        ("threads = true", "se espera un número entero"),
        ("duration = 0", "debe ser mayor que cero"),
        ("pause = inf", "se espera un tiempo"),
        ('replay = "a\\u0000"', "carácter nulo"),
        ("seed = " + "9" * 5_000, "línea 5: un número puede tener 100 cifras"),
        ("seed = 0x" + "f" * 5_000, "100 cifras"),
        ("x = " + "[" * 600 + "]" * 600, "línea 5: las tablas y las listas pueden anidarse 100 niveles"),
        ("x = " + "{a=" * 600 + "1" + "}" * 600, "100 niveles"),
        ("x" + '."a"' * 100_000 + " = 1", "100 niveles"),
        ("x = " + ("{" + "a." * 50 + "a=") * 50 + "1" + "}" * 50, "100 niveles"),
        ("#" * (5 << 20), "MiB"),
    ],
    ids=lambda text: text[:20],
)
def test_a_bad_value_is_refused_with_its_cause(load, line, message):
    with pytest.raises(ConfigurationError, match=re.escape(message)):
        load(f"{LEAST}[load]\n{line}\n")


def test_limits_do_not_apply_inside_strings_and_comments(load):
    text = "[" * 600 + "9" * 600 + "." * 600
    body = load(f"{LEAST}body = ['{text}', \"\\\"{text}\", '''\n'{text}''''] # {text}\n").tables.put.body
    assert body == [text, f'"{text}', f"'{text}'"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("ending", ["\r\n", "\r"])
def test_a_file_may_have_any_common_encoding(load, encoding, ending):
    assert load(f"{LEAST}body = 'año €'\n".replace("\n", ending), encoding).tables.put.body == "año €"


def test_a_missing_replay_file_is_looked_for_beside_the_experiment_file(load, tmp_path):
    assert load(f"{LEAST}[load]\nreplay = 'times.txt'\n").defaults()["replay"] == str(tmp_path / "times.txt")


def keys_of(schema, node, path=()):
    """Yield the path of every key; 0 stands for an item of an array of tables."""
    for option in (node, *node.get("anyOf", ())):
        table = schema["$defs"][option["$ref"].rpartition("/")[2]] if "$ref" in option else option
        for name, inner in table.get("properties", {}).items():
            yield (*path, name)
            yield from keys_of(schema, inner, (*path, name))
        if "items" in table:
            yield from keys_of(schema, table["items"], (*path, 0))


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {toml(inner)}" for key, inner in value.items()) + "}"
    return f"[{toml(value[0])}]" if isinstance(value, list) else value


def test_no_value_of_any_key_raises_anything_but_a_configuration_error(load):
    atoms = [
        *("0", "-1", "1.5", "9" * 90, "1e308", "5e-324", "nan", "-inf", "true", "1979-05-27", "07:32:00", "[]", "{}"),
        *("''", "' '", '"\\u0000"', '"\\n"', "'${A}'", "'${'", "'a{99999999999}'", "'http://['", "'redis://['"),
        *("1979-05-27T07:32:00Z", "'amqp://h:x'", f"'{'x' * 5_000}'", f"'{'(' * 2_000}'", "'<<\"'"),
    ]
    rng, schema, accepted = random.Random(4), Experiment.model_json_schema(), 0
    for path in keys_of(schema, schema):
        for atom in rng.sample(atoms, 9):
            document = {
                "name": "'shop'",
                "put": {"command": "'true {id}'"},
                "app": {},
                "request": {"id": {"json": "'/id'"}, "known_as": {"sql": "'a'", "database": "'b'"}},
                "hop": [{"task": "'a'"}],
                "witness": [{"file": "'a'"}],
                "process": [{"name": "'a'", "pid_file": "'a'"}],
                "load": {},
                "setup": [{"url": "'http://a'"}],
                "fault": [{"name": "'a'", "inject": "'a'", "undo": "'a'"}],
                "monitor": {"url": "'http://a'"},
                "measure": [{"name": "'own'", "command": "'a'"}],
                "require": {},
                "accept": [{"task": "'a'", "outcome": "'lost'", "reason": "'a'"}],
            }
            if "parts" in path[:-1]:
                request = {"url": "'http://a'", "parts": [{"name": "'a'"}]}
                document |= {"put": request, "setup": [request]}
            table = document
            for key in path[:-1]:
                table = table[key]
            table[path[-1]] = rng.choice(["%s", "%s", "%s", "[%s]", "{a = %s}", '{"/a" = %s}']) % atom
            try:
                system = load("".join(f"{key} = {toml(value)}\n" for key, value in document.items()), A=VALUE)
                repr((system.defaults(), system.asked, system.broker, system.parts, system.shown_url))
                accepted += 1
            except ConfigurationError:
                continue
    assert accepted > 50


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("printf %s ${S}", "@"),
        ("printf %s '<${S}>'", "<@>"),
        ('printf %s "it\'s ${S}"', "it's @"),
        ("P=${S} printenv P", "@\n"),
        ("printf %s \"$(printf %s '${S}' ${S})\" ${S}", "@@@"),
        ('printf %s "`printf %s ${S}`"', "@"),
        ("# it's a comment\nprintf %s ${S}", "@"),
        ("cat <<END\nit's ${S}\nEND\nprintf %s ${S}", "it's @\n@"),
        ("printf %s \\\n ${S}", "@"),
        ("${PRINT} ${S}; A=1 ${PRINT} b", "$HOME @$HOME b"),  # a program brings arguments, which are not expanded
        ("${SCRIPT}", "b\n"),  # the user's whole command
        ("cat <<'END'\n${S}\nEND", "@\n"),
        ("sh -c 'printf %s ${S}'", "@"),
        ("env /bin/sh -ec \"printf %s '${S}'\"", "@"),
        ("printf %s, ${UNSET:-a b} $((${N} + 1)) \\${S}", "a,b,3,${S},"),  # a default is the file's own text
    ],
)
def test_a_variable_reaches_a_command_unchanged(load, tmp_path, shell, command, output):
    text = json.dumps(command)
    tables = load(
        f"name = 'a'\n[put]\ncommand = {text}\n[request.id]\ntext = '.'\n[[witness]]\ncommand = {text}\n"
        f"[[process]]\nname = 'a'\nunit = 'a'\nstart = {text}\n",
        S=VALUE,
        N="2",
        PRINT="printf '%s %s' $HOME",
        SCRIPT="echo a | tr a b",
    ).tables
    assert tables.put.command == tables.witness[0].command == tables.process[0].start
    done = subprocess.run([shell, "-c", tables.put.command], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == output.replace("@", VALUE)
    assert not (tmp_path / "ran").exists()


def test_the_id_of_a_request_does_not_replace_part_of_a_value(load):
    command = load("name = 'a'\n[put]\ncommand = 'echo ${S} {id}'\n", S="{id}").tables.put.command
    assert subprocess.check_output(["/bin/sh", "-c", command.replace("{id}", "7")], text=True) == "{id} 7\n"


def test_a_value_cannot_end_a_here_document(load):
    with pytest.raises(ConfigurationError, match="contiene el delimitador «END»"):
        load("name = 'a'\n[put]\ncommand = \"cat {id} <<'END'\\n${S}\\nEND\"\n", S="a\nEND\nb")


def test_the_name_of_a_command_holds_no_secret(load):
    assert load("name = 'a'\n[put]\ncommand = 'KEY=${S} order {id}'\n", S=VALUE).asked == "order"


def test_a_variable_does_not_break_a_url(load):
    text = "name = 'a'\n[put]\nurl = 'http://${S}:${S}@${HOST}/${S}/{id}?key=${S}&${QUERY}'\n"
    url = urlsplit(load(text, S=VALUE, HOST="shop:81", QUERY="a=1&b=2").tables.put.url)
    assert [unquote(part) for part in (url.username, url.password, url.path)] == [VALUE, VALUE, f"/{VALUE}/{{id}}"]
    assert (url.hostname, url.port, parse_qs(url.query)) == ("shop", 81, {"key": [VALUE], "a": ["1"], "b": ["2"]})


@pytest.mark.parametrize(
    ("template", "value", "url"),
    [
        ("redis://:${S}@a/0;redis://:${S}@b/0", "p/w", "redis://:p%2Fw@a/0;redis://:p%2Fw@b/0"),
        ("redis://:${S}@a/0", "p%2Fw", "redis://:p%2Fw@a/0"),  # already encoded
        ("amqp://${S}@a//", "user:p@w", "amqp://user:p%40w@a//"),
        ("${S}/0", "redis://:a@b", "redis://:a@b/0"),
        ("redis+socket:///${S}/redis.sock", "a b", "redis+socket:///a b/redis.sock"),
    ],
)
def test_only_the_parts_of_an_address_that_need_it_are_encoded(load, template, value, url):
    assert load(f"{LEAST}[app]\nbroker = '{template}'\n", S=value).tables.app.broker == url


def test_a_variable_does_not_break_a_body(load):
    body = load(LEAST + """body = '{"a": "\\"${S}", "n": ${N}}'\n""", S=VALUE, N="2").tables.put.body
    assert json.loads(body) == {"a": f'"{VALUE}', "n": 2}
    assert load(LEAST + "body = ['[${S}]']\n", S=VALUE).tables.put.body == [f"[{VALUE}]"]
    form = "headers = { Content-Type = 'application/x-www-form-urlencoded' }\nbody = 'a=${S}&b=1'\n"
    assert parse_qs(load(LEAST + form, S=VALUE).tables.put.body) == {"a": [VALUE], "b": ["1"]}


def test_a_variable_does_not_break_sql_or_a_regular_expression(load):
    text = "[[witness]]\nsql = \"SELECT '${S}'\"\ndatabase = 'sqlite://'\n[[process]]\nname = 'a'\ncommand = 'run ${S}'"
    tables = load(LEAST + text, S=f"{VALUE} :name").tables
    assert list_rows("sqlite://", tables.witness[0].sql, Path(), during_load=False) == [(f"{VALUE} :name",)]
    assert re.fullmatch(tables.process[0].command, f"run {VALUE} :name")


def test_init_writes_any_example_as_valid_toml(load):
    body = {'a"\x7f': ["\x7f\n\ud800", float("inf")]}
    text = render_starter_file("a", "http://shop", "redis://b", Operation("POST", "/orders", body), [])
    assert load(text).tables.put.body == {'a"\x7f': ["\x7f\n?", float("inf")]}
