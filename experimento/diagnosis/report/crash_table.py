"""Present the crashes of a proof: as a table, as a drawing of the request, beside an earlier proof, and as JUnit."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby

from celery_accounting.effects.record import EffectKind
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Diagnosis, respell_settings
from experimento.causes.findings import format_evidence, from_documents
from experimento.causes.model import Fact
from experimento.diagnosis.model import NO_WEB_ERRORS, DiagnosisReport
from experimento.diagnosis.report.risk_text import shorten_list
from experimento.diagnosis.report.second_run import warn_before_remedy
from experimento.output import junit
from experimento.output.document import (
    Columns,
    Document,
    Emphasis,
    Item,
    Marked,
    OnPage,
    Paragraph,
    Section,
    Steps,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
    join,
)
from experimento.proof.model.points import BASELINE, CrashPoint, Deviation, RequestEffect
from experimento.proof.model.row import CrashOutcome, CrashRow
from experimento.proof.model.steps import CrashStep
from experimento.proof.wording import (
    OUTCOME_TITLES,
    format_difference,
    format_effect,
    format_outcome,
    format_point,
    list_main_differences,
    list_point_cells,
    list_sharing_notes,
)

LONGEST_CELL = 2_000  # characters of a cell
_MAX_NAMED_CRASHES = 3  # that have no result for one reason


def summarize_crashes(rows: Sequence[CrashRow]) -> str:
    """Count the crashes by outcome."""
    crashes = [row for row in rows if row.point != BASELINE]
    total = ngettext("{n} caída", "{n} caídas", len(crashes), n=count(len(crashes)))
    return f"{total} ({', '.join(_count_outcomes(crashes))})" if crashes else total


def _count_outcomes(rows: Sequence[CrashRow]) -> list[str]:
    outcomes = Counter(row.outcome for row in rows)
    return [f"{_(title)}: {count(outcomes[key])}" for key, title in OUTCOME_TITLES.items() if outcomes[key]]


def describe_coverage(rows: Sequence[CrashRow], effects: int, unexamined: Sequence[Fact]) -> str:
    """Say where a request with recorded effects was crashed or made to fail; "" if its effects were not compared."""
    made = [row.point for row in rows if row.was_made and row.is_compared]
    if not made:
        return ""
    parts = []
    if crashes := [point for point in made if point.trial.is_crash]:
        values = {"n": count(len(crashes)), "where": _name_places(crashes)}
        parts.append(ngettext("{n} caída en {where}", "{n} caídas en {where}", len(crashes), **values))
    if errors := [point for point in made if point.fault]:
        values = {"n": count(len(errors)), "where": _name_places(errors)}
        parts.append(ngettext("{n} error en {where}", "{n} errores en {where}", len(errors), **values))
    if overlaps := [point for point in made if point.rival]:
        values = {"n": count(len(overlaps)), "where": _name_places(overlaps)}
        parts.append(ngettext("{n} solape en {where}", "{n} solapes en {where}", len(overlaps), **values))
    parts.append(ngettext("{n} efecto comparado", "{n} efectos comparados", effects, n=count(effects)))
    codes = {fact.code for fact in unexamined}
    if codes & {"no_web", "silent_web"}:
        parts.append(_("servidor web sin examinar"))
    elif codes & NO_WEB_ERRORS:
        parts.append(_("errores del servidor web sin examinar"))
    return "; ".join(parts)


def _name_places(points: Sequence[CrashPoint]) -> str:
    tasks = len({point.task for point in points if not point.trial.hits_web})
    places = [ngettext("{n} tarea", "{n} tareas", tasks, n=count(tasks))] if tasks else []
    if any(point.trial.hits_web for point in points):
        places.append(_("el servidor web"))
    return _("{first} y {second}", first=places[0], second=places[1]) if len(places) > 1 else places[0]


def name_altered(rows: Sequence[CrashRow]) -> str:
    """Name the first effect that had other content after a crash, and count the rest; "" if there is none."""
    altered = (difference for row in rows for difference in row.effects if difference.deviation is Deviation.ALTERED)
    names = list(dict.fromkeys(map(format_difference, altered)))
    return " ".join(shorten_list(names, 1))


def explain_unknown_rows(rows: Sequence[CrashRow]) -> Iterator[str]:
    """Yield a sentence for each `why` of some rows, which names those rows."""
    for why in dict.fromkeys(row.why for row in rows if row.why):
        points = [row.point for row in rows if row.why == why]
        names = [_("una petición normal") if point == BASELINE else format_point(point) for point in points]
        names = shorten_list(names, _MAX_NAMED_CRASHES)
        reason = clean(why.rstrip("."), 500)
        yield _("Sin resultado en {crashes}: {why}.", crashes="; ".join(names), why=reason)


def list_remarks(rows: Sequence[CrashRow], pools: str) -> list[str]:
    """Return notes that explain surprising outcomes. `pools` is the setting `worker_pool`."""
    remarks: list[str] = []
    if any(row.outcome is CrashOutcome.RAN_TWICE and row.is_counted and not row.is_compared for row in rows):
        remarks.append(_("«Un solo efecto» vale para lo que ven los testigos: compruebe que cubren cada tarea."))
    doubts = {difference.deviation for row in rows if row.is_undecided for difference in row.effects}
    if doubts & {Deviation.UNSEEN, Deviation.UNEXPECTED}:
        remarks.append(
            _("Lo que el agente no ve no se da por bueno: un `[[witness]]` que cuente ese efecto lo decide.")
        )
    if any(row.point.trial.hits_web and _is_harmful(row) for row in rows):
        remarks.append(
            _(
                "Si un efecto no importa, como un registro de auditoría, póngalo en "
                '`[app] ignore_effects`: `["sql audit"]`.'
            )
        )
    if any(row.is_only_in_records for row in rows):
        remarks.append(
            _(
                "«Solo en los registros de Celery»: todos los efectos registrados ocurrieron, así que el cliente no "
                "nota nada. Solo lo nota el código que espera el resultado de esa tarea."
            )
        )
    losses = (row for row in rows if row.outcome is CrashOutcome.LOST and not row.is_only_in_records)
    remarks += [_(remark) for remark in dict.fromkeys(row.point.step.spec.loss_remark for row in losses) if remark]
    if "solo" in pools and any(row.outcome in (CrashOutcome.RAN_TWICE, CrashOutcome.EFFECT_TWICE) for row in rows):
        remarks.append(
            _(
                "El pool «solo» no envía ni una confirmación anticipada hasta que la tarea termina, así que una caída "
                "la repite en vez de perderla."
            )
        )
    return remarks


def tabulate_crashes(rows: Sequence[CrashRow], *, is_text: bool = False) -> Table:
    """Return one row per crash, with its cause. With `is_text`, a step is short, and each effect has its own line."""
    cells: list[list[Text]] = []
    for row in rows:
        point = _list_short_cells(row.point) if is_text else map(Untrusted, list_point_cells(row.point))
        cells.append([*point, describe_outcome(row, "\n" if is_text else " "), link_causes(row)])
    return Table((*_list_point_titles(), _("Resultado"), _("Causa")), cells, is_prose=True, is_boxed=True)


def tabulate_notable_crashes(rows: Sequence[CrashRow]) -> Document:
    """Return a table that fits a narrow terminal. It leaves out the crashes that did no harm, and counts them."""
    cells: list[list[Text]] = []
    for row in (row for row in rows if choose_tone(row) is not Tone.GOOD):
        outcome = describe_outcome(row, is_whole=False)
        cells.append([*_list_short_cells(row.point), Marked(choose_tone(row), outcome)])
    harmless = sum(choose_tone(row) is Tone.GOOD for row in rows if row.point != BASELINE)
    summary = ngettext("{n} caída no causó daño.", "{n} caídas no causaron daño.", harmless, n=count(harmless))
    table = Table((*_list_point_titles(), _("Resultado")), cells, is_prose=True)
    return [*([table] if cells else []), Paragraph([Marked(Tone.GOOD, summary)] if harmless else [])]


def build_overlaps(rows: Sequence[CrashRow], *, is_brief: bool) -> Document:
    """Return the section of the overlaps. With `is_brief`, the text formats only count the harmless ones."""
    if not rows:
        return []

    def tabulate(shown: Sequence[CrashRow], list_cells: Callable[[CrashPoint], Iterable[Text]]) -> Document:
        cells = [[*list_cells(row.point), Marked(choose_tone(row), describe_outcome(row))] for row in shown]
        titles = (_("Tarea"), _("Pausa"), _("Segunda ejecución"), _("Resultado"))
        return [Table(titles, cells, is_prose=True, is_boxed=not is_brief)] if cells else []

    notable = [row for row in rows if choose_tone(row) is not Tone.GOOD]
    counts = [*_count_outcomes(notable), f"{_('sin daño')}: {count(len(rows) - len(notable))}"]
    total = ngettext("{n} solape", "{n} solapes", len(rows), n=count(len(rows)))
    title = f"{total} ({', '.join(counts)})"
    whole = tabulate(rows, lambda point: map(Untrusted, list_point_cells(point)))
    return [Section(title, [OnPage(whole, tabulate(notable, _list_short_cells) if is_brief else whole)])]


def _list_short_cells(point: CrashPoint) -> list[Text]:
    cells = list_point_cells(point)
    if point.effect:
        cells = cells._replace(step=_("antes del efecto {n}", n=point.effect.number))
    return [*map(Untrusted, cells)]


def draw_request(rows: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> Document:
    """Return the request's tasks side by side, each with its effects and crashes in the order in which they happen."""
    crashes: dict[str, list[CrashRow]] = {}
    for row in (row for row in rows if row.point != BASELINE):
        crashes.setdefault(list_point_cells(row.point).task, []).append(row)
    owners = dict.fromkeys(effect.task for effect in effects if effect.task)
    titles = crashes if crashes.keys() >= owners.keys() else owners | crashes  # with `--task`, some have no crash
    sections = []
    for number, title in enumerate(titles, 1):
        own_rows = crashes.get(title, [])
        own_effects = [effect for effect in effects if effect.task == (own_rows[0].point.task if own_rows else title)]
        steps = Steps(list(_list_steps(own_rows, own_effects)))
        sections.append(Section(Styled([f"{number}. ", Untrusted(title)], bold=True), [steps]))
    legend = {
        Tone.BAD: _("falta trabajo"),
        Tone.BROKEN: _("un efecto se repite"),
        Tone.UNSURE: _("con retraso, sin decidir o solo en los registros de Celery"),
        Tone.NEUTRAL: _("resultado aceptado"),
        Tone.GOOD: _("sin daño"),
    }
    tones = {choose_tone(row) for own_rows in crashes.values() for row in own_rows}
    keys = [Marked(tone, text) for tone, text in legend.items() if tone in tones]
    guide = _("Lea cada tarea de arriba abajo. Un punto es un efecto, y cada signo es una caída provocada ahí.")
    lines = [guide, join("\u2003", keys)]
    return [Paragraph(lines, Emphasis.NOTE), Columns(sections)] if crashes else []


