"""Dead letters: messages no worker can handle, kept with the reason until someone looks (promise P5)."""

import base64
import json
import time
from typing import Any, cast

import redis

from comun import store
from comun.messaging.envelope import ENTRY_KEPT
from comun.messaging.interface import Queues
from comun.store import entries

KEPT = 10_000  # letters; older ones fall off
LONGEST = 255  # characters of the other fields
_RAW = "application/octet-stream"  # the content type of an entry that is no message: its body is the whole entry


class DeadLetters:
    """A bounded list in the store, newest first."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client

    def bury(self, *, reason: str, queue: str, task: str, message_id: str, entry: bytes, length: int = 0) -> None:
        """Keep an entry of a queue, byte for byte, at least once: a lost confirmation makes it two letters.

        Replaying both does no harm (promise P3). Raises StoreUnavailable.
        `length` is that of the whole entry, of which `entry` may be the beginning.
        """
        letter = {
            "at": time.time(),
            "reason": reason[:500],
            "queue": queue[:LONGEST],
            "task": task[:LONGEST],
            "id": message_id[:LONGEST],
            "entry": base64.b64encode(entry[:ENTRY_KEPT]).decode(),
            "bytes": max(length, len(entry)),
        }
        with store.translated():
            pipe = self._client.pipeline(transaction=False)
            pipe.lpush(store.DEAD_LETTERS, json.dumps(letter))
            pipe.ltrim(store.DEAD_LETTERS, 0, KEPT - 1)
            pipe.execute()

    def count(self) -> int:
        with store.translated():
            return int(self._client.llen(store.DEAD_LETTERS))

    def peek(self, limit: int = KEPT) -> list[dict[str, Any]]:
        """Return up to `limit` letters, newest first, leaving them where they are."""
        found = entries.answer(self._client, "LRANGE", store.DEAD_LETTERS, 0, limit - 1)
        return entries.decoded(store.DEAD_LETTERS, found or (), _letter)

    def drop_unreadable(self) -> int:
        """Remove what is no letter, and return how much it was. Raises StoreUnavailable."""
        dropped = 0
        for raw in entries.undecoded(self._client, "LRANGE", store.DEAD_LETTERS, 0, -1):
            if entries.first(store.DEAD_LETTERS, raw, lambda raw: _letter(raw.decode())) is None:
                with store.translated():
                    dropped += self._client.lrem(store.DEAD_LETTERS, 1, raw)
        return dropped

    def remove(self, letter: dict[str, Any]) -> None:
        """Remove one letter that `peek` returned; it may be gone already."""
        with store.translated():
            # From the oldest on; written again, a letter is the very text that is in the list.
            self._client.lrem(store.DEAD_LETTERS, -1, json.dumps(letter))

    def put_back(self, letter: dict[str, Any], queues: Queues) -> None:
        """Put one letter that `peek` returned back into its queue. Raises StoreUnavailable.

        In between it is in both: sent twice, it does no harm (promise P3).
        """
        queues.put([(letter["queue"], entry_of(letter))])
        self.remove(letter)


def is_cut(letter: dict[str, Any]) -> bool:
    """Tell whether only the beginning of a letter's message was kept."""
    return bool(len(base64.b64decode(letter["entry" if "entry" in letter else "body"])) < letter["bytes"])


def entry_of(letter: dict[str, Any]) -> bytes:
    """Return a letter's queue entry. The first release kept the body only: its envelope is rebuilt as it did."""
    if "entry" in letter:
        return base64.b64decode(letter["entry"])
    if letter["content_type"] == _RAW and not letter["task"]:
        return base64.b64decode(letter["body"])
    headers = {"lang": "py", "task": letter["task"], "id": letter["id"], "root_id": letter["id"], "retries": 0}
    message = {
        "body": letter["body"],
        "content-type": letter["content_type"],
        "content-encoding": "utf-8" if letter["content_type"] == "application/json" else "binary",
        "headers": headers if letter["task"] else {},
        "properties": {
            "body_encoding": "base64",
            "correlation_id": letter["id"],
            "delivery_info": {"exchange": "", "routing_key": letter["queue"]},
            "delivery_mode": 2,
            "delivery_tag": letter["id"] or "dead-letter",
            "priority": 0,
        },
    }
    return json.dumps(message).encode()


def exported(letter: dict[str, Any]) -> dict[str, Any]:
    """Return a letter with `entry`, `body` (both base64) and `content_type`, whichever of them it was stored with."""
    if "entry" not in letter:
        return {**letter, "entry": base64.b64encode(entry_of(letter)).decode()}
    try:
        message = json.loads(entry_of(letter))
        body, content_type = entries.text(message["body"]), entries.text(message["content-type"])
        is_encoded = message["properties"].get("body_encoding") == "base64"
        raw = base64.b64decode(body, validate=True) if is_encoded else body.encode()
    except entries.BAD:
        return {**letter, "content_type": _RAW, "body": letter["entry"]}
    return {**letter, "content_type": content_type, "body": base64.b64encode(raw).decode()}


def _letter(text: str) -> dict[str, Any]:
    """Decode a letter as any release's `bury` wrote it, so that it is found again to be removed."""
    letter = cast("dict[str, Any]", json.loads(text))
    entries.moment(letter["at"])
    content = ("entry",) if "entry" in letter else ("body", "content_type")
    words = [letter[word] for word in ("reason", "queue", "task", "id", *content)]
    base64.b64decode(letter[content[0]], validate=True)
    typed = all(isinstance(word, str) for word in words) and type(letter["bytes"]) is int
    if not typed or json.dumps(letter) != text:
        raise ValueError("not a dead letter")
    return letter
