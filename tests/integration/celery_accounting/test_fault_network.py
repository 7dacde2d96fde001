"""An injected error of HTTP, mail or a file is the one that a real failure causes, and the record stays true."""

import errno
import json
import os
import re
import uuid
from contextlib import contextmanager

import pytest

from tests.support import tls
from tests.support.effects_bench import open_bench
from tests.support.store_faults import cutting_proxy

pytestmark = pytest.mark.extended
SETUP = """
import asyncio, http.client, json, os, pathlib, smtplib, socket, ssl, subprocess, urllib.request
import httpx, requests, urllib3

def attempt(call):
    '''Return the result of a call, or the types in its chain of exceptions.'''
    try:
        return call(*json.loads(pathlib.Path("arguments").read_text()))
    except Exception as exc:
        error, chain = exc, []
    while error and not isinstance(error, ssl.SSLWantReadError):  # anyio waits for TLS data inside its handler
        chain.append(f"{type(error).__module__}.{type(error).__name__}")
        error = error.__cause__ or error.__context__
    return chain

def trust():
    return ssl.create_default_context(cafile="broker.crt")

async def post_async(url, timeout, retries=0):
    async with httpx.AsyncClient(transport=httpx.AsyncHTTPTransport(verify=trust(), retries=retries)) as client:
        return (await client.post(url, content=b"x", timeout=timeout)).status_code

def upload(url, timeout):
    import boto3, botocore.config
    options = {"retries": {"max_attempts": 0}, "request_checksum_calculation": "when_required"}
    config = botocore.config.Config(read_timeout=timeout, **options)
    keys = {"aws_access_key_id": "a", "aws_secret_access_key": "b"}
    client = boto3.client("s3", "eu-west-1", endpoint_url=url, verify="broker.crt", config=config, **keys)
    client.put_object(Bucket="bucket", Key="key", Body=b"x")

def send_mail(port, timeout):
    with smtplib.SMTP("127.0.0.1", port, timeout=timeout) as client:
        client.sendmail("a@example.com", "b@example.com", "Subject: hello\\n\\ntext")

def send_django_mail(port, timeout):
    from django.conf import settings
    from django.core import mail
    if not settings.configured:
        settings.configure()
    backend = mail.get_connection(host="127.0.0.1", port=port, timeout=timeout)
    mail.send_mail("hello", "text", "a@example.com", ["b@example.com"], connection=backend)
"""
CLIENTS = {
    "urllib": "urllib.request.urlopen(url, b'x', timeout, context=trust()).status",
    "requests": "requests.post(url, b'x', timeout=timeout, verify='broker.crt').status_code",
    "httpx": "httpx.post(url, content=b'x', timeout=timeout, verify=trust()).status_code",
    "httpx-async": "asyncio.run(post_async(url, timeout))",
    "boto3": "upload(url, timeout)",
}
LONG = 600  # a timeout that no test could wait for
REAL_TIMEOUT = 2
# A real timeout takes its time, and on a busy machine it may strike before the request is sent.
TIMEOUTS = [None, pytest.param(REAL_TIMEOUT, marks=pytest.mark.slow)]


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("network")) as bench:
        bench.certificate = tls.certificate(bench.folder)
        bench.start_worker("--pool=solo")
        yield bench


class Case:
    """An expression that runs as a task, with or without a fault at its first effect."""

    def __init__(self, bench, expression, *arguments, setup=""):
        self._bench = bench
        self._arguments = arguments
        self._module = bench.write(f"return attempt(lambda url=URL, timeout=None: {expression})", SETUP + setup)
        self.result, self.effects = self.run(*arguments)

    def run(self, *arguments, **options):
        (self._bench.folder / "arguments").write_text(json.dumps(arguments))
        self._bench.calls.clear()
        self._bench.mails.clear()
        return self._bench.finish(self._bench.send(self._module, **options))

    def fail(self, fault, *, at_read=False, **options):
        task = uuid.uuid4().hex
        site = [record for record in self._bench.read() if record.is_read][-1].effects[0].site if at_read else ""
        self._bench.request_fault(task, site or self.effects[0].site, fault, **options)
        return self.run(*self._arguments, task_id=task)


def read_log(bench):
    return " ".join(event.kind for event in bench.read_fault_log())


@contextmanager
def cut_answer(target, request_end, *, is_silent=False):
    """Yield the port of a proxy that drops the answer to `request_end`, and then hangs up or stays silent."""
    with cutting_proxy(target[1]) as proxy:
        proxy.arm(b"(?i)" + re.escape(request_end) + rb"\Z", "silence" if is_silent else "answer_lost")
        yield proxy.port


@contextmanager
def expose(bench, scheme, port):
    with tls.ended_here(*bench.certificate, port) as tls_port:
        yield f"{scheme}://127.0.0.1:{tls_port if scheme == 'https' else port}"


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("client", CLIENTS)
def test_a_blocked_call_looks_like_a_closed_port_or_a_real_503(bench, client, scheme):
    with expose(bench, scheme, bench.constants["HTTP"][1]) as url:
        case = Case(bench, CLIENTS[client], url)
        real_urls = {"refused": f"{scheme}://127.0.0.1:{bench.constants['CLOSED']}", "unavailable": f"{url}/status/503"}
        for fault, real_url in real_urls.items():
            real_result, _effects = case.run(real_url)
            assert case.fail(fault) == (real_result, [])
            assert (bench.calls, read_log(bench)) == ([], "injected")


