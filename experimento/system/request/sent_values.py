"""List the values that the requests of an experiment file carry, to recognise them when a service quotes them."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from comun.secrets import is_secret
from experimento.output.command_masking import split_command_words
from experimento.output.request_masking import RequestMasker
from experimento.runs.file_entries import REQUEST_PARTS
from experimento.system.file.http_tables import PLACEHOLDER
from experimento.system.file.schema import Experiment
from experimento.system.request.request_fields import is_standard_header, read_small_text


def list_sent_values(tables: Experiment, folder: Path) -> list[str]:
    """Return the values of the request, its login, witnesses, monitor and confirmations, and of the files they send."""
    masker = RequestMasker()
    for table in (tables.put, *tables.setup, *tables.witness, *tables.fault, tables.monitor):
        for name, value in _iter_parts(table) if table else ():
            masker.mask_part(name, value)
    for path in list_sent_files(tables, folder):
        masker.mask_part("body", read_small_text(path))
    _shown, in_command = split_command_words(tables.put.command, folder)
    return [PLACEHOLDER.sub("", value) for value in (*masker.hidden, *in_command)]


def _iter_parts(table: BaseModel) -> Iterator[tuple[str, Any]]:
    for name, value in table.model_dump(include=set(REQUEST_PARTS), exclude_defaults=True).items():
        if name == "headers":  # "expected application/json" must stay readable
            yield name, [text for header, text in value.items() if is_secret(header) or not is_standard_header(header)]
        else:
            yield name, value


def list_sent_files(tables: Experiment, folder: Path) -> list[Path]:
    """Return the files that the request and its login send. `folder` is that of the experiment file."""
    names = []
    for request in (tables.put, *tables.setup):
        names.append(request.body_file)
        names += [upload.path for uploads in request.files.values() for upload in uploads]
        names += [part.path for part in request.parts]
    return [(folder / name).resolve() for name in names if name]
