"""The bytes that arrive from `init` and `load` are those that arrive from the real curl.

CURL_LINES=5000 tries that many generated commands instead of a few.
"""

import os
import random
import re
import shutil
import subprocess
import sys

import pytest

from comun.errors import ConfigurationError
from experimento.discovery import curl, toml_text
from experimento.discovery.browsing import Browser
from experimento.discovery.vault import Vault
from experimento.faults.observers.url import StateUrl
from experimento.system import reading
from experimento.system.evidence import sources
from experimento.system.file import env_file
from experimento.workload.client import send_one_request
from tests.support import forks
from tests.support.accounted import ROOT
from tests.support.curl_lines import FILES, SECRET, STYLES, generate_arguments, restrict, spell
from tests.support.raw_server import answering, response

pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(not (shutil.which("curl") and shutil.which("bash")), reason="needs curl and bash"),
]
LINES = int(os.environ.get("CURL_LINES", "70"))


@pytest.fixture
def server(tmp_path):
    for name, content in FILES.items():
        (tmp_path / name).write_bytes(content)
    with answering(response(b'{"token": "new/{id}"}')) as stub:
        stub.origin = f"http://127.0.0.1:{stub.server_address[1]}"
        yield stub


def run_reference(argv, folder):
    environment = {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8", "HOME": str(folder)}
    subprocess.run(argv, cwd=folder, env=environment, capture_output=True, check=True, timeout=60)


def comparable(request, arguments=()):
    """Return a request without what each client chooses: its name, the multipart boundary and the header order."""
    headers, body = sorted((name.lower(), value) for name, value in request.headers.items()), request.body
    if boundary := request.headers.get_boundary():
        body = body.replace(boundary.encode(), b"B")
        headers = [(name, value.replace(boundary, "B")) for name, value in headers]
    headers = [
        (name, "client" if name == "user-agent" and value.startswith(("curl/", "Python/")) else value)
        for name, value in headers
        if name not in ("content-length", "expect") and (name, value) != ("accept-encoding", "identity")
    ]
    path = request.path
    if {"-G", "-T"} & {*arguments}:  # curl rebuilds the URL; some versions change the case of its escapes
        path = re.sub("%..", lambda escape: escape[0].upper(), path).removesuffix("?")
    return request.method, path, headers, body


def send_through_file(text, folder):
    """Send a command as `init` does, then as `load` does from the files. Return the experiment file's text."""
    path, vault = folder / "experiment.toml", Vault({}.get)
    (call,), browser = curl.parse_commands([text], {}.get, folder).calls, Browser(path, vault, lambda _message: None)
    browser.prepare(call)
    browser.send(call, "")
    lines = ["name = 'a'", "env_file = 'a.env'", *toml_text.format_table("[put]", call.table())]
    path.write_text("\n".join(lines), encoding="utf-8")
    (folder / "a.env").write_text(env_file.format_variables(vault.values), encoding="utf-8")
    send_one_request(reading.read_system(path, {}.get))
    return "\n".join(lines)


def test_generated_commands_send_what_curl_sends(server, tmp_path, caplog):
    for seed in range(LINES):
        style = list(STYLES)[seed % len(STYLES)]
        arguments = restrict(generate_arguments(random.Random(seed), server.origin), style)
        text = spell(arguments, style)
        server.received.clear()
        run_reference(["bash", "-c", text] if STYLES[style][3] else ["curl", *arguments], tmp_path)
        written = send_through_file(text, tmp_path)
        by_curl, by_init, by_load = (comparable(request, arguments) for request in server.received)
        assert by_init == by_load == by_curl, f"seed {seed}: {text}"
        assert SECRET not in written, f"seed {seed}: {text}"
    assert caplog.messages == []  # the file's reader has no doubt about the text


def test_the_real_commands_send_a_login_and_a_request_as_pasted(server, tmp_path):
    login = f"curl '{server.origin}/login?next=%2Fhome' -d 'user=a%20b&password={SECRET}%c3%a9+{{id}}'"
    body = f'{{"query":"{{orders{{id}}}}", "price": 10.50,"t":"${{x}}","key":"{SECRET}ñ"}}'
    order = f"curl '{server.origin}/a%2Fb?full&city=Bogot%E1&sig={SECRET}/a+b=' --json '{body}'"
    run_reference(["bash", "-c", f"{login}\n{order}"], tmp_path)
    for words in (["init", "--curl", "-"], ["load", "--experiment", "experiment.toml", "--threads=1", "--requests=1"]):
        done = forks.run(
            [sys.executable, "-m", "experimento", *words],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            input=f"{login}\n{order}",
        )
        assert done.returncode in (0, 2), done.stdout + done.stderr  # one request decides nothing
    received = list(map(comparable, server.received))
    assert received == received[:2] * 3
    assert SECRET not in (tmp_path / "experiment.toml").read_text(encoding="utf-8")


def test_every_table_of_a_file_sends_its_address_and_escapes_as_written(server, tmp_path):
    target = "/a%2Fb/%7e?next=%2Fhome&full&city=Bogot%E1&q=a%20b&timeout=10s"
    url, escapes, literal = server.origin + target, "${'{id}'}${'${x}'}${KEY:raw}", "{id}${x}a/{token}="
    text = f"""
        name = "a"
        setup = [{{ url = "{url}&e={escapes}", capture.token = {{ json = "/token" }} }}]
        put = {{ url = "{url}&e={escapes}&t={{token}}", body = {{ e = "{escapes}" }}, headers.E = "{escapes}" }}
        request.id.json = "/token"
        witness = [{{ url = "{url}&e={escapes}&id={{id}}", headers.E = "{escapes}" }}]
        monitor.url = "{url}&e={escapes}"
    """
    system = reading.parse_system(text, tmp_path / "a.toml", {"KEY": "a/{token}="}.get)
    send_one_request(system)
    sources.make_effects_reader(system.tables.witness[0], tmp_path, system.session)(["7"])
    StateUrl(system.tables.monitor).read()
    step, put, witness, _made_up_id, monitor = server.received
    paths = [f"{target}&e={literal}{rest}" for rest in ("", "&t=new%2F%7Bid%7D", "&id=7", "")]
    assert [request.path for request in (step, put, witness, monitor)] == paths
    assert (put.headers["E"], witness.headers["E"], put.body.decode()) == (literal, literal, f'{{"e": "{literal}"}}')


def test_a_request_too_large_for_the_file_is_refused_before_it_is_sent(server, tmp_path):
    (tmp_path / "large.txt").write_text("a line\n" * 400_000)
    with pytest.raises(ConfigurationError, match="--data-binary @RUTA"):
        send_through_file(f"curl {server.origin} -d @large.txt", tmp_path)
    assert server.received == []
