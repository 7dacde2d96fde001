"""What a role reports about its own code, on a real store."""

import asyncio
import json
import os
import runpy
import threading
import time
from dataclasses import replace
from itertools import accumulate

import pytest

from comun.causes import Code
from comun.config.receptor_model import parse
from comun.config.settings import Settings
from comun.draws import draw_first_number
from comun.errors import MalformedMessage, NothingSent, StoreUnavailable, WrongClock, WrongResult, WrongRoute
from comun.ids import add_target_key, new_id, target_key
from comun.messages import Role, Route, Status
from comun.messaging.bus import Bus
from comun.messaging.code_watch import CodeWatch, build_error
from comun.store import receptor_choice
from comun.store.receptor_choice import ActiveReceptor
from comun.store.retry import retry_with_backoff
from comun.store.role_errors import KEYS, ErrorKind, read_errors
from experimento.supervision.reloader import Reloader
from monitor.check_view import watch_routes
from receptor_de_callcenter import tasks
from receptor_de_callcenter.dispatcher import Dispatcher
from receptor_de_callcenter.receptor import Receptor
from receptor_de_callcenter.registered import RegisteredFunction
from tests.support.monitor import Monitor
from tests.support.waiting import wait_until

NOW = 1_795_000_000_000_000
BATCH = [[new_id(NOW, number), None, NOW] for number in range(2)]  # as the receptor gets it


@pytest.fixture
def bus(broker_url, monkeypatch):
    monkeypatch.setattr("celery._state.default_app", None)
    monkeypatch.setattr("celery._state._on_app_finalizers", set())  # or every later application would get its task
    bus = Bus(Settings(broker_url=broker_url), Role.CALLCENTER)
    bus.code_watch = CodeWatch(bus.store, Role.CALLCENTER, tick=0.1)
    bus.sent = []
    monkeypatch.setattr(bus, "send", lambda checks, *_route: bus.sent.extend(checks))
    yield bus
    bus.code_watch.start().stop()


def run_task(bus, batch=BATCH):
    bus.celery.tasks[Route.CALLCENTER_REQUEST.task](batch)


def wait_for_error(bus):
    (error,) = wait_until(lambda: read_errors(bus.store), 30)
    return error


def locate(function, offset=0):
    return f"tests/integration/comun/test_code_watch.py:{function.__code__.co_firstlineno + offset}"


@pytest.mark.parametrize(
    ("answer", "code"),
    [(True, None), (Status.AVAILABLE, None), (False, Code.REPORTED), (Status.UNAVAILABLE, Code.SIMULATED)],
)
def test_a_registered_function_may_return_a_boolean_or_a_status(bus, answer, code):
    tasks.register(bus, lambda _check_id: answer)
    run_task(bus)
    assert [(check.status, check.cause and check.cause.code) for check in bus.sent] == [(Status(answer), code)] * 2


@pytest.mark.parametrize(("answer", "name"), [(None, "None"), ("Disponible :)", "str"), (1, "int"), (0.9, "float")])
@pytest.mark.parametrize("concurrency", [1, 2])
def test_any_other_answer_is_named_with_its_function(bus, answer, name, concurrency):
    def model(_check_id):
        return answer

    tasks.register(bus, model, concurrency=concurrency)
    run_task(bus)
    error = wait_for_error(bus)
    assert (error.detail, error.places) == (f"{name} ≠ bool | Status", [locate(model)])
    assert [check.cause.detail for check in bus.sent] == [error.detail] * 2
    assert not error.leaves_dead_letters


@pytest.mark.parametrize(
    ("make_answers", "detail"),
    [
        (lambda checks: "done", "str ≠ list[Check]"),
        (lambda checks: [True], "[bool] ≠ [Check]"),
        (lambda checks: checks, "Check(status=None) ≠ Check(status=Status)"),
        (lambda checks: [checks[0]._replace(status=True)], "Check(status=bool) ≠ Check(status=Status)"),
    ],
)
def test_a_wrong_result_is_blamed_on_the_task_that_sent_it(bus, make_answers, detail):
    def work(checks):
        bus.send_task(Route.PLATFORM_CALLBACK, make_answers(checks))

    bus.task(Route.CALLCENTER_REQUEST)(work)
    with pytest.raises(WrongResult):
        run_task(bus)
    error = wait_for_error(bus)
    assert (error.detail, error.places, bus.sent) == (detail, [locate(work)], [])


