"""What a worker says of the messages that it works on."""

from dataclasses import dataclass

from celery.worker import state

from comun import store
from comun.messaging.celery_app import renew_visibility
from comun.messaging.queues import RedisQueues


@dataclass(eq=False)
class Message:
    delivery_tag: str


@dataclass(eq=False)
class Request:
    message: Message


def test_what_is_in_work_is_not_put_back_as_a_dead_workers(broker_url: str) -> None:
    client = store.connect(broker_url)
    client.zadd(store.UNACKED_INDEX, {"in work": 1, "a dead worker's": 1})
    requests = [Request(Message(tag)) for tag in ("in work", "acknowledged")]
    state.reserved_requests.update(requests)
    try:
        renew_visibility(RedisQueues(client))
    finally:
        state.reserved_requests.difference_update(requests)
    taken = dict(client.zrange(store.UNACKED_INDEX, 0, -1, withscores=True))
    assert taken.pop("a dead worker's") == 1
    assert taken.pop("in work") > 1_700_000_000
    assert taken == {}
