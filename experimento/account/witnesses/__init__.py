"""Witnesses: sources that confirm the effect of a request. Add one here, and build it in `system/sources.py`."""

from experimento.account.effects import Ask, Together
from experimento.account.witnesses.databases import by_redis, by_sql, redis_at, rows, slices, sql_connection
from experimento.account.witnesses.text import by_command, by_file
from experimento.account.witnesses.url import by_url

__all__ = [
    "Ask",
    "Together",
    "by_command",
    "by_file",
    "by_redis",
    "by_sql",
    "by_url",
    "redis_at",
    "rows",
    "slices",
    "sql_connection",
]
