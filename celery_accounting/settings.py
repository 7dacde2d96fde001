"""Journal settings, from the arguments of `install`, then the environment, then the defaults."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from celery_accounting.masking import list_secrets

SEGMENTS = 8  # files per host
SEGMENT_SIZE = 32 * 1024 * 1024  # bytes
PAUSES_VARIABLE = "CELERY_ACCOUNTING_PAUSES"
EFFECTS_VARIABLE = "CELERY_ACCOUNTING_EFFECTS"


@dataclass(frozen=True)
class Settings:
    """One process's journal settings."""

    folder: Path
    segments: int
    segment_size: int
    exception_texts: bool
    id_from: str = ""


def load(
    folder: str | os.PathLike[str] | None, segments: int | None, segment_size: int | None, exceptions: str | None
) -> Settings:
    """Resolve the settings. An invalid number logs a warning and uses the default, so the application still starts."""
    exceptions = exceptions or os.environ.get("CELERY_ACCOUNTING_EXCEPTIONS") or "text"
    return Settings(
        # Absolute, because a daemon changes its working directory.
        folder=Path(folder or read_folder()).absolute(),
        segments=segments or _read_number("CELERY_ACCOUNTING_SEGMENTS", SEGMENTS),
        segment_size=segment_size or _read_number("CELERY_ACCOUNTING_SEGMENT_SIZE", SEGMENT_SIZE),
        exception_texts=exceptions == "text",  # any other value omits messages, so a typo cannot leak secrets
        id_from=os.environ.get("CELERY_ACCOUNTING_ID", ""),
    )


def allows_pauses() -> bool:
    """Return whether `diagnose --prove` may pause this process's tasks."""
    return os.environ.get(PAUSES_VARIABLE) == "1"


def records_effects() -> bool:
    """Return whether this process records what the application does outside it."""
    return allows_pauses() and os.environ.get(EFFECTS_VARIABLE) != "0"


def read_folder() -> str:
    """Return the journal's folder, unless `install` names another. It may be relative."""
    return os.environ.get("CELERY_ACCOUNTING_DIR") or "celery-accounting"


def read_loader() -> str:
    """Return the loader that the environment selects; empty if it selects none."""
    return os.environ.get("CELERY_LOADER", "")


def read_environment() -> dict[str, str]:
    return dict(os.environ)


def list_own_secrets() -> list[str]:
    """Return the credentials in this process's environment."""
    return list_secrets(os.environ)


def _read_number(variable: str, default: int) -> int:
    text = os.environ.get(variable, "")
    if text.isdecimal() and int(text) > 1:
        return int(text)
    if text:
        import logging  # noqa: PLC0415 - it creates locks, and this module may be loaded before gevent patches them

        logging.getLogger(__name__).warning(
            "%s has to be a number above 1, and is %r: %d holds", variable, text, default
        )
    return default
