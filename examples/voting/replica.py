"""One replica of the call center: `python replica.py NUMBER`. It votes on every check that the voter publishes."""

import json
import os
import random
import sys

import redis

AVAILABILITY = 0.9


def is_available(number: str, check_id: str) -> bool:
    """Simulate the call center. Replicas fail independently, and a repeated check gets the same answer."""
    return random.Random(f"{number} {check_id}").random() < AVAILABILITY


def serve(number: str) -> None:
    store = redis.Redis.from_url(os.environ.get("STORE_URL") or os.environ["BROKER_URL"], socket_timeout=None)
    questions = store.pubsub(ignore_subscribe_messages=True)
    questions.subscribe("voting:questions")
    print(f"Replica {number} is listening")
    for message in questions.listen():
        check_id, ballot_box = json.loads(message["data"])
        ballot = json.dumps([number, is_available(number, check_id)])
        store.pipeline().rpush(ballot_box, ballot).expire(ballot_box, 10).execute()  # nobody reads a late ballot


if __name__ == "__main__":
    serve(sys.argv[1])
