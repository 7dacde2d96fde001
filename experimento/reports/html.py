"""Render the report of a run as one self-contained HTML file."""

from comun.i18n.language import _
from experimento.judgement.models import Summary
from experimento.reports import run_page
from experimento.reports.page import render_page
from experimento.reports.run_report import build_document, get_service_target


def render_html(summary: Summary) -> str:
    """Render the summary as an HTML page."""
    kind = " · ".join(filter(None, (_("Experimento de disponibilidad"), summary["run"]["plan"].get("experiment"))))
    footer = _("Resumen versión {version} · código de salida {exit}", version=summary["version"], exit=summary["exit"])
    data = {
        "timeline": summary["timeline"],
        "target": get_service_target(summary),
        "marks": run_page.collect_axis_marks(summary),
        "lanes": run_page.build_incident_lanes(summary),
    }
    return render_page(build_document(summary), kind, summary["name"], footer=footer, script="report.js", data=data)
