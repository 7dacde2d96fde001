"""What the load does by itself hides no failure. The truth is each server's own log."""

import asyncio
import itertools
import random
import socket
import threading
import time
from collections import Counter
from dataclasses import replace
from http.server import HTTPServer
from unittest.mock import AsyncMock

import pytest
from rich.console import Console

from comun.config.settings import Settings
from comun.http.connection import Connection, Destination, _rotate_addresses
from experimento.judgement.summary import summarize
from experimento.reports.formats import render
from experimento.runs.events import Event, EventKind
from experimento.runs.records import RequestOutcome, read_records
from experimento.stats.requirements import parse_requirement
from experimento.system.reading import parse_system
from experimento.system.suite import load_suite_system
from experimento.workload.arrivals import Arrivals
from experimento.workload.load import ClosedModel, LoadGenerator, OpenModel
from experimento.workload.run import PreparedRun, RunSpec
from experimento.workload.turnover import Turnover
from tests.support.made_run import make_run
from tests.support.raw_server import answering, response
from tests.support.stub import Handler, serving
from tests.support.waiting import wait_until

PLAIN = "[put]\nurl = '${URL}'\n"
WITH_TOKEN = PLAIN + "token = 'token-0'\n"
WITH_LOGIN = "[[setup]]\nurl = '${URL}/login'\ncapture.token.json = '/token'\n" + PLAIN + "token = '{token}'\n"


@pytest.fixture
def run_load(tmp_path):
    def run(url, model, text=PLAIN, requirement="service>=90%"):
        system = parse_system(f"name = 'a'\n{text}", tmp_path / "a.toml", {"URL": url}.get)
        spec = RunSpec(system, model, 60, requirements=(parse_requirement(requirement),))
        return PreparedRun(spec, Settings(), Console(quiet=True)).carry_out(tmp_path).summary

    return run


def make_replicas(log, failure="500"):
    """Return a handler that gives each connection to the next of three replicas, of which the last one fails."""
    turns = itertools.count()

    class Replica(Handler):
        replica = None

        def do_GET(self):
            self.replica = next(turns) % 3 if self.replica is None else self.replica
            log.append(self.replica)
            self.close_connection = self.replica == 2 and failure == "500 and close"
            headers = ["Connection: close"] if self.close_connection else []
            self.wfile.write(response(b"{}", *headers, status=500 if self.replica == 2 else 200))

    return Replica


def test_each_replica_behind_a_tcp_balancer_gets_its_share(run_load):
    log = []
    with serving("ok", make_replicas(log)) as balancer:
        summary = run_load(balancer.url, OpenModel(40, 1.5))
    assert min(Counter(log).values()) >= len(log) / 6
    assert (summary["verdict"], summary["requests"]["refused"]) == ("not_met", log.count(2))
    assert f"Conexiones: {summary['run']['plan']['connections']}\n" in render(summary, "text")


@pytest.mark.extended
@pytest.mark.parametrize(("first_failing", "seconds_per_request"), [(2, 0), (3, 0), (10, 0), (3, 0.2)])
def test_a_service_that_fails_late_on_a_connection_is_not_met(run_load, first_failing, seconds_per_request):
    statuses = []

    class Tiring(Handler):
        carried = 0

        def do_GET(self):
            self.carried += 1
            time.sleep(seconds_per_request)
            statuses.append(status := 500 if self.carried >= first_failing else 200)
            self.wfile.write(response(b"{}", status=status))

    with serving("ok", Tiring) as server:
        summary = run_load(server.url, OpenModel(20, 20), requirement="service>=99%")
    assert (summary["verdict"], summary["requests"]["refused"]) == ("not_met", statuses.count(500))


@pytest.mark.parametrize(("rate", "lengths"), [(20, {2, 16}), (2, {2, 4}), (400, {20})])
def test_some_connections_last_longer_but_hold_up_the_others_for_two_seconds_at_most(rate, lengths):
    carried = []

    class Counting:
        responses, handshake, opened = 0, 0.0, 1
        is_open = property(lambda self: self.responses > 0)
        awaits_reuse = property(lambda self: self.responses == 1)

        async def close(self):
            carried.append(self.responses)
            self.responses = 0

    async def load(turnover, connection):
        for now in OpenModel(rate, 600 / rate).offsets():
            turn = turnover.begin(connection, now, now)
            connection.responses += 1
            await turnover.end(connection, turn, now + 1)

    asyncio.run(load(Turnover(), Counting()))
    assert set(carried[-26:]) == lengths


def test_a_replica_whose_connections_carry_few_requests_allows_no_pass(run_load):
    log = []
    with serving("ok", make_replicas(log, "500 and close")) as balancer:
        summary = run_load(balancer.url, OpenModel(300, 1), requirement="service>=85%")
    assert summary["verdict"] != "met"
    assert summary["downtime"]["proven"] is None


