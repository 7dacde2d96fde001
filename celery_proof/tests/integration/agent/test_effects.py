"""What the agent records of mail, HTTP, Redis, files and publications, and what it names as unseen."""

import pytest

from celery_proof.proof.inject.pauses import publish_named_effects
from tests.support.effects_bench import is_harmless, open_bench, summarise

SETUP = """
import asyncio, contextlib, http.client, logging, logging.handlers, os, pathlib, shutil, smtplib, socket, sqlite3
import subprocess, tempfile, threading, time, urllib.request
import httpx, redis, redis.asyncio, requests
from tests.support.effects_app import app, execute, follow
store = redis.Redis.from_url(REDIS)
ignored = contextlib.suppress(Exception)
def mail(subject, to=("a@example.com",)):
    with smtplib.SMTP(*SMTP) as client: client.sendmail("shop@example.com", to, f"Subject: {subject}\\n\\nHello")
"""
CLIENTS = {
    "requests": "requests.request(method, url, data=b'x', headers=headers)",
    "urllib": "urllib.request.urlopen(urllib.request.Request(url, b'x', headers, method=method))",
    "httpx": "httpx.request(method, url, content=b'x', headers=headers, verify=False)",
    "httpx async": "asyncio.run(httpx.AsyncClient(verify=False).request(method, url, content=b'x', headers=headers))",
}


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("effects")) as bench:
        bench.start_worker("-P", "solo", PARTNER_TOKEN="plainword")  # noqa: S106
        yield bench


@pytest.fixture
def bench(running):
    running.calls.clear()
    running.mails.clear()
    running.redis.flushdb()
    return running


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize(
    ("method", "path", "headers", "expected"),
    [
        ("GET", "/orders", {}, ""),
        ("POST", "/orders", {}, "http add"),
        ("POST", "/orders", {"Idempotency-Key": "k"}, "http set"),
        ("PUT", "/orders/1", {}, "http set"),
        ("DELETE", "/orders/1", {}, "http remove"),
        ("POST", "/status/409", {}, ""),
        ("POST", "/status/503", {}, "http unsure"),
        ("POST", "/reset", {}, "http unsure"),
    ],
)
def test_an_http_call_is_recorded_once_with_what_its_answer_says(bench, client, method, path, headers, expected):  # noqa: PLR0917
    body = f"method, url, headers = {method!r}, URL + {path!r}, {headers!r}\nwith ignored: {CLIENTS[client]}"
    assert (summarise(bench.run(body, SETUP)), bench.calls) == (expected, [(method, path)])


@pytest.mark.parametrize("client", CLIENTS)
def test_a_refused_connection_is_no_effect(bench, client):
    body = f"method, url, headers = 'POST', f'http://127.0.0.1:{{CLOSED}}', {{}}\nwith ignored: {CLIENTS[client]}"
    assert bench.run(body, SETUP) == []


def test_a_call_whose_answer_nobody_reads_is_unsure(bench):
    assert summarise(bench.run("http.client.HTTPConnection(*HTTP).request('POST', '/a')", SETUP)) == "http unsure"


def test_calls_are_the_same_item_if_their_key_or_else_their_body_is(bench):
    body = """
    for key in "aab": requests.post(URL, json={"n": os.urandom(4).hex()}, headers={"Idempotency-Key": key})
    for order in (1, 1, 2): requests.post(URL, json={"order": order, "at": time.time()})
    for order in "112": requests.post(URL, files={"order": order})
    """
    items = [effect.item for effect in bench.run(body, SETUP)]
    assert [items.index(item) for item in items] == [0, 0, 2, 3, 3, 5, 6, 6, 8]


def test_each_accepted_mail_is_one_effect(bench):
    body = """
    for _ in range(2): mail("one", ["a@example.com", "b@example.com"])
    mail("two")
    with ignored: mail("spam")
    """
    effects = bench.run(body, SETUP)
    assert (summarise(effects), bench.mails) == ("mail add, mail add, mail add", ["one", "one", "two"])
    assert effects[0].item == effects[1].item != effects[2].item
    assert effects[0].target == "{}:{}".format(*bench.constants["SMTP"])
    assert effects[2].stack[1].endswith(".py:3")


