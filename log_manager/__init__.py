"""The log manager role: appends every event to `logs.txt` and every answer to `call_center_status.txt`.

A SQLite ledger records the lines already written, so that redelivered messages add no duplicates.
"""

from typing import Any


def __getattr__(name: str) -> Any:
    """Start the launcher only for `celery -A log_manager.celery worker`, not whenever a module is imported."""
    if name != "celery":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from log_manager.app import celery  # noqa: PLC0415

    return celery
