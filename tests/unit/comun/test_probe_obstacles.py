"""Reading a worker's answers: its settings, its rate limits, and pickles that must not run."""

import os
import pickle
import random
from collections import Counter, OrderedDict, defaultdict
from datetime import UTC, datetime

import pytest
from kombu.exceptions import DecodeError

from comun.brokers.control import load_plain_pickle
from comun.brokers.obstacles import find_obstacle, find_slowest_limit
from comun.causes import Obstacle

PLAIN = [
    "celery.accumulate [on_success=<bound method Task.on_success of <@task>> Request=celery.worker.request:Request]"
]


@pytest.mark.parametrize(
    ("settings", "obstacle"),
    [
        ({}, None),
        ({"CELERY_QUEUES": {"emails": {}}}, Obstacle.UNDECLARED_QUEUE),  # the names before Celery 4
        ({"CELERY_QUEUES": {"emails": {}}, "CELERY_DEFAULT_QUEUE": "emails"}, None),
        ({"task_queues": "{<unbound Queue celery -> <unbound Exchange ''(direct)> -> >}"}, None),
        ({"CELERY_ROUTES": "shop.routes.route"}, Obstacle.ROUTER),
        ({"task_routes": [[["re.compile('.*')", "other"]]]}, Obstacle.UNDECLARED_QUEUE),
        ({"task_routes": {"shop.*": "other", "*": {"priority": 3}}}, None),
        ({"task_routes": {"*": {"queue": "emails"}}}, None),  # it consumes that queue already
    ],
)
def test_settings_are_understood_in_each_spelling(settings, obstacle):
    assert find_obstacle(settings, PLAIN, ["emails"], is_prefork=False) == obstacle


def test_a_request_class_of_the_application_is_a_hook():
    assert find_obstacle({}, ["celery.accumulate [Request=shop:Request]"], [], is_prefork=True) == Obstacle.HOOKS


def test_the_slowest_rate_limit_counts_and_only_a_single_one_is_named():
    tasks = ["a", "b [rate_limit=10]", "c [rate_limit=0.5/m]", "d [rate_limit=0]", "e [rate_limit=100/h]"]
    assert find_slowest_limit(tasks) == ("rate_limit", 120)
    assert (find_slowest_limit(tasks[2:4]), find_slowest_limit(tasks[:1])) == (("c rate_limit 0.5/m", 120), ("", 0))


@pytest.mark.parametrize("protocol", [2, 4, 5])
def test_a_pickle_gives_its_plain_data_and_runs_nothing(tmp_path, protocol):
    class Command:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "ran"),)

    mappings = [Counter(a=2), OrderedDict(a=2), defaultdict(int, a=2)]
    data = {"mappings": mappings, "others": [Command(), datetime.now(UTC)], "pid": 7}
    loaded = load_plain_pickle(pickle.dumps(data, protocol))
    assert (loaded["mappings"], loaded["pid"], list(tmp_path.iterdir())) == ([{"a": 2}] * 3, 7, [])


def test_a_damaged_pickle_is_refused_or_read():
    rng, refused = random.Random(57), 0
    for _case in range(2_000):
        data = bytearray(pickle.dumps({"total": Counter(a=2), "names": ["x", "y"], "pid": 70_000}, rng.choice([2, 4])))
        data[rng.randrange(len(data))] = rng.randrange(256)
        try:
            load_plain_pickle(bytes(data))
        except DecodeError:
            refused += 1
    assert refused > 500
    with pytest.raises(DecodeError):
        load_plain_pickle(b"\x80\x02Nr\xff\xff\xff\x7f.")  # asks for a memo of 2**31 entries
