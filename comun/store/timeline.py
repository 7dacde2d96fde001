"""Add events to the panel's timeline from any process. `observatorio/watch/targets/events.py` has their fields."""

import json

import redis

from comun import store

MAX_EVENTS = 1_000  # older ones are dropped


def record_fault(client: redis.Redis, at: float, **details: str | float) -> None:
    """Record a fault that began at `at` (epoch seconds). Raises StoreUnavailable."""
    with store.translate_errors():
        pipe = client.pipeline()
        pipe.lpush(store.EVENTS, json.dumps({"at": at, "kind": "fault", "text": "", **details}))
        pipe.ltrim(store.EVENTS, 0, MAX_EVENTS - 1)
        pipe.execute()
