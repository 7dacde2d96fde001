"""Store diagnoses in the runs folder, and choose the earlier one to compare with."""

import json
from collections.abc import Iterator
from pathlib import Path

from pydantic import TypeAdapter

from comun import files
from comun.errors import ConfigurationError
from comun.formats import check_version
from comun.i18n.language import _
from comun.inputs.text_reader import UnreadableText, read_text
from experimento.diagnosis.model import VERSION, Report
from experimento.diagnosis.verdicts import verdicts_of

DOCUMENT, PAGE = "diagnosis.json", "diagnosis.html"
_REPORT = TypeAdapter(Report)


def write(folder: Path, report: Report) -> None:
    """Raises OSError."""
    files.replace(folder / DOCUMENT, _REPORT.dump_json(report, indent=1).decode() + "\n")


def read(folder: Path) -> Report:
    """Read the diagnosis in a folder. Raises ConfigurationError."""
    path = folder / DOCUMENT
    try:
        document = json.loads(read_text(path))
        check_version(path, document["version"], VERSION)
        report = _REPORT.validate_python(document)
        verdicts_of(report)  # reads the stored findings
    except (OSError, UnreadableText, ValueError, LookupError, TypeError, AttributeError, RecursionError) as exc:
        raise ConfigurationError(_("{path}: no es un diagnóstico legible", path=path)) from exc
    return report


def earlier(out: Path, report: Report) -> Report | None:
    """Return the last diagnosis of the same file before its settings changed, one with faults if there is one.

    If the settings never changed, a proved diagnosis is compared with the previous proved one: the code may differ.
    An interrupted proof never hides a finished one.
    """
    stored = sorted(_of_file(out, report.file), key=lambda other: other.time, reverse=True)
    changed = next((other.settings for other in stored if other.settings != report.settings), None)
    if changed is None:
        candidates = [other for other in stored if report.is_proved and other.is_proved]
    else:
        candidates = [other for other in stored if other.settings == changed]
    return max(candidates, key=lambda other: (other.is_proved, not other.is_interrupted), default=None)


def _of_file(out: Path, file: str) -> Iterator[Report]:
    for path in out.glob(f"*/{DOCUMENT}"):
        try:
            report = read(path.parent)
        except ConfigurationError:
            continue  # damaged, or from a newer release: `--before` would say so
        if report.file == file:
            yield report
