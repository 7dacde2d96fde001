"""The stored data of earlier releases (tests/fixtures), as a test's own copy."""

import base64
import json
import shutil
import zlib
from pathlib import Path

import redis

FIXTURES = Path(__file__).parents[1] / "fixtures"
RELEASES = ("789c1e5", "a53dd44", "bce1f6a", "853cafe3")
FIRST, SECOND, *_, LAST = RELEASES
DOCUMENTED = RELEASES[2:]  # those with `documented.json` and `samples/`


def copy(release, folder):
    """Copy a release's files into a folder, and return the copy."""
    return Path(shutil.copytree(FIXTURES / release, folder / release))


def document(release, name):
    return json.loads((FIXTURES / release / name).read_text(encoding="utf-8"))


def fill_broker(release, url):
    """Write a release's keys into a broker, without expiry."""
    with redis.Redis.from_url(url) as client:
        writers = {
            "string": client.set,
            "binary": lambda key, value: client.set(key, zlib.decompress(base64.b64decode(value))),
            "hash": lambda key, value: client.hset(key, mapping=value),
            "zset": client.zadd,
            "list": lambda key, value: client.rpush(key, *value),
            "set": lambda key, value: client.sadd(key, *value),
        }
        for key, stored in document(release, "broker.json").items():
            writers[stored["type"]](key, stored["value"])
