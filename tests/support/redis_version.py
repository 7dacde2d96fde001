"""redis-py parses its own package metadata for every new connection, and the tests open many thousands."""

from functools import cache

import redis.utils


def cache_redis_version():
    """Make redis-py read its version only once in this process and its forks."""
    redis.utils.get_lib_version = cache(redis.utils.get_lib_version)
    redis.utils.get_lib_version()