@pytest.mark.parametrize("timeout", TIMEOUTS)
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("client", CLIENTS)
def test_a_lost_answer_looks_like_one_that_a_proxy_drops(bench, client, scheme, timeout):
    with (
        expose(bench, scheme, bench.constants["HTTP"][1]) as url,
        cut_answer(bench.constants["HTTP"], b"x", is_silent=bool(timeout)) as port,
        expose(bench, scheme, port) as cut_url,
    ):
        case = Case(bench, CLIENTS[client], url, timeout and LONG)
        real_error, _effects = case.run(cut_url, timeout)
        assert case.fail("answer_lost") == (real_error, case.effects)
        if not timeout:
            patient = Case(bench, CLIENTS[client], url, LONG)
            assert patient.fail("hang_up") == (real_error, patient.effects)

    assert (len(bench.calls), read_log(bench)) == (1, "injected")


@pytest.mark.parametrize("client", CLIENTS)
def test_a_caller_with_a_timeout_gets_it_without_waiting(bench, client):
    case = Case(bench, CLIENTS[client], bench.constants["URL"], LONG)
    chain, effects = case.fail("answer_lost")
    assert {"builtins.TimeoutError", "socket.timeout"} & set(chain)  # the second is Python 3.9's
    assert effects == case.effects


@pytest.mark.parametrize("fault", ["refused", "unavailable", "answer_lost"])
@pytest.mark.parametrize("session", ["requests.Session()", "httpx.Client(timeout=60)"])
def test_a_kept_alive_connection_fails_and_its_pool_recovers(bench, session, fault):
    calls = "[attempt(lambda: session.post(url).status_code) for _ in range(3)]"
    case = Case(bench, calls, setup=f"session = {session}")
    results, effects = case.fail(fault, occurrence=2)
    assert [result == 200 for result in results] == [True, False, True]
    assert len(effects) == len(bench.calls) == (3 if fault == "answer_lost" else 2)


RETRY_ALL = "urllib3.Retry(2, allowed_methods=None, status_forcelist=[503])"


@pytest.mark.parametrize(
    ("call", "fault"),
    [
        ("urllib3.PoolManager().request('POST', url, retries=2).status", "refused"),  # only as a connect error
        (f"urllib3.PoolManager().request('POST', url, retries={RETRY_ALL}).status", "unavailable"),
        (f"urllib3.PoolManager().request('POST', url, retries={RETRY_ALL}).status", "answer_lost"),
        ("httpx.Client(transport=httpx.HTTPTransport(retries=2)).post(url, timeout=60).status_code", "refused"),
        ("asyncio.run(post_async(url, None, retries=2))", "refused"),
    ],
)
def test_the_clients_own_retries_run(bench, call, fault):
    case = Case(bench, call)
    is_applied = fault == "answer_lost"

    result, effects = case.fail(fault)
    assert (result, read_log(bench)) == (200, "injected passed")
    assert len(effects) == len(bench.calls) == (2 if is_applied else 1)

    result, effects = case.fail(fault, is_permanent=True)
    assert result != 200
    assert read_log(bench) == "injected injected injected"
    assert len(effects) == len(bench.calls) == (3 if is_applied else 0)


@pytest.mark.parametrize("client", ["requests", "httpx"])
def test_a_lost_rejection_is_no_effect(bench, client):
    case = Case(bench, CLIENTS[client])
    bench.request_fault(client, case.effects[0].site, "answer_lost")
    _chain, effects = case.run(bench.constants["URL"] + "/status/400", task_id=client)
    assert (effects, read_log(bench)) == ([], "injected")


@pytest.mark.parametrize("timeout", TIMEOUTS)
@pytest.mark.parametrize("send", ["send_mail", "send_django_mail"])
def test_a_mail_fails_as_when_a_proxy_cuts_it(bench, send, timeout):
    server = bench.constants["SMTP"]
    case = Case(bench, f"{send}(url, timeout)", server[1], timeout and LONG)
    with cut_answer(server, b"data\r\n") as port:
        real_error, _effects = case.run(port, timeout)
    assert case.fail("cut") == case.fail("refused") == (real_error, [])
    real_error, _effects = case.run(bench.constants["CLOSED"], timeout)
    assert case.fail("refused", at_read=True) == (real_error, []) == (["builtins.ConnectionRefusedError"], [])
    assert bench.mails == []

    with cut_answer(server, b"\r\n.\r\n", is_silent=bool(timeout)) as port:
        real_error, _effects = case.run(port, timeout)
    assert case.fail("answer_lost") == (real_error, case.effects)
    assert bench.mails == ["hello"]


