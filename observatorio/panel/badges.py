"""Availability badges, as SVG and as shields.io endpoint JSON."""

from html import escape

from comun.i18n.figures import THIN, percent
from comun.i18n.language import _
from observatorio.panel import responses

CHARACTER = 6.2  # average character width in pixels of 11 px Verdana; textLength fits the text to it
COLOURS = {"met": "#2a7f3f", "inconclusive": "#8a6100", "not_met": "#b3261e", "none": "#6b7280"}
SHIELDS = {"met": "brightgreen", "inconclusive": "yellow", "not_met": "red", "none": "lightgrey"}

SVG = """\
<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="20" role="img" aria-label="{label}: {message}">
<title>{label}: {message}</title>
<rect width="{width}" height="20" rx="3" fill="{colour}"/>
<path d="M3 0h{inner}v20H3a3 3 0 0 1-3-3V3a3 3 0 0 1 3-3z" fill="#444d56"/>
<g fill="#fff" font-family="Verdana,DejaVu Sans,sans-serif" font-size="11">
<text x="6" y="14" textLength="{label_length}">{label}</text>
<text x="{message_at}" y="14" textLength="{message_length}">{message}</text>
</g>
</svg>
"""


def build_labels(window: str, ratio: float | None, subject: str = "") -> tuple[str, str]:
    """Return a badge's label and message. `subject` says whose availability it is."""
    label = _("disponibilidad {window}", window=window)
    label = f"{subject} · {label}" if subject else label
    if ratio is None:
        return label, _("sin datos")
    return label, percent(ratio).replace(THIN, " ")  # Verdana has no narrow space


def render_svg(window: str, ratio: float | None, verdict: str, subject: str = "") -> str:
    label, message = build_labels(window, ratio, subject)
    label_length = round(len(label) * CHARACTER)
    message_length = round(len(message) * CHARACTER)
    left = label_length + 12
    return SVG.format(
        width=left + message_length + 12,
        inner=left - 3,
        colour=COLOURS["none" if ratio is None else verdict],
        label=escape(label),
        message=escape(message),
        label_length=label_length,
        message_length=message_length,
        message_at=left + 6,
    )


def render_shields(window: str, ratio: float | None, verdict: str, subject: str = "") -> responses.Shields:
    """Return the JSON described at https://shields.io/badges/endpoint-badge."""
    label, message = build_labels(window, ratio, subject)
    colour = SHIELDS["none" if ratio is None else verdict]
    return {"schemaVersion": 1, "label": label, "message": message, "color": colour}
