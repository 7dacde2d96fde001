"""Requeue the messages that workers of the first release left unacknowledged, which are in kombu's default keys."""

import json
from typing import cast

import redis

from comun.messaging.envelope import TASKS
from comun.store import entries

_FIRST_RELEASE_KEYS = ("suite:receptor-setting", "suite:latest-ended")  # no later release writes these
_UNACKED = "unacked"
_UNACKED_INDEX = "unacked_index"

# Keys: kombu's hash and index, and the queue. Arguments: the tag and the message. If two workers race, only one
# requeues the message.
_REQUEUE = """
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 1 then
  redis.call('RPUSH', KEYS[3], ARGV[2])
  redis.call('HDEL', KEYS[1], ARGV[1])
  redis.call('ZREM', KEYS[2], ARGV[1])
end
"""


def requeue(client: redis.Redis) -> None:
    """Move the suite's own messages back to their queues; another Celery application's stay. Safe to repeat.

    The keys are read only where that release has run: an ACL for the suite need not allow them. Raises redis errors.
    """
    if not client.exists(*_FIRST_RELEASE_KEYS):
        return
    for tag, value in cast("dict[bytes, bytes]", client.hgetall(_UNACKED)).items():
        try:
            message, _exchange, queue = json.loads(value)
            is_ours = message["headers"]["task"] in TASKS[queue]
        except entries.DECODE_ERRORS:
            continue
        if is_ours:
            client.eval(_REQUEUE, 3, _UNACKED, _UNACKED_INDEX, queue, tag, json.dumps(message))