@pytest.mark.parametrize("result", [None, True, ([], "sent")])
def test_a_task_that_sends_nothing_is_named(bus, result):
    def work(_checks):
        return result

    bus.task(Route.CALLCENTER_REQUEST)(work)
    with pytest.raises(NothingSent):
        run_task(bus)
    error = wait_for_error(bus)
    assert (error.places, error.leaves_dead_letters) == ([locate(work)], True)
    assert "bus.send_task" in error.detail


@pytest.mark.parametrize("route", [route for route in Route if route is not Route.PLATFORM_CALLBACK])
def test_a_task_that_sends_to_another_than_the_next_is_told_which_that_is(bus, route):
    def work(checks):
        bus.send_task(route, checks)

    bus.task(Route.CALLCENTER_REQUEST)(work)
    with pytest.raises(WrongRoute):
        run_task(bus)
    error = wait_for_error(bus)
    assert (error.places, bus.sent) == ([locate(work, 1)], [])
    assert "callcenter_request envía a Route.PLATFORM_CALLBACK" in error.detail
    assert ("«Reintento»" in error.detail) == (route in (Route.PLATFORM_REQUEST, Route.CALLCENTER_REQUEST))


@pytest.mark.parametrize("route", [Route.CALLCENTER_REQUEST, Route.PLATFORM_CALLBACK, Route.MONITOR_CALLBACK])
def test_a_platform_that_answers_for_the_receptor_is_told_of_the_recipe(bus, route):
    def work(checks):
        bus.send_task(route, [check._replace(status=Status.UNAVAILABLE) for check in checks])

    bus.task(Route.PLATFORM_REQUEST)(work)
    with pytest.raises(WrongRoute):
        bus.celery.tasks[Route.PLATFORM_REQUEST.task]([[new_id(NOW, 0), None]])
    error = wait_for_error(bus)
    assert error.detail.endswith("siga la receta «Cortacircuitos» de docs/es/tactics.md")
    assert "la plataforma no puede responder por el receptor" in error.detail
    assert error.places in ([locate(work)], [locate(work, 1)])


@pytest.mark.parametrize(
    "options",
    [
        {"autoretry_for": (ConnectionError,)},
        {"dont_autoretry_for": (KeyError,)},
        {"max_retries": 3},
        {"retry_backoff": True},
        {"retry_backoff_max": 60},
        {"retry_jitter": False},
        {"retry_kwargs": {"max_retries": 3}},
        {"default_retry_delay": 1},
        {"bind": True},  # for `self.retry`
        {"name": "ask", "bind": True},  # the option of the retry is named, wherever it stands
    ],
    ids=" ".join,
)
def test_an_option_of_celerys_retry_is_refused_with_the_recipe(bus, options):
    with pytest.raises(TypeError) as refusal, bus.code_watch.watch_import(bus.task):
        bus.task(Route.CALLCENTER_REQUEST, **options)
    assert f"no admite la opción {list(options)[-1]};" in str(refusal.value)
    detail = wait_for_error(bus).detail
    assert "repite lotes enteros y sus sorteos" in detail
    assert detail.endswith("«Reintento» de docs/es/tactics.md")


def test_another_option_of_celery_is_refused_without_the_recipe(bus):
    with pytest.raises(TypeError, match=r"^bus\.task no admite la opción time_limit$"):
        bus.task(Route.CALLCENTER_REQUEST, time_limit=5)


