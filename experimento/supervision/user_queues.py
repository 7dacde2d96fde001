"""Find the user's queues that no worker consumes, for `up` and `status`."""

import time
from collections.abc import Callable, Collection
from contextlib import suppress

import redis

from comun import store
from comun.consumers import list_consumers
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.store import entries, heartbeat
from comun.store.retry import Loop
from comun.text import clean
from experimento.supervision.running import Running

POLL_PERIOD = 2.0  # seconds
_MAX_NOTED = 100  # queues; a program may make up a name for each customer


class QueueNotices:
    """Announces each such queue on the console of `up`, once for as long as its problem lasts."""

    def __init__(self, suite: Running) -> None:
        self._suite = suite
        self._client = store.connect(suite.store)
        self._say: Callable[[str], object] = bool
        self._suspected: set[str] = set()
        self._announced: set[str] = set()
        self._loop = Loop("user-queues", self._poll, lambda: POLL_PERIOD)

    def start(self, say: Callable[[str], object]) -> None:
        self._say = say
        self._loop.start()

    def stop(self) -> None:
        self._loop.stop()

    def _poll(self) -> None:
        """A queue must be seen twice, because its consumer may be starting."""
        problems = find_unconsumed_queues(self._suite, self._client, known=self._announced)
        self._announced &= problems.keys()
        for queue in sorted((problems.keys() & self._suspected) - self._announced):
            self._say(problems[queue])
            self._announced.add(queue)
        self._suspected = set(problems)


def find_unconsumed_queues(suite: Running, client: redis.Redis, known: Collection[str] = ()) -> dict[str, str]:
    """Return a message with its cure for each queue whose messages wait without a consumer.

    The workers are not asked again about the `known` queues. While a role or the broker is missing, nothing is known.
    """
    with suppress(SuiteError):
        now = time.time()
        beats = heartbeat.read_live_beats(client, now)
        if not all(consumers.workers for consumers in list_consumers(beats, now, ())):
            return {}
        last_tasks: dict[str, str] = entries.fetch_reply(client, "HGETALL", store.USER_QUEUES) or {}
        taken = {*suite.service_queues, *(queue for beat in beats for queue in beat["user_queues"])}
        waiting = _count_unconsumed(suite, client, last_tasks.keys() - taken, known)
        return {queue: _describe_unconsumed(queue, length, last_tasks[queue]) for queue, length in waiting.items()}
    return {}


def _count_unconsumed(suite: Running, client: redis.Redis, queues: set[str], known: Collection[str]) -> dict[str, int]:
    """Return the messages that wait in those of `queues` that no worker consumes. Raises SuiteError."""
    if not queues:
        return {}
    # kombu is slow to import, and a suite without queues of the user's never needs it here.
    from comun.brokers import connection, control  # noqa: PLC0415
    from comun.brokers.address import BrokerAddress  # noqa: PLC0415
    from comun.brokers.queues import measure_queue, read_queue_state  # noqa: PLC0415

    address = BrokerAddress(suite.broker_url).without_restoring()
    with connection.connect(address, timeout=POLL_PERIOD) as broker:
        if address.is_rabbitmq:
            states = {queue: read_queue_state(broker, queue) for queue in queues}
            lengths = {queue: state.messages or 0 for queue, state in states.items() if not state.consumers}
        else:
            redis_client = connection.make_redis_client(broker)
            channel = connection.get_redis_channel(broker)
            lengths = {queue: measure_queue(redis_client, channel, queue) for queue in queues}
        waiting = {queue: length for queue, length in lengths.items() if length}
        if len(queues) > _MAX_NOTED and (drained := queues - waiting.keys()):
            client.hdel(store.USER_QUEUES, *drained)
        if address.is_redis and waiting.keys() - set(known):  # a plain Celery worker has no heartbeat of ours
            with control.open_remote_control(broker) as remote_control, suppress(*control.MALFORMED):
                for active_queues in remote_control.ask_all("active_queues").values():
                    for queue in active_queues:
                        waiting.pop(queue["name"], None)
    return waiting


def _describe_unconsumed(queue: str, messages: int, task: str) -> str:
    problem = ngettext(
        "En la cola «{queue}» espera {n} mensaje, y ningún trabajador dice consumirla.",
        "En la cola «{queue}» esperan {n} mensajes, y ningún trabajador dice consumirla.",
        messages,
        queue=clean(queue),
        n=count(messages),
    )
    cure = _(
        'Declárela en la tarea «{task}», con @celery.task(queue="{queue}"), y reinicie su rol. '
        "Si arranca el trabajador a mano, añádala a su -Q, tras una coma.",
        task=clean(task),
        queue=clean(queue),
    )
    return f"{problem} {cure}"
