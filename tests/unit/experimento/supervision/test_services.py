import json
import re
import socket
import subprocess
import sys
from pathlib import Path
from pprint import pformat

import pytest

from comun.config.settings import Settings
from comun.errors import ConfigurationError
from experimento.supervision import services
from experimento.supervision.console.lines import LONGEST_VALUE, LineSplitter
from experimento.supervision.services import Service

MINE = '[services.mine]\ncommand = "sh"\n'


def read(folder: Path, text: str) -> list[Service]:
    (folder / "services.toml").write_text(text, errors="surrogateescape")
    return services.read(folder / "services.toml", services.build_environment(Settings()))


def test_a_file_declares_services_relative_to_its_own_folder(tmp_path: Path) -> None:
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub" / "run").touch(0o700)
    text = """\ufeff
        [services.first]
        command = "python -c 'a; b' '|'"
        [services.second]
        command = ["./run", "a b"]
        directory = "sub"
        env = { A = "1" }
        ready_text = "ready."
        ready_port = 8000
        reload = false
    """
    assert read(tmp_path, text) == [
        Service("first", ("python", "-c", "a; b", "|"), tmp_path),
        Service("second", ("./run", "a b"), tmp_path / "sub", {"A": "1"}, "ready.", 8000, reload=False),
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[services", "línea 1: no es TOML"),
        ("\udcff", "no es TOML"),
        (MINE + MINE, "línea 3: repite"),
        ("[services.mine]\ncommand = “sleep 600”", "línea 2: no es TOML; lleva un espacio o unas comillas"),
        ('[service.mine]\ncommand = "sh"', "service: no se conoce; ¿será «services»?"),
        ('[[services]]\ncommand = "sh"', "debe ser una tabla"),
        ('[services]\nmine = "sh"', "debe ser una tabla"),
        ('[services."../x"]\ncommand = "sh"', "el nombre lleva"),
        *((MINE.replace("mine", name), "de la suite") for name in ("api", "broker", "suite", "callcenter-2")),
        ("[services.mine]", "services.mine.command: falta"),
        ("[services.mine]\ncommand = []", "command: debe ser"),
        ('[services.mine]\ncommand = ["sh", true]', "command: debe ser"),
        ('[services.mine]\ncommand = "sh \\u0000"', "carácter nulo"),
        ('[services.mine]\ncommand = "sh \'x"', "comillas sin cerrar"),
        ('[services.mine]\ncommand = "sh -c “sleep 5”"', "comillas tipográficas"),
        *(
            (f'[services.mine]\ncommand = "sh {rest}"', "no pasa por un shell")
            for rest in ("a && sh b", "a&&b", "> out.log", ">out.log", "2>/dev/null", "&>x", "<in", "|cat", "&", "$(a)")
        ),
        ('[services.mine]\ncommand = "sh ${UNSET_TOKEN}"', "línea 2: services.mine.command: falta la variable"),
        (MINE + 'env = { A = "${unsetPassword}" }', "services.mine.env.A: falta la variable de entorno unsetPassword"),
        ('[services.mine]\ncommand = "no-such-program"', "«no-such-program»"),
        ('[services.mine]\ncommand = "./services.toml"', "no es ejecutable"),
        pytest.param(MINE + "env = " + "[" * 600 + "]" * 600, "100 niveles como máximo", id="nested"),
        (MINE + "comand = 1", "línea 3: services.mine.comand: no se conoce; ¿será «command»?"),
        (MINE.replace("mine", "my-web") + "comand = 1", "línea 3: services.my-web.comand: no se conoce; ¿será"),
        (MINE + 'directory = "missing"', "no existe el directorio"),
        (MINE + "env = { A = 3.10 }", "un decimal va entre comillas"),
        (MINE + 'env = { "A=B" = "1" }', "env: debe ser"),
        (MINE + "ready_port = true", "ready_port: debe ser"),
        (MINE + "ready_port = 65536", "ready_port: debe ser"),
        (MINE + 'ready_text = ""', "ready_text: debe ser"),
        (MINE + 'reload = "maybe"', "reload: debe ser"),
    ],
)
def test_a_bad_file_is_refused_with_its_path_and_the_cause(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        read(tmp_path, text)
    assert str(caught.value).startswith(str(tmp_path / "services.toml"))
    assert message in str(caught.value)


def test_variables_are_expanded_and_stay_one_word(tmp_path, monkeypatch):
    monkeypatch.setenv("GREETING", "hello; there")
    text = """
        [services.web]
        command = "sh ${GREETING} --port=${PORT} '${UNSET_NAME:-a b}' ${BROKER_URL} ${'${HOME}'}"
        env = { PORT = 8000, DEBUG = true, KEY = "${GREETING}" }
        ready_port = "${PORT}"
        [services.script]
        command = ["sh", "-c", "for x in a; do echo ${x} $GREETING; done"]
    """
    web, script = read(tmp_path, text)
    assert web.command == ("sh", "hello; there", "--port=8000", "a b", Settings().broker_url, "${HOME}")
    assert (web.env, web.ready_port) == ({"PORT": "8000", "DEBUG": "true", "KEY": "hello; there"}, 8000)
    assert script.command[2] == "for x in a; do echo ${x} $GREETING; done"


def test_an_unset_name_stays_as_written_with_a_warning_whose_advice_silences_it(tmp_path, caplog, monkeypatch):
    monkeypatch.setenv("GREETING", "hello")
    text = """
        [services.web]
        command = "sh --format ${FORMAT} ${levelname:raw}"
        env = { FORMAT = "${asctime} ${GREETING} ${UNSET_NAME:-a}" }
    """
    (web,) = read(tmp_path, text)
    assert web.env == {"FORMAT": "${asctime} hello a"}
    assert web.command == ("sh", "--format", "${asctime} hello a", "${levelname:raw}")
    assert "línea 4: services.web.env.FORMAT: ${asctime} se deja tal cual" in caplog.text
    advice = dict(re.findall(r"(\S+) se deja tal cual.* escriba (\S+)", caplog.text))
    assert len(advice) == len(caplog.records) == 2
    caplog.clear()
    for written, literal in advice.items():
        text = text.replace(written, literal)
    assert (read(tmp_path, text), caplog.text) == ([web], "")


@pytest.mark.parametrize(
    ("word", "warning"),
    [("600>out.log", "«>» no pasa"), ("~/app.py", "«~» no pasa"), ("$MY_PORT", "escriba ${MY_PORT}"), ("a?b&c", "")],
)
def test_an_argument_that_a_shell_would_change_is_passed_with_a_warning(tmp_path, caplog, word, warning):
    assert read(tmp_path, f'[services.mine]\ncommand = "sh {word}"')[0].command == ("sh", word)
    assert warning in caplog.text if warning else not caplog.text


def test_an_unset_credential_is_refused_with_the_reason_and_the_escape(tmp_path):
    with pytest.raises(ConfigurationError, match=r"key; tiene nombre de credencial.*\$\{'\$\{key\}'\}"):
        read(tmp_path, MINE + 'env = { FORMAT = "${key}" }')


def test_a_secret_that_a_service_prints_is_masked(tmp_path, monkeypatch):
    monkeypatch.setenv("API_KEY", "canary-1")
    read(tmp_path, MINE + 'env = { KEY = "${API_KEY}" }')
    assert LineSplitter().feed(b"using canary-1\n") == b"using ***\n"


def test_a_payload_that_a_service_logs_is_masked_line_by_line():
    lines = LineSplitter(is_foreign=True).feed(b"invalid: {'password': 'one', 'api_key': 'tw\nready.\n")
    assert lines == b"invalid: {'password': '***', 'api_key': '***\nready.\n"


@pytest.mark.parametrize("render", [lambda data: json.dumps(data, indent=2), lambda data: pformat(data, width=20)])
@pytest.mark.parametrize("size", [1, 1_000])
def test_a_credential_that_a_service_prints_on_several_lines_is_masked(render, size):
    output = render({"api_keys": ["Za]k1", "Zak2"], "credentials": {"p": "Zpw", "q": ["Z"]}, "user": "ana"}).encode()
    lines = LineSplitter(is_foreign=True)
    shown = b"".join(lines.feed(output[start : start + size]) for start in range(0, len(output), size)) + lines.end()
    assert (b"Z" in shown, b"ana" in shown, b"credentials" in shown) == (False, True, True)


def test_an_unclosed_bracket_hides_only_a_few_indented_lines():
    lines = LineSplitter(is_foreign=True)
    assert lines.feed(b"'token': [\n  one\nready\n  two\n") == b"'token': ***\n  ***\nready\n  two\n"
    assert lines.feed(b"'token': [\n" + b"  one\n" * (LONGEST_VALUE + 3)).count(b"one") == 3


def test_a_missing_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"missing\.toml"):
        services.read(tmp_path / "missing.toml", {})


