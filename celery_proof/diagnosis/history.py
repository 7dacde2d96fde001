"""Store diagnoses in the runs folder, and choose the earlier one to compare with."""

import html
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter
from pydantic_core import PydanticSerializationError

from celery_accounting.standard_messages import mask_stored_error
from celery_proof.diagnosis.acceptance import Coverage
from celery_proof.diagnosis.model import VERSION, DiagnosisReport, judge_risks
from comun import files
from comun.errors import ConfigurationError
from comun.formats import check_version
from comun.i18n.language import _
from comun.inputs.text_reader import TooLarge, UnreadableText, read_text, refuse_if_out_of_memory
from experimento.output.source_masking import mask_fragment
from experimento.output.terminal import echo
from experimento.runs.validation import check_memory_for_models

DOCUMENT = "diagnosis.json"
PAGE = "diagnosis.html"
JUNIT = "junit.xml"
_OFFER = re.compile(r" ([0-9]{1,6}),[^<0-9]*(?:<[^<>]*>\s*)+(\[\[accept]][^<]*)")  # as release 1.6 wrote it
MESSAGE_KEYS = ("events", "evidence", "failure", "later_failure", "why")  # their texts may be `Type: message`
VALUE_KEYS = ("file_paths",)
# A whole text, or the end of one of the suite's sentences.
_QUOTED_ERROR = re.compile(r"(?s)(?:^_?[A-Z]\w*|\b(?:[A-Z]+[a-z\d]+){2,}|\b(?:OSError|Exception|Reject|Retry)): .*")
_MAX_SIZE = 2**28  # bytes; the proof of a request with hundreds of effects takes several megabytes
_REPORT = TypeAdapter(DiagnosisReport)


def write_report(folder: Path, report: DiagnosisReport) -> None:
    """Save a diagnosis as `diagnosis.json` in a folder. Raises OSError."""
    files.replace(folder / DOCUMENT, render_json(report))


def render_json(report: DiagnosisReport) -> str:
    """Render a diagnosis as in `diagnosis.json`."""
    try:
        return _REPORT.dump_json(report, indent=1).decode() + "\n"
    except PydanticSerializationError:  # a path that is not UTF-8, which `json` escapes and reads back
        return json.dumps(_REPORT.dump_python(report, mode="json"), indent=1) + "\n"


def find_latest_folder(out: Path) -> Path | None:
    """Return the folder of the newest diagnosis in a runs folder that is not damaged, or None."""
    times = {}
    for path in out.glob(f"*/{DOCUMENT}"):
        try:
            times[path.parent] = read_report(path.parent).time
        except TooLarge:  # an older verdict must not take its place
            times[path.parent] = path.lstat().st_mtime
        except ConfigurationError:
            continue
    return max(times, key=times.__getitem__, default=None)


def find_last_seen(out: Path, file: Path) -> Path | None:
    """Return the folder of an experiment file's newest diagnosis, or of a newer one that cannot be read."""
    reports = dict(_read_reports(out))
    times = {folder: report.time for folder, report in reports.items() if report.file == str(file.resolve())}
    times |= {path.parent: path.lstat().st_mtime for path in out.glob(f"*/{DOCUMENT}") if path.parent not in reports}
    return max(times, key=times.__getitem__, default=None)


def read_offered_tables(folder: Path) -> dict[frozenset[str], int]:
    """Return the number of each finding on a stored page, by the `[[accept]]` tables that the page offers for it."""
    page = read_text(folder / PAGE, limit=_MAX_SIZE) if (folder / PAGE).exists() else ""
    return {frozenset(html.unescape(tables).split("\n\n")): int(number) for number, tables in _OFFER.findall(page)}


def has_present_numbers(folder: Path) -> bool:
    """Return whether a readable diagnosis numbered its findings as now. Those that name no suite had another order."""
    return "suite_version" in read_document(folder)


def read_document(folder: Path) -> Any:
    """Return a diagnosis as it is stored."""
    return json.loads(read_text(folder / DOCUMENT, limit=_MAX_SIZE))


