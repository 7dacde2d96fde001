"""The receptor's function: ask all the replicas at once, and answer as soon as a majority agrees."""

import json
import os
import time
import uuid

import redis

REPLICAS = ("1", "2", "3")  # as in services.toml
MAJORITY = len(REPLICAS) // 2 + 1
TIMEOUT = 0.2  # seconds to wait for the next ballot
SUSPICION = 3.0  # seconds during which no vote waits again for a replica that was silent

store = redis.Redis.from_url(os.environ.get("STORE_URL") or os.environ["BROKER_URL"])
suspected_until = dict.fromkeys(REPLICAS, 0.0)


def vote(check_id: str) -> bool:
    """Return whether a majority says that the call center is available. A silent replica counts as "no"."""
    ballot_box = f"voting:ballots:{uuid.uuid4()}"  # a list for this call alone, so threads can vote at the same time
    store.publish("voting:questions", json.dumps([check_id, ballot_box]))
    ballots: list[bool] = []
    missing = set(REPLICAS)
    while should_wait(ballots, missing):
        reply = store.blpop([ballot_box], TIMEOUT)
        if reply is None:
            for number in missing:
                suspected_until[number] = time.monotonic() + SUSPICION
            break
        number, ballot = json.loads(reply[1])
        ballots.append(ballot)
        missing.discard(number)
        suspected_until[number] = 0.0
    return ballots.count(True) >= MAJORITY


def should_wait(ballots: list[bool], missing: set[str]) -> bool:
    if len(ballots) < MAJORITY:
        return True
    if ballots.count(True) >= MAJORITY or ballots.count(False) >= MAJORITY:
        return False
    # They disagree. Waiting for a dead replica at each disagreement would hold up the receptor's queue.
    return any(suspected_until[number] < time.monotonic() for number in missing)