@pytest.mark.parametrize(
    ("url", "for_celery"),
    [
        ("unix://:secret@/var/broker.sock", "redis+socket://:secret@/var/broker.sock"),
        ("unix:///var/broker.sock?db=2", "redis+socket:///var/broker.sock?virtual_host=2"),
        ("redis://host/1", "redis://host/1"),
        ("amqp://host", "amqp://host"),
        ("sentinel://a,b/0?primary=main", None),
    ],
)
def test_a_service_gets_the_broker_in_both_spellings(url: str, for_celery: str | None) -> None:
    base = services.build_environment(Settings(broker_url=url))
    environment = services.build_spec(Service("mine", ("sh",), Path()), base).environment
    assert (environment["BROKER_URL"], environment.get("CELERY_BROKER_URL")) == (url, for_celery)
    assert environment["PATH"].startswith(str(Path(sys.executable).parent))


@pytest.mark.parametrize("variable", ["BROKER_URL", "CELERY_BROKER_URL"])
def test_a_service_may_name_another_broker(variable: str) -> None:
    service = Service("mine", ("sh",), Path(), {variable: "redis://other.invalid"})
    environment = services.build_spec(service, services.build_environment(Settings())).environment
    assert {value for name, value in environment.items() if name.startswith("CELERY_BROKER")} == {
        "redis://other.invalid"
    }


@pytest.mark.parametrize("program", [("celery",), ("python", "-m", "celery")])
def test_the_celery_command_gets_an_address_that_also_serves_for_results(program, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(
        "import os, celery\n"
        "app = celery.Celery(backend=os.environ['CELERY_BROKER_URL'])\n"
        "print(app.backend.connparams['path'], app.backend.connparams['password'])\n"
    )
    environment = services.build_environment(Settings(broker_url=f"unix://:secret@{tmp_path}/broker.sock"))
    spec = services.build_spec(Service("mine", (*program, "-A", "mine", "report"), tmp_path), environment)
    output = subprocess.check_output(spec.argv, cwd=tmp_path, env=spec.environment, text=True)
    assert output.startswith(f"{tmp_path}/broker.sock secret\n")
    assert "secret" not in " ".join(spec.argv)


def test_a_service_with_a_port_is_ready_when_it_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "SETTLE", 0)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        spec = services.build_spec(
            Service("mine", ("sh",), Path(), ready_port=server.getsockname()[1]), {"BROKER_URL": ""}
        )
        assert not spec.ready(1)
        server.listen()
        assert spec.ready(1)
