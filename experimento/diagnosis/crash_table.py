"""The table of crashes: its rows in words, its comparison with an earlier one, and its JUnit test cases."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.text import clean
from experimento.causes.catalogue import respell_settings
from experimento.causes.findings import format_evidence, from_documents
from experimento.causes.model import Fact, Trial
from experimento.output import junit
from experimento.output.document import Styled, Table, Text, Untrusted
from experimento.proof.points import BASELINE, CrashOutcome, CrashRow, Deviation
from experimento.proof.wording import OUTCOME_TITLES, format_difference, format_outcome, format_point, list_point_cells


def summarize_crashes(rows: Sequence[CrashRow]) -> str:
    """Count the crashes by outcome."""
    outcomes = Counter(row.outcome for row in rows if row.point != BASELINE)
    counts = ", ".join(f"{_(title)}: {count(outcomes[key])}" for key, title in OUTCOME_TITLES.items() if outcomes[key])
    total = ngettext("{n} caída", "{n} caídas", outcomes.total(), n=count(outcomes.total()))
    return f"{total} ({counts})" if counts else total


def describe_coverage(rows: Sequence[CrashRow], effects: int, unexamined: Sequence[Fact]) -> str:
    """Say where a request with recorded effects was crashed; "" if its effects were not compared."""
    made = [row.point for row in rows if row.was_made and row.is_compared]
    if not made:
        return ""
    tasks = len({point.task for point in made if point.trial is not Trial.WEB_KILL})
    places = [ngettext("{n} tarea", "{n} tareas", tasks, n=count(tasks))] if tasks else []
    places += [_("el servidor web")] if any(point.trial is Trial.WEB_KILL for point in made) else []
    where = _("{first} y {second}", first=places[0], second=places[1]) if len(places) > 1 else places[0]
    parts = [
        ngettext("{n} caída en {where}", "{n} caídas en {where}", len(made), n=count(len(made)), where=where),
        ngettext("{n} efecto comparado", "{n} efectos comparados", effects, n=count(effects)),
    ]
    is_web_missing = any(fact.code in ("no_web", "silent_web") for fact in unexamined)
    return "; ".join([*parts, _("servidor web sin examinar")] if is_web_missing else parts)


def name_altered(rows: Sequence[CrashRow]) -> str:
    """Name the first effect that had other content after a crash, and count the rest; "" if there is none."""
    altered = (one for row in rows for one in row.effects if one.deviation is Deviation.ALTERED)
    first, *rest = dict.fromkeys(map(format_difference, altered)) or [""]
    return f"{first} {_('y {n} más', n=count(len(rest)))}" if rest else first


def list_remarks(rows: Sequence[CrashRow], pools: str) -> list[str]:
    """Explain the unknown outcomes, and those that would surprise. `pools` is the setting `worker_pool`."""
    remarks = [
        _("Sin resultado en {crashes}: {why}.", crashes="; ".join(points), why=clean(why.rstrip("."), 300))
        for why in dict.fromkeys(row.why for row in rows if row.why)
        for points in [[format_point(row.point) for row in rows if row.why == why]]
    ]
    if any(row.outcome is CrashOutcome.RAN_TWICE and row.is_counted and not row.is_compared for row in rows):
        remarks.append(_("«Un solo efecto» vale para lo que ven los testigos: compruebe que cubren cada tarea."))
    doubts = {one.deviation for row in rows if row.is_undecided for one in row.effects}
    if doubts & {Deviation.UNSEEN, Deviation.UNEXPECTED}:
        remarks.append(
            _("Lo que el agente no ve no se da por bueno: un `[[witness]]` que cuente ese efecto lo decide.")
        )
    if any(row.point.trial is Trial.WEB_KILL and _is_harmful(row) for row in rows):
        remarks.append(
            _(
                "Si un efecto no importa, como un registro de auditoría, póngalo en "
                '`[app] ignore_effects`: `["sql audit"]`.'
            )
        )
    losses = (row.point.step.spec.loss_remark for row in rows if row.outcome is CrashOutcome.LOST)
    remarks += [_(remark) for remark in dict.fromkeys(losses) if remark]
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
        colour = "red" if _is_harmful(row) else "yellow" if _is_undecided(row) else ""
        link = Styled("; ".join(cause.title for cause in causes), link=f"#{causes[0].value}") if causes else ""
        outcome: list[Text] = [Styled(format_outcome(row, is_whole=True), colour=colour)]
        outcome += (Untrusted(f" · {mark}") for mark in _list_accepted(row))
        cells.append([*map(Untrusted, list_point_cells(row.point)), outcome, link])
    return Table((*_list_point_titles(), _("Resultado"), _("Causa")), cells)


def tabulate_changed_crashes(before: Sequence[CrashRow], after: Sequence[CrashRow]) -> Table:
    """Return the crashes of both diagnoses whose outcome changed."""
    earlier = {list_point_cells(row.point): format_outcome(row) for row in before}
    later = {list_point_cells(row.point): format_outcome(row) for row in after}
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
            "failure" if _is_harmful(row) else "skipped" if _is_undecided(row) else None,
            format_outcome(row),
            "\n".join([*map(format_difference, row.effects), *details, clean(row.why, 300)]).strip(),
            output="\n".join([clean(row.request), *_list_accepted(row)]),
            seconds=row.seconds,
        )


def _is_harmful(row: CrashRow) -> bool:
    return any(finding.outcome != "incomplete" for finding in row.findings)


def _is_undecided(row: CrashRow) -> bool:
    """An accepted outcome may hide a doubt, which is then a finding."""
    return row.is_undecided or bool(row.accepted and row.findings)


def _list_accepted(row: CrashRow) -> list[str]:
    """Mark each accepted finding with its reason; also with its task and cause, if the row has another finding."""
    marks = []
    for document, finding in zip(row.accepted, from_documents(row.accepted), strict=True):
        reason = clean(str(document.get("reason", "")), 200)
        subject = f"{clean(finding.task, 200)}, {finding.diagnosis.title}: " if row.findings else ""
        marks.append(subject + _("se acepta: {reason}", reason=reason))
    return list(dict.fromkeys(marks))


def _list_point_titles() -> tuple[str, str, str]:
    return _("Tarea"), _("Paso"), _("Caída")
