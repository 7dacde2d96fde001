"""The table of crashes: its rows in words, its comparison with an earlier one, and its JUnit test cases."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import respell_settings
from experimento.causes.findings import format_evidence
from experimento.causes.model import Trial
from experimento.faults.crash_points import CrashOutcome, CrashPoint, CrashRow, CrashStep
from experimento.output import junit
from experimento.output.document import Styled, Table, Text, Untrusted

ABSENT = "—"
_STEPS = {
    CrashStep.NONE: N_("sin caída"),
    CrashStep.QUEUED: N_("en la cola"),
    CrashStep.RESERVED: N_("reservada"),
    CrashStep.STARTED: N_("empezada"),
    CrashStep.FINISHED: N_("cuerpo terminado"),
    CrashStep.PUBLISHED: N_("sucesora publicada"),
    CrashStep.STORED: N_("resultado guardado"),
    CrashStep.RUNNING: N_("en ejecución"),
}
_VICTIMS = {
    Trial.CHILD_KILL: N_("proceso del pool"),
    Trial.WORKER_KILL: N_("trabajador"),
    Trial.DEPLOY: N_("despliegue"),
    Trial.BROKER_KILL: N_("broker"),
}
_OUTCOMES = {
    CrashOutcome.LOST: N_("perdida"),
    CrashOutcome.FAILED: N_("fallida"),
    CrashOutcome.EFFECT_TWICE: N_("efecto doble"),
    CrashOutcome.RAN_TWICE: N_("ejecutada dos veces"),
    CrashOutcome.UNKNOWN: N_("desconocido"),
    CrashOutcome.HELD: N_("retenida"),
    CrashOutcome.ONCE: N_("una sola vez"),
}


def format_point(point: CrashPoint) -> str:
    """Name a crash in one line."""
    return " · ".join(clean(cell, 200) for cell in _list_point_cells(point) if cell != ABSENT)


def format_outcome(row: CrashRow) -> str:
    """Return a row's outcome, with the time for which its message would have been held."""
    parts = [] if row.outcome is CrashOutcome.HELD else [_(_OUTCOMES[row.outcome])]
    if row.outcome is CrashOutcome.RAN_TWICE:
        parts.append(_("un solo efecto") if row.is_counted else _("sin decidir"))
    if row.is_stranded:
        parts.append(_("retenida {time} o más", time=spoken(row.held)))
    elif row.held:
        parts.append(_("retenida {time}", time=spoken(row.held)))
    return ", ".join(parts)


def summarize_crashes(rows: Sequence[CrashRow]) -> str:
    """Count the crashes by outcome."""
    outcomes = Counter(row.outcome for row in rows if row.point.step is not CrashStep.NONE)
    counts = ", ".join(f"{_(title)}: {count(outcomes[key])}" for key, title in _OUTCOMES.items() if outcomes[key])
    total = ngettext("{n} caída", "{n} caídas", outcomes.total(), n=count(outcomes.total()))
    return f"{total} ({counts})" if counts else total


def list_remarks(rows: Sequence[CrashRow], pools: str) -> list[str]:
    """Explain the unknown outcomes, and those that would surprise. `pools` is the setting `worker_pool`."""
    remarks = [
        _("Sin resultado en {crashes}: {why}.", crashes="; ".join(points), why=clean(why.rstrip("."), 300))
        for why in dict.fromkeys(row.why for row in rows if row.why)
        for points in [[format_point(row.point) for row in rows if row.why == why]]
    ]
    if any(row.outcome is CrashOutcome.RAN_TWICE and row.is_counted for row in rows):
        remarks.append(_("«Un solo efecto» vale para lo que ven los testigos: compruebe que cubren cada tarea."))
    if any(row.outcome is CrashOutcome.LOST and row.point.step is CrashStep.FINISHED for row in rows):
        remarks.append(_("Con el cuerpo terminado se pierde el resultado o el paso siguiente, no lo que ya hizo."))
    if "solo" in pools and any(row.outcome in (CrashOutcome.RAN_TWICE, CrashOutcome.EFFECT_TWICE) for row in rows):
        remarks.append(
            _(
                "El pool «solo» no envía ni una confirmación anticipada hasta que la tarea termina, así que una caída "
                "la repite en vez de perderla."
            )
        )
    return remarks


def tabulate_crashes(rows: Sequence[CrashRow]) -> Table:
    """Return one row per crash. A cause links to the element of the page that has its code as id."""
    cells: list[list[Text]] = []
    for row in rows:
        causes = list(dict.fromkeys(finding.diagnosis for finding in row.findings))
        colour = "red" if _is_harmful(row) else "yellow" if row.is_undecided else ""
        link = Styled("; ".join(cause.title for cause in causes), link=f"#{causes[0].value}") if causes else ""
        cells.append([*map(Untrusted, _list_point_cells(row.point)), Styled(format_outcome(row), colour=colour), link])
    return Table((*_list_point_titles(), _("Resultado"), _("Causa")), cells)


def tabulate_changed_crashes(before: Sequence[CrashRow], after: Sequence[CrashRow]) -> Table:
    """Return the crashes of both diagnoses whose outcome changed."""
    earlier = {_list_point_cells(row.point): format_outcome(row) for row in before}
    later = {_list_point_cells(row.point): format_outcome(row) for row in after}
    rows: list[list[Text]] = [
        [*map(Untrusted, point), earlier[point], outcome]
        for point, outcome in later.items()
        if earlier.get(point, outcome) != outcome
    ]
    return Table((*_list_point_titles(), _("Antes"), _("Después")), rows)


def list_crash_cases(rows: Sequence[CrashRow], names: Mapping[str, str]) -> Iterator[junit.Case]:
    """Yield a test case per crash: failed if it did harm, skipped if undecided. `names` respells the settings."""
    for row in rows:
        details = [
            f"{finding.diagnosis.title}: {format_evidence(finding)} {respell_settings(finding.remedy.text, names)}"
            for finding in row.findings
        ]
        yield junit.Case(
            format_point(row.point),
            "failure" if _is_harmful(row) else "skipped" if row.is_undecided else None,
            format_outcome(row),
            "\n".join([*details, clean(row.why, 300)]).strip(),
            output=clean(row.request),
            seconds=row.seconds,
        )


def _is_harmful(row: CrashRow) -> bool:
    return any(finding.outcome != "incomplete" for finding in row.findings)


def _list_point_titles() -> tuple[str, str, str]:
    return _("Tarea"), _("Paso"), _("Caída")


def _list_point_cells(point: CrashPoint) -> tuple[str, str, str]:
    task = _("{task} (intento {n})", task=point.task, n=point.attempt) if point.attempt > 1 else point.task
    return task or ABSENT, _(_STEPS[point.step]), _(_VICTIMS[point.trial]) if point.trial in _VICTIMS else ABSENT