@pytest.mark.parametrize(
    ("value", "is_compared"),
    [
        ("f'web1:{os.getpid()}'", False),
        ("time.strftime('%H:%M')", False),
        ("f'web1:{os.getpid() + 1}'", True),
        ("time.strftime('%H:%M', time.gmtime(time.time() + 420))", True),
    ],
)
def test_a_stamp_of_the_process_or_the_clock_is_not_compared(bench, value, is_compared):
    (effect,) = bench.run(f"store.set('a', {value})", SETUP)
    assert bool(effect.values) is is_compared


MESSAGES = """
from email.message import EmailMessage
def send(text, **options):
    message = EmailMessage()
    message["From"], message["To"], message["Subject"] = "shop@example.com", "a@example.com", "Paid"
    message.set_content(text, **options)
    with smtplib.SMTP(*SMTP) as client: client.send_message(message)
"""


@pytest.mark.parametrize(
    "statement",
    [
        "send(f'Order {n}, invoice {n + 1}: {eur} euros at 9:0{n} p.m.')",
        "send(f'Número {n}: {eur} €.', cte='base64')",
        "send(f'<style>p {{top: 0}}</style><p>Order {n}</p><p>Total <b>{eur}</b></p>', subtype='html')",
        "requests.post(URL, json={'order': n, 'lines': [{'eur': eur}], 'at': time.time() + n})",
        "requests.post(URL, data={'order': n, 'eur': eur}, headers={'Idempotency-Key': str(n)})",
        "httpx.put(f'{URL}/orders/{n}?eur={eur}', verify=False)",
    ],
)
def test_a_messages_constant_words_are_kept_until_its_amount_changes(bench, statement):
    effects = bench.run(f"for n, eur in ((1, 50), (2, 50), (3, 50), (4, 0)): {statement}", SETUP + MESSAGES)
    first, second, third, wrong = (set(effect.content) for effect in effects)
    assert first & second <= third
    assert len(third) == len(first)
    assert not first & second <= wrong


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("store.get('a'); store.ping(); store.hgetall('a'); store.delete('a'); store.lpop('a')", ""),
        ("store.incr('a')", "redis add, redis add"),
        ("store.rpush('a', 1)", "redis add, redis add"),
        ("store.set('a', 1)", "redis set, redis set"),
        ("store.set('a', store.get('a') or b'', ex=60); store.set('a', store.get('a') + b'x')", "redis set, " * 3 + "redis set"),  # noqa: E501
        ("store.set('a', os.urandom(4), nx=True)", "redis set"),
        ("store.set('a', 'get', nx=True); store.set('b', 'get', xx=True)", "redis set"),  # a value, not an option
        ("store.zadd('a', {'INCR': 1, 'nx': 2})", "redis set, redis set"),
        ("store.execute_command('zadd', 'a', 'incr', 1, 'b', as_score=True)", "redis add, redis add"),
        ("store.sadd('a', 1)", "redis set"),
        ("store.hset('a', mapping={'b': 1, 'c': 2})", "redis set, redis set"),
        ("store.zadd('a', {'b': 1})", "redis set, redis set"),
        ("store.pipeline().get('a').setnx('b', 1).incr('a').execute()", "redis set, redis add, redis add"),
        ("store.eval('return redis.call(\"incr\", KEYS[1])', 1, 'a')", "redis unsure, redis unsure"),
        ("asyncio.run(redis.asyncio.from_url(REDIS).incr('a'))", "redis add, redis add"),
        ("asyncio.run(redis.asyncio.from_url(REDIS).pipeline().incr('a').execute())", "redis add, redis add"),
    ],
)  # fmt: skip
def test_a_redis_command_that_runs_twice_is_recorded_as_the_keys_changed(bench, body, expected):
    def dump():
        return {key: bench.redis.dump(key) for key in bench.redis.scan_iter()}

    first, between, second = bench.run(body, SETUP), dump(), bench.run(body, SETUP)
    assert summarise(first + second) == expected
    assert (dump() == between) == all(is_harmless(effect, first) for effect in second)