def test_a_broken_mail_connection_stays_unusable(bench):
    mails = "[attempt(lambda: client.sendmail('a@example.com', 'b@example.com', 'Subject: s')) for _ in range(2)]"
    case = Case(bench, mails, setup="client = smtplib.SMTP(*SMTP)")
    results, effects = case.fail("answer_lost")
    assert results == [["smtplib.SMTPServerDisconnected"]] * 2
    assert len(effects) == len(bench.mails) == 1


FILES = """
import tempfile
def read_error(call):
    try:
        call()
    except OSError as error:
        return [type(error).__name__, error.errno, error.strerror]
"""


@pytest.mark.parametrize(
    "write",
    [
        "pathlib.Path('report').write_text('new')",
        "open('report', 'a').write('new')",
        "os.replace(tempfile.mkstemp(dir='.')[1], 'report')",
    ],
)
def test_a_full_disk_leaves_the_file_as_it_was(bench, write):
    case = Case(bench, f"read_error(lambda: {write})", setup=FILES)
    (bench.folder / "report").write_text("old")
    assert case.fail("refused") == (["OSError", errno.ENOSPC, os.strerror(errno.ENOSPC)], [])
    assert (bench.folder / "report").read_text() == "old"


@pytest.mark.parametrize(
    ("call", "fault"),
    [
        ("os.remove('report')", "refused"),
        ("open('report', 'w').close()", "answer_lost"),
        ("send_mail(SMTP[1], None)", "unavailable"),
    ],
)
def test_an_unsupported_fault_lets_the_operation_go_on(bench, call, fault):
    (bench.folder / "report").touch()
    case = Case(bench, call)
    (bench.folder / "report").touch()
    assert case.fail(fault) == (None, case.effects)
    assert read_log(bench) == "unsupported"


@pytest.mark.parametrize(
    ("call", "default_timeout", "can_hang"),
    [
        ("requests.post(URL)", None, True),
        ("requests.post(URL)", LONG, True),  # requests overrides the default with None
        ("requests.post(URL, timeout=60)", None, False),
        ("requests.post(URL, timeout=(60, None))", None, True),
        ("requests.post(URL, timeout=(None, 60))", None, False),
        ("urllib3.PoolManager().request('POST', URL)", LONG, False),
        ("urllib.request.urlopen(URL, b'')", None, True),
        ("urllib.request.urlopen(URL, b'')", LONG, False),
        ("httpx.post(URL, timeout=60)", None, False),
        ("httpx.post(URL, timeout=None)", LONG, True),
        ("send_mail(SMTP[1], None)", None, True),
        ("send_mail(SMTP[1], socket._GLOBAL_DEFAULT_TIMEOUT)", LONG, False),
    ],
)
def test_both_records_say_whether_a_call_can_hang(bench, call, default_timeout, can_hang):
    body = f"socket.setdefaulttimeout({default_timeout})\n{call}\nsocket.setdefaulttimeout(None)"
    sent = bench.send(bench.write(body, SETUP))
    bench.finish(sent)
    records = [record for record in bench.read() if record.task == sent.id and not record.is_read]
    assert [record.effects[0].can_hang for record in records] == [can_hang] * 2


@pytest.mark.parametrize("client", ["requests", "httpx"])
def test_a_read_fails_like_a_real_one_and_has_no_effect(bench, client):
    url = bench.constants["URL"]
    case = Case(bench, f"{client}.get(url, timeout=60).status_code", url)
    real_urls = {
        "refused": f"http://127.0.0.1:{bench.constants['CLOSED']}",
        "unavailable": f"{url}/status/503",
        "hang_up": f"{url}/reset",
    }

    for fault, real_url in real_urls.items():
        real_result, _effects = case.run(real_url)
        assert case.fail(fault, at_read=True) == (real_result, [])


@pytest.mark.parametrize(
    ("call", "fault", "real_command"),
    [
        ("subprocess.run(url.split(), check=True).returncode", "refused", "false"),
        ("subprocess.call(url, shell=True)", "refused", "false"),
        ("os.system(url)", "refused", "false"),
        ("len(subprocess.check_output(url.split(), timeout=timeout))", "timeout", "sleep 60"),
        ("subprocess.call(url.split(), timeout=timeout)", "timeout", "sleep 60"),
    ],
)
def test_a_child_fails_like_a_real_one_and_does_nothing(bench, call, fault, real_command):
    case = Case(bench, call, "touch made", LONG)
    (bench.folder / "made").unlink()
    real_result, _effects = case.run(real_command, 0.05)

    assert fault in case.effects[0].extra_faults
    assert case.fail(fault) == (real_result, [])
    assert not (bench.folder / "made").exists()


def test_a_read_is_no_occurrence_of_a_write_on_its_line(bench):
    case = Case(bench, "[requests.request(method, url).status_code for method in ('GET', 'POST', 'POST')]")
    statuses, _effects = case.fail("unavailable", occurrence=2)
    assert statuses == [200, 200, 503]


def test_a_call_outside_tasks_is_not_said_to_hang(bench):
    (operation,) = bench.run_web("urlopen(URL)\nurlopen(URL, b'')", "from urllib.request import urlopen")
    assert not operation.effects[0].can_hang
