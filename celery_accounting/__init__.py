"""Account for every request of a Celery application: each process appends its task events to a journal.

Enable it in the application module that both producers and workers import:

    import celery_accounting

    celery_accounting.install()

To enable it without changing code, set `CELERY_LOADER=celery_accounting.loader:Loader` for every producer and worker.
Celery's `imports` and `include` settings are not enough, because only workers read them.

Task arguments are not recorded, except the one that `CELERY_ACCOUNTING_ID` names. Nor are the values in an
exception's message. Set `CELERY_ACCOUNTING_EXCEPTIONS=type` to record only the exception's type.

By default a request's id is the one that Celery returns to the producer: the id of the last task. Override it with
`request`, or set `CELERY_ACCOUNTING_ID` to an argument of the first task, by position (`0`) or name (`order_id`), or to
`traceparent` for the OpenTelemetry trace id. Each task of a plain `group` is a separate request.
"""

from __future__ import annotations

import os
from typing import Literal

from celery_accounting.identity import request, request_id

__all__ = ["install", "request", "request_id"]
__version__ = "1.9.7"  # as in pyproject.toml


def install(
    *,
    folder: str | os.PathLike[str] | None = None,
    exceptions: Literal["text", "type"] | None = None,
    segments: int | None = None,
    segment_size: int | None = None,
) -> None:
    """Start recording task events. Outside a test environment, it starts no thread or process.

    `folder` holds the journal (default: `celery-accounting` in the working directory). It must be on a local disk, and
    the same for all processes of one user. Each host keeps at most `segments` files (8) of `segment_size` bytes (32
    MiB). An omitted argument is read from `CELERY_ACCOUNTING_DIR`, `…_EXCEPTIONS`, `…_SEGMENTS` or `…_SEGMENT_SIZE`.

    A repeated call does nothing unless it has arguments.
    """
    from celery_accounting.journal import Journal  # noqa: PLC0415 - it imports `socket`, which gevent patches later
    from celery_accounting.launch import keep_environment  # noqa: PLC0415 - as below
    from celery_accounting.publications import watch_publications  # noqa: PLC0415 - as below
    from celery_accounting.receivers import RECEIVERS  # noqa: PLC0415 - journal readers do not need Celery
    from celery_accounting.settings import allows_pauses, load, records_effects  # noqa: PLC0415 - slow to import

    if RECEIVERS.listening and not (folder or exceptions or segments or segment_size):
        return
    settings = load(folder, segments, segment_size, exceptions)
    journal = Journal(settings.folder, segments=settings.segments, segment_size=settings.segment_size)
    is_first = not RECEIVERS.listening
    RECEIVERS.listen(journal, exception_texts=settings.exception_texts, id_from=settings.id_from)
    if is_first:
        watch_publications(RECEIVERS)
        keep_environment()
    if allows_pauses():
        from celery_accounting.pause import PAUSES  # noqa: PLC0415 - only in a test environment
        from celery_accounting.ticks import TICKS  # noqa: PLC0415

        PAUSES.listen(journal)
        TICKS.listen(journal)
    if records_effects():
        from celery_accounting.effects.hooks import install_hooks  # noqa: PLC0415 - as above

        install_hooks(journal)
