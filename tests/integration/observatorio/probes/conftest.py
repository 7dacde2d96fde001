"""Fixtures for queue targets: an application on each kind of broker, and the targets that watch it."""

import pytest

from comun import store
from tests.support.rabbitmq import virtual_host
from tests.support.servers import redis_server
from tests.support.watched_queue import Application, Watch


@pytest.fixture(scope="module")
def rabbit_url():
    with virtual_host() as url:
        yield url


@pytest.fixture
def redis_url(tmp_path):
    with redis_server(tmp_path) as port:
        yield f"redis://127.0.0.1:{port}/2"


@pytest.fixture(params=["redis", "rabbitmq"])
def url(request):
    return request.getfixturevalue("redis_url") if request.param == "redis" else request.getfixturevalue("rabbit_url")


@pytest.fixture
def make_app(tmp_path):
    applications = []
    yield lambda url: applications.append(Application(url, tmp_path)) or applications[-1]
    for application in applications:
        application.close()


@pytest.fixture
def app(url, make_app):
    return make_app(url)


@pytest.fixture
def redis_app(redis_url, make_app):
    return make_app(redis_url)


@pytest.fixture
def watch(broker_url):
    watches = []
    yield lambda app, **keys: watches.append(Watch(app, store.connect(broker_url), **keys)) or watches[-1]
    for made in watches:
        made.probe.close()
