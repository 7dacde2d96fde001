"""Read which source files the agents saw behind the application's effects."""

import json
import logging
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from celery_accounting.effects.loaded_files import SUFFIX, LoadedLine
from comun import files
from comun.i18n.language import _
from comun.inputs.text_reader import TooLarge
from experimento.journal.containers import find_record_files

log = logging.getLogger(__name__)


def read_loaded_lines(folders: Iterable[Path]) -> dict[str, list[LoadedLine]]:
    """Return what the agents recorded about each place, oldest first."""
    contents = []
    for path in find_record_files(folders, SUFFIX):
        try:
            contents.append((path.stat().st_mtime, files.read_bytes(path)))
        except TooLarge as exc:  # a finished proof must not be lost for want of its quotations
            log.warning("%s", _("Aviso: se omite {why}", why=exc))
        except OSError:
            continue
    records_by_place = defaultdict(list)
    for _time, content in sorted(contents):
        for line in content.splitlines():
            with suppress(ValueError, TypeError, RecursionError):
                record = LoadedLine(*map(str, json.loads(line)))
                records_by_place[record.place].append(record)
    return records_by_place


def list_loaded_files(folders: Iterable[Path]) -> set[str]:
    """Return the paths of the source files that the agents have recorded."""
    return {record.path for records in read_loaded_lines(folders).values() for record in records}