@pytest.mark.parametrize(("replicas", "verdict"), [(3, "not_met"), (10, "inconclusive"), (None, "met")])
def test_new_connections_that_fare_worse_decide_the_verdict(replicas, verdict):
    """Of 400 requests, every fifth opens a connection. A bad replica fails only that one."""
    run = make_run(400, fails=lambda number: bool(replicas) and number % (5 * replicas - 5) == 0, experiment="a")
    records = [record._replace(new_connection=number % 5 == 0) for number, record in enumerate(run.records)]
    run = replace(run, records=records, reconciliation=None, trails={})
    (item,) = summarize(run, [parse_requirement("service>=88%")])["requirements"]
    assert item["verdict"] == verdict


@pytest.mark.parametrize(("opened", "verdict"), [(4, "inconclusive"), (19, "inconclusive"), (20, "not_met")])
def test_a_handful_of_new_connections_cannot_refute_what_the_whole_load_meets(opened, verdict):
    failing = range(100, 100 * opened + 1, 100)
    run = make_run(2_400, fails=failing.__contains__, experiment="a")
    records = [record._replace(new_connection=number in failing) for number, record in enumerate(run.records)]
    run = replace(run, records=records, reconciliation=None, trails={})
    assert summarize(run, [parse_requirement("service>=95%")])["verdict"] == verdict


@pytest.mark.parametrize(
    ("failing", "is_named"),
    [
        ((), False),
        ((10, 11, 12), True),  # it began on a new connection
        ((9, 10, 11), False),  # the service was already failing on an old one
    ],
)
def test_the_option_is_named_if_an_error_begins_on_a_new_connection(failing, is_named):
    run = make_run(100, fails=failing.__contains__, experiment="a", model="open", connections=20)
    records = [record._replace(new_connection=number % 5 == 0) for number, record in enumerate(run.records)]
    summary = summarize(replace(run, records=records), [parse_requirement("service>=80%")])
    assert ("--connections keep" in render(summary, "text")) == is_named


def test_keep_is_not_offered_as_a_cure_for_a_broken_replica_and_says_what_it_may_miss():
    run = make_run(100, fails=lambda number: number % 3 == 2, experiment="a", model="open", connections=100)
    records = [record._replace(new_connection=True, code=record.code if record.id else 500) for record in run.records]
    required = [parse_requirement("service>=95%")]
    assert "no admite tantas conexiones" not in render(summarize(replace(run, records=records), required), "text")

    chosen = {"connection_mode": "keep", "is_connection_mode_chosen": True}
    kept = make_run(100, experiment="a", model="open", connections=1, **chosen)
    assert "puede faltar alguna réplica" in render(summarize(kept, required), "text")


def test_the_option_is_not_named_for_the_failures_of_an_injected_fault():
    run = make_run(100, fails=range(50, 70).__contains__, experiment="a", model="open", connections=20)
    records = [record._replace(new_connection=number % 5 == 0) for number, record in enumerate(run.records)]
    crash = Event(EventKind.INJECTED, "crash", records[49].intended)
    summary = summarize(replace(run, records=records, events=[crash]), [parse_requirement("service>=70%")])
    assert "--connections keep" not in render(summary, "text")


def test_replacements_pause_for_a_server_that_answers_a_connection_only_after_another_closes():
    turnover = Turnover()
    first, second = (AsyncMock(is_open=True, awaits_reuse=False, handshake=0.001, opened=1) for _connection in range(2))

    def send(connection, time):
        turn = turnover.begin(connection, time, time)
        asyncio.run(turnover.end(connection, turn, time + 1))
        return turn.is_last

    assert [send(first, time) for time in (0, 10_000, 20_000)] == [True, False, False]
    waiting = turnover.begin(second, 30_000, 30_000)
    assert send(first, 50_000)
    first.is_open = False
    asyncio.run(turnover.end(second, waiting, 52_000))
    assert [send(second, time) for time in (1_000_000, 3_000_000)] == [False, True]


def test_a_closed_load_keeps_its_connections_and_says_so(run_load):
    log = []
    with serving("ok", make_replicas(log)) as balancer:
        summary = run_load(balancer.url, ClosedModel(2, 30, 0))
    assert set(log) == {0, 1}
    assert any("fue por 2 conexiones" in warning for warning in summary["run"]["warnings"])


def test_a_load_of_the_suite_keeps_its_connection():
    with serving("ok") as stub:
        stats = LoadGenerator(load_suite_system(Settings(), stub.url), OpenModel(20, 0.4), timeout=60).run(list)
    assert stats.opened == stub.most_at_once


