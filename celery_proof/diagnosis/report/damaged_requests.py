"""Say what a proof left in the application: its unfinished or damaged requests, and its scheduled messages."""

from collections.abc import Iterator
from datetime import datetime

from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.report.risk_text import format_task_names, quote, shorten_list
from celery_proof.proof.observe.damage import DamagedRequest, WorkState
from celery_proof.proof.wording import ABSENT, format_point
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.output.document import Bullets, Code, Details, Document, OnPage, Section, Table, Untrusted

_MAX_NAMED = 12  # requests of one state; the page has them all
_STATES = {
    WorkState.REPEATED: N_("Peticiones con un efecto repetido"),
    WorkState.UNFINISHED: N_("Peticiones sin terminar"),
    WorkState.UNKNOWN: N_("Peticiones en estado desconocido"),
}
_HARMED_UNDER_LOAD = ("failed", "lost", "duplicated", "pending", "unknown")


def build_damaged_requests(report: DiagnosisReport) -> Document:
    """Return the section "What the proof left behind"; nothing if it left nothing, or is of an earlier release."""
    lines = [*map(quote, _list_lines(report))]
    if not lines:
        return []
    return [Section(_("Lo que dejó la prueba"), [Bullets(lines), OnPage(list(_build_details(report)))])]


def _list_lines(report: DiagnosisReport) -> Iterator[str]:
    for state, title in _STATES.items():
        if names := [_name_request(request) for request in report.damaged_requests if request.state is state]:
            yield f"{_(title)} ({count(len(names))}): {', '.join(shorten_list(names, _MAX_NAMED))}"
    if harmed := sum(proof.counts.get(outcome, 0) for proof in report.proofs for outcome in _HARMED_UNDER_LOAD):
        yield _("Peticiones bajo carga que no terminaron bien ({n}): vea el informe de cada fallo", n=count(harmed))
    if scheduled := report.scheduled_tasks:
        tasks = format_task_names(sorted(set(scheduled.values())))
        yield _("Tareas programadas para más tarde ({n}): {tasks}", n=count(len(scheduled)), tasks=tasks)


def _name_request(request: DamagedRequest) -> str:
    """Return the id that the application's data is likeliest to have. A request without a response has only a time."""
    if name := request.data_id or request.request:
        return f"`{clean(name, 80)}`"
    return _("la de las {time}", time=_format_time(request))


def _format_time(request: DamagedRequest) -> str:
    return datetime.fromtimestamp(request.sent_at).astimezone().time().isoformat("milliseconds")


def _build_details(report: DiagnosisReport) -> Iterator[Details]:
    """Yield every request with its time and its fault, and the ids by which the scheduled tasks can be revoked."""
    fault_by_time = {row.sent_at: format_point(row.point) for row in report.crashes if not row.shared_with}
    for state, title in _STATES.items():
        rows = [
            [
                Untrusted(request.data_id or request.request or ABSENT),
                _format_time(request),
                quote(fault_by_time.get(request.sent_at, ABSENT)),
            ]
            for request in report.damaged_requests
            if request.state is state
        ]
        if rows:
            yield Details(_(title), [Table((_("Petición"), _("Hora"), _("Fallo")), rows, is_prose=True)])
    if report.scheduled_tasks:
        ids = "\n".join(clean(task_id, 200) for task_id in report.scheduled_tasks)
        yield Details(_("Los ids de las tareas programadas"), [Code(ids)])
