"""Read all rows of the shop, without generated keys, the present time and the colleague's rows."""

import json
import re
from collections import Counter
from datetime import UTC, datetime

from celery_proof.tests.support.repeats.schema import Base, match_live_rows

COLLEAGUE = "colleague"  # each of its rows has this word, or refers to a row that has it
_GENERATED_KEYS = ("id", "public_id")
_EPOCH_UNITS = {"seen": 1, "expires": 1, "synced_ms": 1000}  # per second, by the name of a column or a JSON key
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d(:\d\d)?)?")


def dump_rows(connection, present: float) -> Counter[str]:
    """Count the rows by their text. A reference to a row becomes its content, and a time its hours from `present`."""
    texts = Counter()
    contents = {}
    for table in Base.metadata.sorted_tables:
        for row in connection.execute(table.select().where(match_live_rows(table))).mappings():
            content = {
                name: _normalise(name, value, present) for name, value in row.items() if name not in _GENERATED_KEYS
            }
            for reference in table.foreign_keys:
                name = reference.parent.name
                if reference.column.name in _GENERATED_KEYS and content[name] is not None:
                    # Only the colleague can have added the parent since its table was read.
                    content[name] = contents.get((reference.column.table, content[name]), COLLEAGUE)
            contents[table, row.get("id")] = _identify(table, content)
            text = f"{table.name} {json.dumps(content, sort_keys=True, default=str)}"
            if COLLEAGUE not in text:
                texts[text] += 1
    return texts


def _identify(table, content):
    """Return a row's unique values, or the whole row if it has none."""
    return [value for name, value in content.items() if table.columns[name].unique] or content


def _normalise(name, value, present):
    if isinstance(value, dict):
        return {key: _normalise(key, item, present) for key, item in value.items()}
    if isinstance(value, list):
        return [_normalise(name, item, present) for item in value]
    if isinstance(value, datetime | str):
        return _TIME.sub(lambda match: _describe_time(datetime.fromisoformat(match[0]), present), str(value))
    if name in _EPOCH_UNITS and value is not None:
        return _describe_time(datetime.fromtimestamp(value / _EPOCH_UNITS[name], UTC), present)
    return value


def _describe_time(moment, present):
    seconds = moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() - present
    return f"<now{round(seconds / 3600):+}h>"
