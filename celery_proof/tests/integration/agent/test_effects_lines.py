"""Which lines name an effect: in installed packages, under decorators, and across threads and coroutines."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest

from celery_proof.diagnosis.source import read_excerpts
from tests.support.effects_bench import open_bench
from tests.support.waiting import wait_until

PACKAGE = """
from django.db import transaction
from django.contrib.auth.models import Group
from tests.support.effects_app import follow
def view(request):
    with transaction.atomic():
        Group.objects.create(name=request.path)  # package's write
        follow.delay()  # package's publication
def deferring_view(request):
    transaction.on_commit(follow.delay)  # package's callback
"""
SHOP = """
import asyncio, os, sys
sys.path.append("site-packages")
import django
from django.conf import settings
settings.configure(
    ROOT_URLCONF="shop", SECRET_KEY="s", ALLOWED_HOSTS=["*"], MIDDLEWARE=["shop.middleware"],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{os.getpid()}.db"}},
)
django.setup()
import reusable
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.test import AsyncClient, Client
from django.urls import path
from django.views.generic import CreateView, View
from starlette.concurrency import run_in_threadpool
from tests.support.effects_app import follow
with connection.schema_editor() as editor:
    editor.create_model(Group)

def middleware(get_response):
    return lambda request: get_response(request)
def decorate(inner):
    def check(request, *args, **kwargs):
        return inner(request, *args, **kwargs)
    return check
def helper(depth=0):
    if depth:
        return helper(depth - 1)
    follow.delay()  # helper
class Deep(View):
    def dispatch(self, request):
        return super().dispatch(request)
    @decorate
    def post(self, request):
        helper(20)  # deep
async def awaiting(request):
    group = await Group.objects.acreate(name="a")  # acreate
    await group.asave()  # asave
    await sync_to_async(follow.delay)()  # sync_to_async
    await asyncio.to_thread(follow.delay)  # to_thread
    await asyncio.gather(Group.objects.acreate(name="b"))  # gather
    task = asyncio.create_task(sync_to_async(follow.delay)())  # create_task
    await task
    await run_in_threadpool(follow.delay)  # threadpool
    await sync_to_async(helper)()  # awaited helper
def blocking(request):
    async_to_sync(Group.objects.acreate)(name="c")  # async_to_sync
class Handler:
    def process(self):
        self.run()
        helper()  # base's own work
    def run(self):
        return self.post()
    def notify(self):
        helper()
class Register(Handler):
    def post(self):
        self.notify()  # subclass
def make_view(handler):
    def wrapper(request):
        return handler().process()
    return wrapper
def notify(request):
    helper()
@decorate
def routed(request):
    notify(request)  # routed
ROUTES = {"POST": routed}
def route(request):
    return ROUTES[request.method](request)

VIEWS = [
    reusable.view, decorate(reusable.view), transaction.atomic(reusable.deferring_view),
    CreateView.as_view(model=Group, fields=["name"], success_url="/"), Deep.as_view(), awaiting, blocking,
    make_view(Register), route,
]
urlpatterns = [path(str(number), view) for number, view in enumerate(VIEWS)]
def serve_wsgi():
    for number in range(len(VIEWS)):
        Client(raise_request_exception=False).post(f"/{number}", {"name": "d"})
async def serve_asgi():
    for number in range(len(VIEWS)):
        await AsyncClient(raise_request_exception=False).post(f"/{number}", {"name": "d"})
"""
TASKS = """
import asyncio, celery
from multiprocessing.dummy import Pool
from asgiref.sync import async_to_sync, sync_to_async
from tests.support.effects_app import app, follow
class Base(celery.Task):
    def __call__(self):
        return self.run_locked()
    def run_locked(self):
        return self.run()
    def on_success(self, *arguments):
        helper()
def decorate(inner):
    def timed(*args, **kwargs):
        return inner(*args, **kwargs)
    return timed
def helper(depth=0):
    if depth:
        return helper(depth - 1)
    follow.delay()  # helper
async def notify():
    await sync_to_async(follow.delay)()  # notify
@app.task(name="work", base=Base, autoretry_for=(OSError,))
@decorate
def work():
    follow.delay()  # direct
    helper(20)  # first
    helper(20)  # second
    async_to_sync(notify)()  # async_to_sync
    asyncio.run(notify())  # run
    with Pool(1) as pool: pool.map(helper, [0])  # pool
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("lines")) as bench:
        (bench.folder / "site-packages").mkdir()
        (bench.folder / "site-packages" / "reusable.py").write_text(PACKAGE)
        (bench.folder / "shop.py").write_text(SHOP)
        (bench.folder / "jobs.py").write_text(TASKS)
        yield bench


def read_label(bench, place):
    """Return the comment of a line as an unmasked excerpt shows it, or else its code."""
    if not place:
        return ""
    system = SimpleNamespace(journals=[bench.journal], folder=bench.folder, secrets=())
    with patch("celery_proof.diagnosis.source.mask_source", lambda source, _secrets: source.split("\n")):
        (excerpt,) = read_excerpts(system, [place])
    number = int(place.rpartition(":")[2])
    return excerpt.lines[number - excerpt.first_line].rpartition("#")[2].strip()


