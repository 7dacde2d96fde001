"""The log manager role: appends every event to `logs.txt` and every answer to `call_center_status.txt`.

A SQLite ledger records the lines already written, so that redelivered messages add no duplicates.
"""

from log_manager.app import celery

__all__ = ["celery"]  # for `celery -A log_manager.celery worker -Q logs`, run from the project root