def test_a_server_with_one_thread_serves_every_request(run_load):
    class Alone(Handler):
        def handle(self):
            super(Handler, self).handle()

        def do_GET(self):
            self.wfile.write(response(b"{}"))

    with HTTPServer(("127.0.0.1", 0), Alone) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        summary = run_load(f"http://127.0.0.1:{server.server_port}/", OpenModel(20, 0.6))
        server.shutdown()
    assert summary["requests"]["accepted"] == 12
    assert summary["run"]["plan"]["connections"] >= 6


@pytest.mark.extended
def test_a_server_with_one_thread_is_not_held_up_by_a_connection_that_awaits_its_second_request(run_load):
    class Alone(Handler):
        def handle(self):
            super(Handler, self).handle()

        def do_GET(self):
            time.sleep(0.05)
            self.wfile.write(response(b'{"token": "a"}', status=401 if next(numbers) in (20, 21) else 200))

    class Server(HTTPServer):
        request_queue_size = 128

    numbers = itertools.count()
    with Server(("127.0.0.1", 0), Alone) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        summary = run_load(url, OpenModel(12, 5, Arrivals.POISSON), WITH_LOGIN)
        server.shutdown()
    assert summary["requests"]["unknown"] == summary["requests"]["failed"] == 0


@pytest.mark.parametrize(("rate", "replacements"), [(5, 50), (20, 200), (30, 150), (1_000, 200)])
def test_at_most_twenty_connections_a_second_are_replaced(rate, replacements):
    turnover = Turnover()
    connection = Connection(Destination())
    assert sum(turnover.begin(connection, time, time).is_last for time in OpenModel(rate, 10).offsets()) == replacements


def test_only_the_usual_time_of_a_voluntary_handshake_is_left_out(run_load, tmp_path, monkeypatch):
    handshakes = iter([0.03, 0.03, 0.03, 0.4])
    on_connected = Connection._on_connected

    def connect_slowly(connection, transport):
        if not connection.is_open:
            connection._connecting_since -= next(handshakes)
        on_connected(connection, transport)

    monkeypatch.setattr(Connection, "_on_connected", connect_slowly)
    with answering(response(b"{}")) as server:
        summary = run_load(server.url, OpenModel(10, 0.7))
    first, *usual, stalled = read_records(tmp_path)[::2]
    assert any("no incluyen abrir la conexión" in warning for warning in summary["run"]["warnings"])
    assert first.excused == 0  # any client pays for that one
    assert all(30_000 <= record.excused < 300_000 for record in (*usual, stalled))
    assert stalled.latency == stalled.done - stalled.intended - stalled.excused


def test_a_handshake_that_the_server_forces_counts(run_load, tmp_path):
    with answering(response(b"{}", "Connection: close"), close=True) as server:
        run_load(server.url, OpenModel(20, 0.2))
    assert [(record.excused, record.new_connection) for record in read_records(tmp_path)] == [(0, False)] * 4


def test_the_addresses_of_a_name_take_turns_within_their_family():
    addresses = [{"host": host, "family": socket.AF_INET6 if host == "x" else socket.AF_INET} for host in "abx"]
    orders = ["".join(address["host"] for address in _rotate_addresses(addresses, turn)) for turn in range(3)]
    assert orders == ["abx", "bax", "abx"]


class Gate:
    """A service with tokens. `refuses` gets the number of each request, and a token expires after `uses` requests."""

    def __init__(self, refuses=lambda _number: False, *, uses=10**9, status=401):
        self.refuses = refuses
        self.uses = uses
        self.status = status
        self.tokens = itertools.count(1)
        self.served = Counter()
        self.first_answers = {}  # by the request's id
        self.received = 0

    def __call__(self, request):
        if request.path.endswith("/login"):
            return response(b'{"token": "token-%d"}' % next(self.tokens))
        token = request.headers["Authorization"]
        self.received += 1
        if self.served[token] >= self.uses:
            return response(status=401)
        request_id = request.headers["X-Id"]
        is_refused = self.refuses(len(self.first_answers))
        self.first_answers.setdefault(request_id, is_refused)
        self.served[token] += not is_refused
        return response(status=self.status if is_refused else 200)


def load_gate(run_load, gate, text, size=200):
    with answering(gate) as server:
        return run_load(server.url, ClosedModel(1, size, 0), text + "headers.X-Id = '{id}'\n", "service>=97%")


def at_random(share):
    rng = random.Random(122)
    return lambda number: number < 180 and rng.random() < share


