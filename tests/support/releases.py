"""The stored data of earlier releases (tests/fixtures), as a test's own copy."""

import base64
import json
import re
import shutil
import zlib
from functools import cache
from pathlib import Path

import redis

FIXTURES = Path(__file__).parents[1] / "fixtures"
RELEASES = (
    "789c1e5",
    "a53dd44",
    "bce1f6a",
    "853cafe3",
    "253683bc",
    "6bb242ff",
    "b4398b67",
    "0b31c024",
    "43d9af87",
    "ed04564d",
    "dda5d793",
    "4e5f7b6b",
    "c8426f13",
)
FIRST, SECOND, *_, LAST = RELEASES
WITH_WORKER_SETTINGS = RELEASES[2:]  # those whose journals have them
WITH_EVIDENCE = RELEASES[6:]  # those with `replay/`
WITH_ALERTS = RELEASES[7:]  # those with `alerts/`
WITH_RESPONSES = RELEASES[8:]  # those with a run of partly read responses, and one of counted responses
WITH_EDITS = RELEASES[9:]  # those with a run before and after an edit, and `callcenter-pause/`
WITH_OWN_FAULTS = RELEASES[11:]  # those with runs of a system's own faults, and one of timed work
WITH_INTAKE_FILES = RELEASES[12:]  # those with `intake/`
WITH_DIGESTS = RELEASES[12:]  # those with `digests/`
WITH_SIGNS = RELEASES[12:]  # those with runs of a fault's sign, of own faults in tables, and of reused connections


def copy(release, folder):
    """Copy a release's files into a folder, and return the copy."""
    return Path(shutil.copytree(FIXTURES / release, folder / release))


def drop_identical(paths):
    """Of the files that have the very same content, return only the last."""
    return list({path.read_bytes(): path for path in paths}.values())


def document(release, name):
    return json.loads((FIXTURES / release / name).read_text(encoding="utf-8"))


def fill_broker(release, url, dump="broker.json"):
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
        for key, stored in document(release, dump).items():
            writers[stored["type"]](key, stored["value"])


@cache
def read_documented():
    return document(LAST, "documented.json")


def assert_shows(output, language, command):
    """Check that the output has each line that the README showed after a command, whatever its figures and paths."""
    for line in read_documented()["output"][language][command]:
        parts = re.split(r"\S*runs/\S+|\d(?:[\d.,\s]*\d)?", line)
        assert re.search("^" + r"(?:[\d.,\s]+|\S+)".join(map(re.escape, parts)) + "$", output, re.MULTILINE), line