def test_an_ordinary_task_that_sends_checks_is_told_of_the_recipe(bus):
    @bus.celery.task(bind=True, max_retries=3)
    def ask_again(_self):
        bus.send_task(Route.PLATFORM_CALLBACK, [])

    with pytest.raises(WrongRoute, match=r"repite lotes enteros y sus sorteos.*«Reintento»"):
        ask_again.apply(throw=True)
    with pytest.raises(WrongRoute, match=r"en su mismo hilo$"):  # outside any task, nobody is after a retry
        bus.send_task(Route.PLATFORM_CALLBACK, [])


@pytest.mark.parametrize(
    ("model", "attempts_in_draw", "attempts_in_task", "expected"),
    [
        ("bernoulli?p=0.5", 3, 1, 0.875),
        ("bernoulli?p=0.5", 1, 3, 0.875),
        ("bernoulli?p=0.5&latency=1ms", 3, 1, 0.875),  # a slow model draws in another thread
        ("bernoulli?p=0.5&latency=1ms", 1, 3, 0.875),
        ("bernoulli?p=1&malformed=50%", 1, 3, 0.875),
        ("bernoulli?p=0", 3, 3, 0),  # no retry cures an outage
        ("schedule?down=0s-1h", 3, 3, 0),
    ],
)
def test_a_retry_draws_again_and_a_redelivery_does_not(bus, model, attempts_in_draw, attempts_in_task, expected):
    settings = replace(bus.celery.settings, receptor_model=model)
    receptor = Receptor(settings, ActiveReceptor(bus.store, settings), bus.answered)

    def is_available(*arguments):
        return any(tasks.is_available(*arguments) for _attempt in range(attempts_in_draw))

    dispatcher = Dispatcher(bus, receptor, None, 1, is_available)

    @bus.task(Route.CALLCENTER_REQUEST)
    def retry(checks):
        answers = {}
        for _attempt in range(attempts_in_task):
            failed = [check for check in checks if not answers.get(check.id, check).status]
            answers |= {answer.id: answer for answer in dispatcher.answer_checks(failed)}
        bus.send_task(Route.PLATFORM_CALLBACK, answers.values())

    batch = [[new_id(NOW, number), None, NOW] for number in range(400)]
    run_task(bus, batch)
    run_task(bus, batch)
    statuses = [check.status for check in bus.sent]
    assert statuses[:400] == statuses[400:]
    assert sum(statuses) / 800 == pytest.approx(expected, abs=0.05)


def test_a_task_answers_with_each_checks_first_number(bus):
    settings = bus.celery.settings
    tasks.register(bus, Receptor(settings, ActiveReceptor(bus.store, settings), bus.answered))
    run_task(bus, [[new_id(NOW, number), None, NOW] for number in range(200)])
    assert [check.status for check in bus.sent] == [
        draw_first_number(new_id(NOW, number), 0) < 0.9 for number in range(200)
    ]


def test_a_task_may_send_its_checks_in_several_messages_or_drop_them(bus):
    def work(checks):
        bus.send_task(Route.PLATFORM_CALLBACK, [])
        for check in checks:
            bus.send_task(Route.PLATFORM_CALLBACK, [check._replace(status=Status.AVAILABLE)])

    bus.task(Route.CALLCENTER_REQUEST, stamp_last=True)(work)
    run_task(bus)
    assert [(check.id, len(check.trail)) for check in bus.sent] == [(entry[0], 3) for entry in BATCH]
    with pytest.raises(WrongRoute):  # outside a task
        work([])


@pytest.mark.parametrize("options", ["", "&malformed=0.0001%", "&latency=1ms"])
def test_an_edit_of_the_draw_decides_the_answers(bus, monkeypatch, options):
    monkeypatch.setattr(tasks, "is_available", lambda check_id, _availability, _seed: check_id == BATCH[0][0])
    settings = Settings.load({"RECEPTOR_MODEL": f"bernoulli?p=0{options}"})
    tasks.register(bus, Receptor(settings, ActiveReceptor(bus.store, settings), bool))
    run_task(bus)
    assert [check.status for check in bus.sent] == [Status.AVAILABLE, Status.UNAVAILABLE]