def test_a_redis_lock_is_set_and_removed(bench):
    taken, released = bench.run("with store.lock('job', timeout=5): pass", SETUP)
    assert (summarise([taken, released]), taken.item, taken.values) == ("redis set, redis remove", released.item, {})


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("open('kept').read(); os.makedirs('a/b'); os.chmod('kept', 0o600)", ""),
        ("pathlib.Path('new').write_text('x')", "file set"),
        ("open('kept', 'a').close()", "file add"),
        ("open('new', 'x').close()", "file add"),
        ("with ignored: open('kept', 'x')", ""),
        ("with ignored: open('missing/new', 'w')", ""),
        ("os.close(os.open('new', os.O_WRONLY | os.O_CREAT | os.O_EXCL))", "file add"),
        ("open('new', 'a', opener=lambda path, flags: os.open(path, flags)).close()", "file add"),
        ("text = open('kept').read(); open('kept', 'w').write(text + 'x')", "file unsure"),
        ("open('kept', 'r+').write('y')", "file unsure"),
        ("os.unlink('kept'); pathlib.Path('kept').unlink(missing_ok=True)", "file remove"),
        ("os.rename('kept', 'new')", "file set, file remove"),
        ("os.link('kept', 'new')", "file add"),
        ("shutil.copy('kept', 'new')", "file set"),
        ("with tempfile.NamedTemporaryFile() as file: open(file.name, 'w').close()", ""),
        ("made = tempfile.mkdtemp(); open(made + '/a', 'w').close(); shutil.rmtree(made)", ""),
        ("with tempfile.NamedTemporaryFile(dir='.', delete=False) as file: os.replace(file.name, 'new')", "file set"),
        ("with tempfile.TemporaryDirectory() as made: sqlite3.connect(made + '/a').execute('CREATE TABLE t (a)')", ""),
        ("open(os.devnull, 'w').close(); print('x')", ""),
    ],
)
def test_a_change_to_a_file_is_recorded(bench, tmp_path, body, expected):
    def read_files():
        return {path.name: path.stat().st_size for path in tmp_path.iterdir() if path.is_file()}

    (tmp_path / "kept").write_text("x")
    effects = bench.run(f"with contextlib.chdir({str(tmp_path)!r}):\n {body}", SETUP)
    assert summarise(effects) == expected
    assert effects or read_files() == {"kept": 1}


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("for text in ('sent', 'failed', 'sent'): print(text, file=open('kept', 'a'))", [False, True, False]),
        ("for text in ('failed', 'failed'): pathlib.Path('kept').write_text(text)", [False, True]),
        ("pathlib.Path('new').write_text('failed'); os.replace('new', 'kept')", [False, True, False]),
        ("print('header', 'failed', sep='\\n', file=open('kept', 'a'))", [True]),
        ("pathlib.Path('kept').write_text('item 1, ' * 50_000 + 'failed')", [True]),
        ("pathlib.Path('kept').write_bytes(b'\\0failed')", [False]),
        ("global held; held = open('kept', 'w'); print('failed', file=held, flush=True)", [False]),  # it may be locked
    ],
)
def test_a_write_has_the_words_that_it_left_in_a_closed_text_file(bench, tmp_path, body, expected):
    (tmp_path / "kept").write_text("an earlier error\n")
    sent = bench.send(bench.write(f"with contextlib.chdir({str(tmp_path)!r}):\n {body}", SETUP))
    bench.finish(sent)
    effects = [effect for one in bench.read_ended_task(sent.id) if one.has_ended for effect in one.effects]
    assert ["failure" in effect.parts for effect in effects] == expected


def test_a_file_that_was_opened_before_the_run_counts_in_the_runs_that_change_it(bench):
    module = bench.write("print('x', file=ledger, flush=True)", "ledger = open('ledger.txt', 'a')")
    runs = [bench.finish(bench.send(module))[1] for _run in range(3)]
    assert [summarise(effects) for effects in runs] == ["file unsure"] * 3
    assert (bench.run("pass"), (bench.folder / "ledger.txt").read_text()) == ([], "x\n" * 3)