def list_labels(bench, effects):
    return [(read_label(bench, effect.where), read_label(bench, effect.own_line)) for effect in effects]


@pytest.mark.parametrize(
    "serve",
    [
        "shop.serve_wsgi()",
        pytest.param("asyncio.run(shop.serve_asgi())", marks=pytest.mark.extended),
        pytest.param("uvloop.run(shop.serve_asgi())", marks=pytest.mark.extended),
    ],
)
def test_every_effect_of_a_view_has_its_line(bench, serve):
    operations = bench.run_web(serve, "import asyncio, uvloop, shop")
    effects = [effect for operation in operations for effect in operation.effects]
    awaits = ["acreate", "asave", "sync_to_async", "to_thread", "gather", "create_task", "threadpool"]
    assert list_labels(bench, effects) == [
        *[("package's publication", ""), ("package's write", "")] * 2,
        ("package's callback", ""),
        ("self.object = form.save()", ""),
        ("helper", "deep"),
        *[(label, "") for label in awaits],
        ("helper", "awaited helper"),
        ("async_to_sync", ""),
        ("helper", "subclass"),
        ("helper", "base's own work"),
        ("helper", "routed"),
    ]
    assert read_label(bench, operations[0].uncommitted.where) == "package's write"


def test_a_tasks_own_line_is_in_neither_its_decorator_nor_its_base_class(bench):
    bench.start_worker("--pool", "solo", app="jobs")
    sent = bench.client.send_task("work", ignore_result=True)
    wait_until(lambda: len(bench.read_effects(sent.id)) == 7, 60)
    effects = bench.read_effects(sent.id)
    assert list_labels(bench, effects) == [
        ("direct", ""),
        ("helper", "first"),
        ("helper", "second"),
        ("notify", "async_to_sync"),
        ("notify", "run"),
        ("helper", "pool"),
        ("helper", ""),
    ]
    assert effects[1].site != effects[2].site


def test_a_librarys_own_thread_has_a_line_but_is_not_the_applications_work(bench):
    (bench.folder / "site-packages" / "meter.py").write_text("def flush(): open('meter', 'w').close()")
    setup = "import sys, threading; sys.path.append('site-packages'); import meter"
    (operation,) = bench.run_web("threading.Thread(target=meter.flush).start()", setup)
    assert operation.effects[0].where == "meter.py:1"
    assert not operation.effects[0].is_by_application


def test_a_file_that_was_edited_after_it_was_loaded_has_no_excerpt(bench):
    edit = "import os, time\nopen(__file__, 'a').write('# new'); os.utime(__file__, (time.time(), time.time()))"
    (operation,) = bench.run_web("open('out', 'w').close()", edit)
    system = SimpleNamespace(journals=[bench.journal], folder=bench.folder, secrets=())
    assert read_excerpts(system, [operation.effects[0].where]) == []


@pytest.mark.parametrize(
    ("module", "function", "actions"),
    [("limits.storage", "incr", []), ("cachelib.file", "set", ["cache"]), ("cachelib.base", "inc", ["add"])],
)
def test_a_rate_limiter_has_no_effects_and_flasks_cache_is_a_cache(bench, module, function, actions):
    path = bench.folder.joinpath("site-packages", *module.split(".")).with_suffix(".py")
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"def {function}(): open('entry', 'a').close()")
    operations = bench.run_web(
        f"{module}.{function}()", f"import sys; sys.path.append('site-packages'); import {module}"
    )
    assert [operation.effects[0].action for operation in operations] == actions


def test_a_wrapper_hides_none_of_the_applications_lines(bench):
    body = """
    with connection.execute_wrapper(forward), connection.execute_wrapper(announce):
        Group.objects.create(name="a")  # caller
    """
    setup = """
    from shop import Group, connection, follow
    def forward(execute, sql, params, many, context):
        return execute(sql, params, many, context)  # forward
    def announce(execute, *arguments):
        follow.delay()  # wrapper
        return execute(*arguments)  # announce
    """
    effects = [effect for operation in bench.run_web(body, setup) for effect in operation.effects]
    stacks = [[read_label(bench, line) for line in effect.stack] for effect in effects]
    assert stacks[0][:3] == ["wrapper", "forward", "caller"]
    assert stacks[1][:3] == ["announce", "forward", "caller"]


def test_a_wrapper_does_not_make_a_librarys_own_write_an_effect(bench):
    path = bench.folder / "site-packages" / "django_ratelimit" / "core.py"
    path.parent.mkdir()
    path.write_text("def count(model): model.objects.create(name='counter')")
    body = """
    with connection.execute_wrapper(lambda execute, *arguments: execute(*arguments)):
        django_ratelimit.core.count(Group)
    """
    setup = "from shop import Group, connection; import django_ratelimit.core"
    assert [effect for operation in bench.run_web(body, setup) for effect in operation.effects] == []
