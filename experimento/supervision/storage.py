"""Measure the size of VAR_DIR, and advise the user when it is large."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from comun.i18n.figures import decimal
from comun.i18n.language import N_, _
from experimento.output.terminal import shorten_path

LARGE = 30_000_000  # warning threshold in bytes; about 17,000 checks
ADVICE = N_(
    "Suele ser casi todo el registro del broker, que se compacta solo a partir de 64 MB; lo que queda entonces lo "
    "acotan MONITOR_RESULTS_KEPT y MONITOR_MAX_IN_FLIGHT. El libro de registro está en LOGS_DIR y lo acota "
    "LEDGER_KEPT. Si borra {directory} con la suite detenida, pierde lo que guarda su broker: el historial de "
    "incidentes, las cifras de disponibilidad y las consultas y alertas pendientes."
)


def measure_directory(directory: Path) -> int:
    """Return the total size in bytes of the files below a directory, skipping those that cannot be accessed."""
    return sum(_list_sizes(directory))


def describe_size(directory: Path, size: int) -> str:
    """Return a message with the directory's size, followed by advice if it is large."""
    path = shorten_path(directory)
    message = _("{directory} ocupa {size}.", directory=path, size=format_megabytes(size))
    return message if size < LARGE else f"{message} {_(ADVICE, directory=path)}"


def format_megabytes(size: int) -> str:
    return f"{decimal(size / 1e6, 1)} MB"


def _list_sizes(directory: Path) -> Iterator[int]:
    for folder, __, names in os.walk(directory):
        for name in names:
            with suppress(OSError):
                yield Path(folder, name).lstat().st_size