@pytest.mark.parametrize(
    ("has_login", "status", "share"),
    [
        (False, 401, 0.3),
        (False, 403, None),  # a spell in which every request is refused
        (True, 401, 0.1),
        (True, 403, 0.3),
        (True, 401, None),
    ],
)
def test_a_refusal_of_valid_credentials_is_the_services(run_load, tmp_path, has_login, status, share):
    gate = Gate(at_random(share) if share else lambda number: 50 <= number < 110, status=status)
    summary = load_gate(run_load, gate, WITH_LOGIN if has_login else WITH_TOKEN)
    refused = sum(gate.first_answers.values())
    assert summary["verdict"] == "not_met"
    assert 0.9 * refused <= summary["requests"]["refused"] <= 1.1 * refused
    assert summary["requests"]["unknown"] <= 0.1 * refused
    assert {record.code for record in read_records(tmp_path) if record.outcome is RequestOutcome.REFUSED} == {status}


@pytest.mark.parametrize("uses", [pytest.param(1, marks=pytest.mark.extended), 25])
def test_a_session_that_really_expires_costs_no_verdict(run_load, uses):
    gate = Gate(uses=uses)
    summary = load_gate(run_load, gate, WITH_LOGIN)
    renewals = 200 // uses - 1
    assert (summary["verdict"], summary["requests"]["accepted"], gate.served.total()) == ("met", 200, 200)
    assert gate.received <= 201 + 2 * renewals  # each old token is refused and tried once, and the first one twice
    assert any(f"{renewals} peticiones rechazadas se repitieron" in warning for warning in summary["run"]["warnings"])


class Reviver:
    """A service with one key, which a login makes valid for `uses` requests. It also refuses a `share` at random."""

    def __init__(self, uses, share=0.0, *, is_cookie=False):
        self.uses = uses
        self.share = share
        self.is_cookie = is_cookie
        self.left = 0
        self.logins = 0
        self.rng = random.Random(1)
        self.lock = threading.Lock()

    def __call__(self, request):
        with self.lock:
            if request.path.endswith("/login"):
                self.left = self.uses
                self.logins += 1
                cookies = ["Set-Cookie: key=0123456789abcdef"] if self.is_cookie else []
                return response(b'{"token": "key"}', f"Set-Cookie: visit={self.logins}", *cookies)
            if not self.left or self.rng.random() < self.share:
                return response(status=401)
            self.left -= 1
            return response()


@pytest.mark.parametrize("model", [ClosedModel(1, 200, 0), ClosedModel(8, 25, 0), OpenModel(200, 1)])
@pytest.mark.parametrize("is_cookie", [False, True])
def test_an_expiry_is_no_failure_if_the_login_gives_the_same_key(run_load, model, is_cookie):
    # After a stall, all the rest of an open load may wait for one login, so its key must last for them.
    uses, logins = (110, 2) if isinstance(model, OpenModel) else (60, 4)
    service = Reviver(uses, is_cookie=is_cookie)
    text = "[[setup]]\nurl = '${URL}/login'\n" + PLAIN if is_cookie else WITH_LOGIN
    with answering(service) as server:
        summary = run_load(server.url, model, text, "failed==0")
    assert (summary["verdict"], summary["requests"]["accepted"]) == ("met", 200)
    assert service.logins == logins


def test_a_key_that_expires_again_before_a_request_is_repeated_refutes_nothing(run_load):
    service = Reviver(10)
    requests_since_renewal = itertools.count()

    def hold_first_repeat(request):
        if service.logins == 2 and next(requests_since_renewal) == 0:
            wait_until(lambda: not service.left or service.logins > 2, 5)  # the other user has used the key up
            return response(status=401)
        return service(request)

    with answering(hold_first_repeat) as server:
        summary = run_load(server.url, ClosedModel(2, 30, 0), WITH_LOGIN, "failed==0")
    assert summary["verdict"] != "not_met"
    assert summary["requests"]["refused"] == 0


@pytest.mark.parametrize("model", [ClosedModel(1, 200, 0), ClosedModel(8, 25, 0)])
def test_random_refusals_fail_although_the_login_gives_the_same_key(run_load, model):
    with answering(Reviver(60, 0.2)) as server:
        assert run_load(server.url, model, WITH_LOGIN, "service>=97%")["verdict"] == "not_met"


def test_a_spell_of_refusals_that_no_login_cures_fails_although_the_key_is_the_same(run_load):
    gate = Gate(lambda number: 50 <= number < 110)
    gate.tokens = itertools.repeat(1)
    assert load_gate(run_load, gate, WITH_LOGIN)["verdict"] == "not_met"


def test_a_balancers_cookie_and_a_followed_redirect_are_named(run_load):
    def reply(request):
        if request.path.endswith("/login"):
            return response(b'{"token": "token-1"}', "Set-Cookie: SERVERID=a; Path=/")
        return response() if "?" in request.path else response(b"", "Location: ?error=database", status=302)

    with answering(reply) as server:
        warnings = " ".join(run_load(server.url, ClosedModel(1, 3, 0), WITH_LOGIN)["run"]["warnings"])
    assert "la cookie «SERVERID»" in warnings
    assert "3 peticiones se sirvieron tras una redirección" in warnings