def test_a_change_to_an_open_file_is_recorded_before_the_task_counts_as_finished(bench):
    setup = """
    import time
    from celery.signals import task_postrun
    held = open("held.txt", "a")
    def linger(**_):
        task_postrun.disconnect(linger)
        while not __import__("os").path.exists("read"):
            time.sleep(0.01)
    """
    try:
        effects = bench.run("task_postrun.connect(linger)\nprint('x', file=held, flush=True)", setup)
    finally:
        (bench.folder / "read").touch()
    assert summarise(effects) == "file unsure"


def test_logging_imports_and_celery_itself_have_no_effects(bench):
    body = """
    class Stored(logging.Handler):
        def emit(self, record):
            with sqlite3.connect("log.db") as db: db.execute("CREATE TABLE IF NOT EXISTS t (a)").execute("INSERT INTO t VALUES (1)")
            open("own.log", "a").close()
    log = logging.Logger("a")
    log.handlers = [Stored(), logging.FileHandler("a.log"), logging.handlers.SMTPHandler(SMTP, "a@b.c", "d@e.f", "log")]
    log.error("x")
    import colorsys, ctypes.util, platform
    ctypes.util.find_library("c"), platform.processor(), socket.getaddrinfo("localhost", 80)
    execute.update_state(state="HALF"), app.AsyncResult("other").state, follow.apply()
    left, right = socket.socketpair()
    left.sendall(b"x")
    """  # noqa: E501
    assert (bench.run(body, SETUP), bench.mails) == ([], ["log"])


def test_the_cache_is_told_apart_unless_it_guards_or_counts(bench):
    body = """
    from django.core.cache.backends.redis import RedisCache
    cache = RedisCache(REDIS, {})
    cache.set("a", 1), cache.get("a"), cache.get_or_set("b", 1), cache.delete("b")
    cache.add("c", 1), cache.add("c", 1), cache.incr("a")
    """
    assert summarise(bench.run(body, SETUP)) == "redis cache, redis cache, redis cache, redis set, redis add"


@pytest.mark.parametrize(
    ("body", "setup", "kind"),
    [
        ("held.sendall(b'GET / HTTP/1.1\\r\\n\\r\\n')", "held = socket.create_connection(HTTP)", "connection"),
        ("socket.socket(type=socket.SOCK_DGRAM).sendto(b'x', ('127.0.0.1', CLOSED))", "", "connection"),
        ("asyncio.run(post())", "import aiohttp\nasync def post():\n async with aiohttp.request('POST', URL): pass", "connection"),  # noqa: E501
        ("uvloop.run(post())", "import aiohttp, uvloop\nasync def post():\n async with aiohttp.request('POST', URL): pass", "connection"),  # noqa: E501
        ("subprocess.run(['true'])", "", "process"),
        ("uvloop.run(start())", "import uvloop\nasync def start():\n await (await asyncio.create_subprocess_exec('true')).wait()", "process"),  # noqa: E501
        ("os.system('true')", "", "process"),
        ("os.waitpid(os.posix_spawnp('true', ['true'], os.environ), 0)", "", "process"),
        ("os.waitpid(os.fork() or os._exit(0), 0)", "", "process"),
        ("with app.producer_or_acquire() as producer: producer.publish({}, routing_key='other')", "", "driver"),
    ],
)  # fmt: skip
def test_what_cannot_be_seen_is_named_in_every_run(bench, body, setup, kind):
    module = bench.write(body, SETUP + setup)
    for _run in range(2):
        assert {effect.kind for effect in bench.finish(bench.send(module))[1] if not effect.kind.is_seen} == {kind}
    assert bench.run("pass") == []


def test_a_child_process_counts_in_every_run_until_it_ends(bench):
    module = bench.write("pass", "import subprocess\nchild = subprocess.Popen(['cat'], stdin=subprocess.PIPE)")
    runs = [bench.finish(bench.send(module))[1] for _run in range(2)]
    bench.run(f"import {module}; {module}.child.communicate()")
    assert [[(effect.kind, effect.target) for effect in run] for run in runs] == [[("process", "cat")]] * 2
    assert bench.run("pass") == []


def test_an_error_of_the_agent_is_an_unseen_effect_and_does_not_reach_the_task(bench):
    body = """
    from unittest import mock
    with mock.patch("celery_accounting.effects.integrations.smtp._name_server", side_effect=KeyError): mail("sent")
    """
    (effect,) = bench.run(body, SETUP)
    assert (effect.kind, effect.target, bench.mails) == ("driver", "celery_accounting (KeyError)", ["sent"])


