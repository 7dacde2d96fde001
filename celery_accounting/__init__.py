"""Accounts for every request of a Celery application: each process writes what happens to its tasks into a journal.

Switch it on in the module of the application, which producers and workers import:

    import celery_accounting

    celery_accounting.install()

or without touching it, in the environment of each of them: `CELERY_LOADER=celery_accounting.loader:Loader`. Celery's
`imports` and `include` reach the workers only.

Arguments of tasks are never written. The text of an exception is, and may hold what nobody should read:
`CELERY_ACCOUNTING_EXCEPTIONS=type` leaves it out.

A request has the id that Celery returns to who publishes it, that of its last task, unless `request` or
`CELERY_ACCOUNTING_ID` names another one: an argument of its first task, by its place (`0`) or its name (`order_id`), or
`traceparent`, for the trace that OpenTelemetry follows. Each task of a plain `group` is a request of its own.
"""

from __future__ import annotations

import os
from typing import Literal

from celery_accounting.identity import request, request_id
from celery_accounting.journal import Journal
from celery_accounting.settings import load

__all__ = ["install", "request", "request_id"]


def install(
    *,
    folder: str | os.PathLike[str] | None = None,
    exceptions: Literal["text", "type"] | None = None,
    segments: int | None = None,
    segment_size: int | None = None,
) -> None:
    """Begin to write what happens to tasks; nothing else is started. Called again, it only heeds new arguments.

    `folder` is where the journal is, `celery-accounting` in the working directory if nothing is said: on a local disk,
    and the same for all processes of one user. It holds at most so many `segments` (8) of `segment_size` bytes (32 MiB)
    for each host. `CELERY_ACCOUNTING_DIR`, `…_EXCEPTIONS`, `…_SEGMENTS` and `…_SEGMENT_SIZE` say the same where an
    argument does not.
    """
    from celery_accounting.receivers import RECEIVERS  # noqa: PLC0415 - who reads a journal does without Celery

    if RECEIVERS.listening and not (folder or exceptions or segments or segment_size):
        return
    settings = load(folder, segments, segment_size, exceptions)
    journal = Journal(settings.folder, segments=settings.segments, segment_size=settings.segment_size)
    RECEIVERS.listen(journal, exception_texts=settings.exception_texts, id_from=settings.id_from)
