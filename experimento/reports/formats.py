"""The registry of report formats, and writing a report to a file."""

import json
from collections.abc import Callable, Iterable
from pathlib import Path

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.reasons import reason
from experimento.judgement.models import Summary
from experimento.reports.csv_rows import render_csv
from experimento.reports.html import render_html
from experimento.reports.junit import render_junit
from experimento.reports.run_report import MARKUP_RENDERERS, render_text
from experimento.runs.exports import note_export

SUMMARY = "summary.json"


def render_json(summary: Summary) -> str:
    """Render the summary as in `summary.json`."""
    return json.dumps(summary, ensure_ascii=False, indent=1) + "\n"


FORMATS: dict[str, Callable[[Summary], str]] = {
    "text": render_text,
    "html": render_html,
    **MARKUP_RENDERERS,
    "junit": render_junit,
    "csv": render_csv,
    "json": render_json,
}


class ReportUnwritable(SuiteError):
    """Raised when a report cannot be written to its destination."""


def render(summary: Summary, form: str) -> str:
    """Render the summary in one of FORMATS."""
    return FORMATS[form](summary)


def write_report(path: Path, text: str | Iterable[str]) -> None:
    """Write a report, or its pieces, to a file, which is then no part of any system. Raises ReportUnwritable."""
    try:
        with path.open("w", encoding="utf-8", errors="backslashreplace") as file:
            file.writelines([text] if isinstance(text, str) else text)
    except OSError as exc:
        raise ReportUnwritable(
            _("{path}: no se puede escribir el informe ({why})", path=path, why=reason(exc))
        ) from exc
    note_export(path)