def _list_steps(rows: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> Iterator[Item]:
    """Yield one task's effects and crashes. Neighbouring crashes that did no harm share an item."""
    positions: list[tuple[float, CrashRow | RequestEffect]] = [(_place_crash(row, rows, effects), row) for row in rows]
    positions += enumerate(effects)
    entries = [entry for _position, entry in sorted(positions, key=lambda pair: pair[0])]
    for is_harmless, group in groupby(
        entries, lambda entry: isinstance(entry, CrashRow) and choose_tone(entry) is Tone.GOOD
    ):
        if is_harmless:
            yield _fold_harmless([entry for entry in group if isinstance(entry, CrashRow)])
        else:
            yield from (
                _describe_crash(entry)
                if isinstance(entry, CrashRow)
                else Item(Untrusted(format_effect(entry), LONGEST_CELL))
                for entry in group
            )


def _place_crash(row: CrashRow, rows: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> float:
    """Return a crash's position among its task's effects, which are at 0, 1, 2 and so on."""
    step = row.point.step
    gap = row.point.effect
    if gap:
        position = next((index for index, effect in enumerate(effects) if effect.site == gap.site), len(effects))
        return position - 0.25 if gap.occurrence == 1 else position + 0.25  # the last pass of a loop
    if step is CrashStep.PUBLISHED and CrashStep.FINISHED not in (
        earlier.point.step for earlier in rows[: rows.index(row)]
    ):
        return (
            next((index for index, effect in enumerate(effects) if effect.kind is EffectKind.PUBLISH), len(effects))
            + 0.1
        )
    return len(effects) + 1 if step.has_begun or step is CrashStep.RUNNING else -1


def _fold_harmless(rows: Sequence[CrashRow]) -> Item:
    steps = dict.fromkeys(_name_step(row) for row in rows)
    held = max(row.held for row in rows)
    delay = [_("el mensaje espera hasta {time}", time=spoken(held))] if held else []
    remarks = dict.fromkeys(format_outcome(row) for row in rows if row.leftovers or row.needed_later_request)
    remarks |= dict.fromkeys(note for row in rows for note in list_sharing_notes(row))
    details = [join(" · ", steps), *delay, *(Untrusted(remark, LONGEST_CELL) for remark in remarks)]
    return Item(_("sin daño"), details, Tone.GOOD)


def _describe_crash(row: CrashRow) -> Item:
    dead = _("muere el {process}", process=list_point_cells(row.point).victim)
    victim = f" · {dead}" if row.point.trial.spec.is_kill else ""
    details: list[Text] = [Untrusted(text, LONGEST_CELL) for text in (*list_main_differences(row), *list_accepted(row))]
    details += [[_("Causa"), ": ", causes]] if (causes := link_causes(row)) else []
    outcome = replace(row, effects=(), is_compared=row.is_only_in_records)  # the effects have their own lines
    title = Styled(quote_outcome(format_outcome(outcome)), bold=True)
    return Item([title, f" · {_name_step(row)}{victim}"], details, choose_tone(row))


def _name_step(row: CrashRow) -> str:
    return _("durante un despliegue") if row.point.step is CrashStep.RUNNING else _(row.point.step.spec.title)


def quote_outcome(outcome: str) -> Text:
    """Mark an outcome as untrusted. It may name a key or a lock between backticks."""
    return Untrusted(outcome, LONGEST_CELL, has_code=True)


def describe_outcome(row: CrashRow, separator: str = " ", *, is_whole: bool = True) -> Text:
    """Return a crash's outcome: with its first few effects, or whole with `separator` between them."""
    lines = format_outcome(row, is_whole=is_whole).replace("\n", " ", 1).split("\n")
    lines += [f"· {mark}" for mark in (*list_accepted(row), *list_sharing_notes(row))]
    return join(separator, (quote_outcome(line) for line in lines))


def link_causes(row: CrashRow) -> Text:
    """Link to the element of the page that has the first cause's code as its id."""
    causes = list(dict.fromkeys(finding.diagnosis for finding in row.findings))
    titles = "; ".join(_name_cause(cause, row) for cause in causes)
    return Styled(titles, link=f"#{causes[0].value}") if causes else ""


def choose_tone(row: CrashRow) -> Tone:
    harms = {finding.outcome for finding in row.findings} - {"incomplete", "under_way"}
    if harms and not row.is_only_in_records:
        return Tone.BAD if harms & {"lost", "failed"} else Tone.BROKEN
    if _is_harmful(row) or _is_undecided(row):
        return Tone.UNSURE
    return Tone.NEUTRAL if row.accepted or row.is_unexamined else Tone.GOOD


def tabulate_changed_crashes(before: Sequence[CrashRow], after: Sequence[CrashRow]) -> Table:
    """Return the crashes of both diagnoses whose outcome changed."""
    earlier = {list_point_cells(row.point): format_outcome(row) for row in before}
    later = {list_point_cells(row.point): format_outcome(row) for row in after}
    rows: list[list[Text]] = [
        [*map(Untrusted, point), quote_outcome(earlier[point]), quote_outcome(outcome)]
        for point, outcome in later.items()
        if earlier.get(point, outcome) != outcome
    ]
    return Table((*_list_point_titles(), _("Antes"), _("Después")), rows, is_prose=True, is_boxed=True)


def list_crash_cases(rows: Sequence[CrashRow], report: DiagnosisReport) -> Iterator[junit.Case]:
    """Yield a test case for each of these rows of a report: failed if it did harm, skipped if undecided."""
    for row in rows:
        details = []
        for finding in row.findings:
            warning = warn_before_remedy(report, finding.remedy, [finding.task or row.point.task])
            remedy = f"{warning} {respell_settings(finding.remedy.text, report.names)}".lstrip()
            details.append(f"{_name_cause(finding.diagnosis, row)}: {format_evidence(finding)} {remedy}")
        effects = [format_difference(effect, is_error=bool(row.point.fault)) for effect in row.effects]
        is_noted = row.outcome is CrashOutcome.NOTED or row.is_unexamined
        notes = [format_outcome(row)] if is_noted else []  # a passed case has no message
        yield junit.Case(
            _name_row(row, is_errors_only=report.is_errors_only),
            "failure" if _is_harmful(row) else "skipped" if _is_undecided(row) else None,
            format_outcome(row),
            "\n".join([*effects, *details, clean(row.why, 300)]).strip(),
            output="\n".join([clean(row.request), *notes, *list_accepted(row), *list_sharing_notes(row)]),
            seconds=row.seconds,
        )


def _name_row(row: CrashRow, *, is_errors_only: bool) -> str:
    return _("sin ningún error") if is_errors_only and row.point == BASELINE else format_point(row.point)


def _name_cause(cause: Diagnosis, row: CrashRow) -> str:
    return cause.choose_title(is_error=row.point.trial.spec.is_error)


def _is_harmful(row: CrashRow) -> bool:
    return any(finding.outcome != "incomplete" for finding in row.findings)


def _is_undecided(row: CrashRow) -> bool:
    """Return whether a crash is undecided, or has an accepted outcome and other findings that were not accepted."""
    return row.is_undecided or bool(row.accepted and row.findings)


def list_accepted(row: CrashRow) -> list[str]:
    """Mark each accepted finding with its reason; also with its task and cause, if the row has another finding."""
    marks = []
    for document, finding in zip(row.accepted, from_documents(row.accepted), strict=True):
        reason = clean(str(document.get("reason", "")), 200)
        subject = f"{clean(finding.task, 200)}, {finding.diagnosis.title}: " if row.findings else ""
        marks.append(subject + _("se acepta: {reason}", reason=reason))
    return list(dict.fromkeys(marks))


def _list_point_titles() -> tuple[str, str, str]:
    return _("Tarea"), _("Paso"), _("Caída")