def test_threads_eager_calls_and_signal_handlers_belong_to_the_task(bench):
    eager = bench.write("mail('eager')", SETUP)
    body = f"""
    thread = threading.Thread(target=mail, args=["thread"])
    thread.start(), thread.join()
    pool.submit(mail, "pool").result()
    execute.apply([{eager!r}])
    """
    setup = "import concurrent.futures\npool = concurrent.futures.ThreadPoolExecutor(1)\ndef after_run(): mail('after')"
    module = bench.write(body, SETUP + setup)
    for _run in range(2):
        sent = bench.send(module)
        bench.finish(sent)
        bench.run("pass")  # the handler runs after the journal's
        assert len(bench.read_effects(sent.id)) == 4
    assert bench.mails == ["thread", "pool", "eager", "after"] * 2


def test_a_publication_has_its_line_unless_celery_makes_it_for_a_canvas(bench):
    module = bench.write("follow.delay(1); follow.delay(1); follow.s(2).delay()", SETUP)
    _result, effects = bench.finish(bench.client.send_task("execute", [module], link=bench.client.signature("follow")))
    assert [(one.target, one.where) for one in effects] == [("follow", f"{module}.py:2")] * 3 + [("follow", "")]
    assert effects[0].item == effects[1].item != effects[2].item


def test_no_value_is_written(bench):
    body = """
    requests.post(f"{URL}/v1/users/alice/orders/8412/{os.environ['PARTNER_TOKEN']}?mail=bob@example.com", data="carol")
    store.set(f"visits:{'evad'[::-1]}", "erin")
    os.makedirs("invoices", exist_ok=True), open("invoices/frank@example.com-8412.pdf", "w").close()
    mail("grace", ["heidi@example.com"]), follow.delay("ivan"), os.system("PASSWORD=judy true")
    """
    targets = [effect.target.replace(bench.constants["URL"][7:], "host") for effect in bench.run(body, SETUP)]
    assert targets[:3] == ["POST host/v1/users/*/orders/*/*", "SET visits:*", "invoices/*.pdf"]
    (path,) = bench.journal.glob("*.effects.jsonl")
    words = ("alice", "bob", "carol", "dave", "erin", "frank", "grace", "heidi", "ivan", "judy", "plainword")
    assert [word for word in words if word in path.read_text()] == []
    assert path.stat().st_mode & 0o777 == 0o600


VALUES_IN_TARGETS = """
surname, short = "aicrag"[::-1], "ziur"[::-1]
requests.post(f"{URL}/api/v1/{surname}/orders"), requests.post(f"{URL}/api/v1/{short}/orders")
through_proxy = http.client.HTTPConnection(*HTTP)
through_proxy.request("POST", f"http://{surname}.example.test/" + "segrahc"[::-1]), through_proxy.getresponse()
open(f"report.{short}", "w").close(), open("report." + "fdp"[::-1], "w").close()
with ignored: subprocess.run([f"./{surname}.sh"])
"""


def test_a_route_a_subdomain_an_extension_or_a_program_may_be_a_value(bench):
    host = bench.constants["URL"].removeprefix("http://")
    assert [effect.target for effect in bench.run(VALUES_IN_TARGETS, SETUP)] == [
        f"POST {host}/api/v1/*/orders",
        f"POST {host}/api/v1/*/orders",
        "POST *.example.test/charges",
        "report.*",
        "report.pdf",
        "*.sh",
    ]


def test_only_a_target_that_the_experiment_file_names_is_kept_whole(bench):
    host = bench.constants["URL"].removeprefix("http://")
    names = [f"http POST {host}/api/v1/garcia/orders", "http POST garcia.example.test/charges", "file report.ruiz"]
    bench.run("pass")  # the worker is up
    with publish_named_effects([bench.journal], names):
        recorded = [f"{effect.kind} {effect.target}" for effect in bench.run(VALUES_IN_TARGETS, SETUP)]
    assert recorded[:4] == [names[0], f"http POST {host}/api/v1/*/orders", *names[1:]]