def test_an_error_names_the_users_line_and_expires_once_the_task_works(bus):
    texts = ["true", "true", "{"]

    def model(_check_id):
        return json.loads(texts.pop())

    tasks.register(bus, model)
    with pytest.raises(json.JSONDecodeError):
        run_task(bus)
    with pytest.raises(MalformedMessage):  # the sender's mistake replaces nothing
        run_task(bus, "garbage")
    assert wait_for_error(bus).places[0] == locate(model, 1)
    run_task(bus)
    wait_until(lambda: bus.store.ttl(KEYS[Role.CALLCENTER]) <= 60, 30)
    assert wait_for_error(bus).detail.startswith("JSONDecodeError")


def test_an_error_holds_no_secret(monkeypatch):
    monkeypatch.setenv("PAYMENTS_TOKEN", "correct-horse-battery")
    with pytest.raises(ValueError, match="horse") as caught:
        raise ValueError(f"{os.environ['PAYMENTS_TOKEN']} at http://ana:hunter22@shop/")
    error = build_error(Role.CALLCENTER, caught.value, 0.0)
    assert error.detail == "ValueError: *** at http://***@shop/"


def test_an_endless_loop_is_reported_until_it_ends_and_a_wait_for_the_broker_is_not_one(bus):
    released = threading.Event()
    attempts = []

    def list_loops():
        return [error for error in read_errors(bus.store) if error.kind is not ErrorKind.WAITING]

    def ask_broker():
        attempts.append(list_loops())
        if len(attempts) < 40:
            raise StoreUnavailable("away")

    def step():
        time.sleep(0.01)

    def model(_check_id):
        retry_with_backoff(ask_broker, longest=0.03)
        while not released.is_set():
            step()
        return True

    tasks.register(bus, model)
    worker = threading.Thread(target=run_task, args=(bus, BATCH[:1]))
    worker.start()
    try:
        (error,) = wait_until(list_loops, 30)
    finally:
        released.set()
        worker.join()
    assert not any(attempts)
    assert error.kind is ErrorKind.STUCK
    assert error.places[0] in (locate(model, 2), locate(model, 3))
    wait_until(lambda: not read_errors(bus.store), 10)


def test_a_slow_function_that_keeps_answering_is_not_stuck(bus):
    def model(_check_id):
        time.sleep(0.03)
        return not read_errors(bus.store)

    tasks.register(bus, model)
    run_task(bus, BATCH * 20)
    assert {check.status for check in bus.sent} == {Status.AVAILABLE}


def test_a_serial_function_stays_in_the_tasks_thread(bus):
    tasks.register(bus, lambda _check_id: threading.current_thread() is threading.main_thread())
    run_task(bus)
    assert [check.status for check in bus.sent] == [Status.AVAILABLE] * 2


def test_concurrent_calls_overlap_and_their_exception_fails_the_task(bus):
    both = threading.Barrier(2, timeout=30)

    def model(_check_id):
        raise KeyError(both.wait())

    tasks.register(bus, model, concurrency=2)
    with pytest.raises(KeyError):
        run_task(bus)
    assert (wait_for_error(bus).places[0], bus.sent) == (locate(model, 1), [])


def test_a_function_does_not_answer_for_a_named_target(bus):
    tasks.register(bus, bool)
    run_task(bus, [[add_target_key(new_id(NOW, 0), target_key("shop")), None, NOW]])
    assert [check.cause.code for check in bus.sent] == [Code.UNKNOWN_TARGET]


def test_a_selected_model_replaces_the_function(bus):
    tasks.register(bus, bool)
    receptor_choice.choose(bus.store, parse("bernoulli?p=0"), configured="")
    run_task(bus)
    assert [check.status for check in bus.sent] == [Status.UNAVAILABLE] * 2


