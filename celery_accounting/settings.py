"""Where the journal is and what it may hold: what `install` was told, else the environment, else a default."""

from __future__ import annotations

import logging
import os
from dataclasses import dataclass
from pathlib import Path

SEGMENTS = 8  # files a host
SEGMENT_SIZE = 32 * 1024 * 1024  # bytes

_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Settings:
    """How one process writes the journal."""

    folder: Path
    segments: int
    segment_size: int
    exception_texts: bool
    id_from: str = ""


def load(
    folder: str | os.PathLike[str] | None, segments: int | None, segment_size: int | None, exceptions: str | None
) -> Settings:
    """Settle what holds. A variable that says nothing sensible is told of, and stops no application."""
    exceptions = exceptions or os.environ.get("CELERY_ACCOUNTING_EXCEPTIONS") or "text"
    return Settings(
        # Absolute: a daemon leaves the directory in which it was started.
        folder=Path(folder or os.environ.get("CELERY_ACCOUNTING_DIR") or "celery-accounting").absolute(),
        segments=segments or _number("CELERY_ACCOUNTING_SEGMENTS", SEGMENTS),
        segment_size=segment_size or _number("CELERY_ACCOUNTING_SEGMENT_SIZE", SEGMENT_SIZE),
        exception_texts=exceptions == "text",  # whatever else is said: no secret is written for a typing error
        id_from=os.environ.get("CELERY_ACCOUNTING_ID", ""),
    )


def _number(variable: str, default: int) -> int:
    text = os.environ.get(variable, "")
    if text.isdecimal() and int(text) > 1:
        return int(text)
    if text:
        _log.warning("%s has to be a number above 1, and is %r: %d holds", variable, text, default)
    return default