def read_report(folder: Path) -> DiagnosisReport:
    """Read the diagnosis in a folder. Raises ConfigurationError."""
    path = folder / DOCUMENT
    try:
        with refuse_if_out_of_memory(path):
            document = read_document(folder)
            check_version(path, document["version"], VERSION)
            check_memory_for_models(path.stat().st_size)
            report = _REPORT.validate_python(document if document.get("is_masked") else _mask_values(document))
        judge_risks(report)  # reads the stored findings
        Coverage(report)  # and their effects
    except TooLarge:
        raise
    except (OSError, UnreadableText, ValueError, LookupError, TypeError, AttributeError, RecursionError) as exc:
        raise ConfigurationError(_("{path}: no es un diagnóstico legible", path=path)) from exc
    return report


def _mask_values(document: dict[str, Any]) -> dict[str, Any]:
    """Return the diagnosis of an earlier release without the values in its errors and its excerpts."""
    sources = [{**excerpt, "lines": mask_fragment(excerpt["lines"])} for excerpt in document.get("sources", ())]
    return {**map_texts(document, mask_earlier_error), "sources": sources}


def mask_earlier_error(text: str, key: str) -> str:
    """Mask the error that a text of an earlier release's diagnosis may end with."""
    if key not in (*MESSAGE_KEYS, "error"):
        return text
    return _QUOTED_ERROR.sub(lambda error: mask_stored_error(error[0]), text)


def map_texts(node: Any, change: Callable[[str, str], str], key: str = "") -> Any:
    """Return JSON with each text changed. `change` also gets its key, or the enclosing one that may hold values."""
    if isinstance(node, str):
        return change(node, key)
    if isinstance(node, list) and key != "operations":  # those hold only digests, and are most of the file
        return [map_texts(item, change, key) for item in node]
    if isinstance(node, dict):
        is_enclosed = key in (*MESSAGE_KEYS, *VALUE_KEYS)
        return {name: map_texts(value, change, key if is_enclosed else name) for name, value in node.items()}
    return node


def find_earlier_report(out: Path, report: DiagnosisReport) -> DiagnosisReport | None:
    """Return the last diagnosis of the same file before its settings changed, preferring one that ran faults.

    If the settings never changed, a proved diagnosis is compared with the previous proved one: the code may differ.
    So is every proof with `--severity high`.
    A complete proof is preferred to a newer partial one, and one with the same kind of faults to one without.
    """
    reports = [other for _folder, other in _read_reports(out) if other.file == report.file and other.time < report.time]
    reports = [other for other in reports if not (_is_empty_proof(other) or other.replay_of)]
    reports.sort(key=lambda other: other.time, reverse=True)
    previous_settings = next((other.settings for other in reports if other.settings != report.settings), None)
    if previous_settings is None or (report.is_high_only and report.is_proved):
        candidates = [other for other in reports if _shares_faults(report, other)]
        if report.is_high_only:
            candidates = [other for other in candidates if other.with_errors == report.with_errors] or candidates
    else:
        candidates = [other for other in reports if other.settings == previous_settings]
    return max(
        candidates,
        key=lambda other: (_shares_faults(report, other), _has_faults(other), not other.is_partial),
        default=None,
    )


def _is_empty_proof(report: DiagnosisReport) -> bool:
    """Return whether a proof tried nothing, as when the application was not running or its task had no work."""
    if report.has_proved_nothing:
        return True
    return report.is_proved and not report.crashes and all(proof.error for proof in report.proofs)


def _shares_faults(report: DiagnosisReport, earlier: DiagnosisReport) -> bool:
    """Return whether both have crashes, errors or overlaps."""
    is_shared = (report.with_crashes and earlier.with_crashes) or (report.with_errors and earlier.with_errors)
    is_shared |= report.with_overlaps and earlier.with_overlaps
    return is_shared and _has_faults(earlier)


def _has_faults(report: DiagnosisReport) -> bool:
    return report.is_proved and not report.has_note("request_failed")


def _read_reports(out: Path) -> Iterator[tuple[Path, DiagnosisReport]]:
    for path in out.glob(f"*/{DOCUMENT}"):
        try:
            report = read_report(path.parent)
        except TooLarge as exc:
            echo(_("Aviso: se omite {why}", why=exc), err=True)
            continue
        except ConfigurationError:
            continue  # damaged, or from a newer release: `--before` would say so
        yield path.parent, report