@pytest.mark.parametrize(("idle", "advice"), [(0.0, ["60 ms"]), (0.06, [])])
def test_concurrency_is_suggested_for_a_function_that_is_never_idle(bus, monkeypatch, idle, advice):
    details = []
    monkeypatch.setattr(bus.code_watch, "report_at", lambda _kind, _places, detail, _lifetime: details.append(detail))
    times = accumulate([0.0, *[idle, 0.06] * 100])
    function = RegisteredFunction(bool, 1, bus.code_watch, lambda: next(times))
    for _call in range(90):
        function.call_inline("id")
    assert details == advice


@pytest.mark.parametrize("concurrency", [0, 257, "16", True])
def test_register_refuses_an_invalid_concurrency(bus, concurrency):
    with pytest.raises(ValueError, match="entre 1 y 256"):
        tasks.register(bus, bool, concurrency=concurrency)


@pytest.mark.parametrize("model", [True, lambda: True])
def test_register_refuses_what_cannot_take_an_id(bus, model):
    with pytest.raises(TypeError):
        tasks.register(bus, model)


def test_an_endless_loop_at_import_has_its_line(bus, tmp_path):
    (tmp_path / "app.py").write_text("import time\nwhile not is_reported(): time.sleep(0.01)\n")
    with bus.code_watch.watch_import(runpy.run_path):
        runpy.run_path(str(tmp_path / "app.py"), {"is_reported": lambda: read_errors(bus.store)})
    assert wait_for_error(bus).places == [f"{tmp_path.resolve()}/app.py:2"]


def test_a_route_that_returns_nothing_is_named(bus, broker_url):
    app = Monitor(broker_url).app
    watch_routes(app, bus.code_watch)

    @app.get("/hello")
    def greet():
        pass

    assert app.test_client().get("/hello").status_code == 500
    assert wait_for_error(bus).places == [locate(greet)]


def test_a_file_that_cannot_be_reloaded_is_named(bus, tmp_path):
    async def save_until_reported():
        watcher = asyncio.create_task(Reloader([tmp_path], client=bus.store).run(pytest.fail, bool))
        while not read_errors(bus.store):
            (tmp_path / "draft").write_text("x = 1\nif x\n")
            (tmp_path / "draft").replace(tmp_path / "app.py")
            await asyncio.sleep(0.2)
        watcher.cancel()

    asyncio.run(save_until_reported())
    error = wait_for_error(bus)
    assert (error.kind, error.places) == (ErrorKind.NOT_RELOADED, [f"{tmp_path.resolve()}/app.py:2"])


@pytest.mark.filterwarnings("ignore:Task name")
def test_a_second_registration_is_named_with_its_line(bus):
    def launch():
        tasks.register(bus, bool)
        tasks.register(bus, bool)

    launch()
    run_task(bus)
    error = wait_for_error(bus)
    assert (error.kind, error.places[1]) == (ErrorKind.REGISTERED_TWICE, locate(launch, 2))


def test_a_relay_that_passes_on_nothing_is_named(bus):
    def relay(_checks):
        bus.send_task(Route.CALLCENTER_REQUEST, [])

    bus.task(Route.PLATFORM_REQUEST)(relay)
    bus.celery.tasks[Route.PLATFORM_REQUEST.task]([[new_id(NOW, number), None] for number in range(20)])
    error = wait_for_error(bus)
    assert (error.kind, error.places) == (ErrorKind.DROPPED, [locate(relay)])


def test_a_retry_without_end_is_reported_for_as_long_as_it_lasts(bus):
    is_mended = threading.Event()

    def read_clock():
        if not is_mended.is_set():
            raise WrongClock("the year is 1970")

    retrying = threading.Thread(target=retry_with_backoff, args=[read_clock], kwargs={"longest": 0.05})
    retrying.start()
    bus.code_watch.start()
    try:
        error = wait_for_error(bus)
    finally:
        is_mended.set()
        retrying.join()
    assert (error.kind, error.detail, error.blocks_checks) == (ErrorKind.WAITING, "the year is 1970", True)
    wait_until(lambda: not read_errors(bus.store), 30)
