"""Present the injected errors of a proof: as a table, inside a finding, as notes, and beside an earlier proof."""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import cast

from celery_accounting.faults import Fault
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.report.crash_table import (
    LONGEST_CELL,
    choose_tone,
    describe_outcome,
    link_causes,
    list_accepted,
)
from celery_proof.diagnosis.report.risk_text import format_task_names, quote, shorten_list
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import CrashPoint, NextEffect, RequestEffect, list_lines
from celery_proof.proof.model.row import CrashOutcome, CrashRow, ErrorOutcome
from celery_proof.proof.wording import (
    describe_effect,
    describe_failed_handler,
    describe_fault,
    describe_noted_error,
    list_point_cells,
    name_error_outcome,
)
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.output.document import (
    Details,
    Document,
    Emphasis,
    Item,
    Marked,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
)

_BRIEF_LINES = 4  # the source lines that a terminal shows of one list
_CONSEQUENCES = {
    Diagnosis.RETRY_REPEATS: N_("Tras un error, un reintento hace de nuevo lo que ya había ocurrido."),
    Diagnosis.ERROR_SWALLOWED: N_("El código informa de un éxito, aunque falta trabajo."),
    Diagnosis.RETRY_SKIPS: N_("El reintento informa de un éxito sin hacer lo que faltaba."),
    Diagnosis.ERROR_HALF_DONE: N_("Una parte del trabajo queda hecha, y nada reintenta el resto."),
    Diagnosis.ERROR_UNRETRIED: N_("La tarea falla, y nada la reintenta ni registra su fallo."),
}


def build_errors(rows: Sequence[CrashRow]) -> Document:
    """Return the section of the injected errors. The text formats only count the harmless ones."""
    if not rows:
        return []
    notable = _tabulate_notable_errors(rows)
    remarks = Paragraph(list(_list_remarks(rows)), Emphasis.NOTE)
    on_page = [*notable, remarks, Details(_("Tabla de todos los errores"), [_tabulate_errors(rows)])]
    return [Section(_summarize_errors(rows), [OnPage(on_page, [*notable, remarks])])]


def _summarize_errors(rows: Sequence[CrashRow]) -> str:
    worst_first = sorted(rows, key=lambda row: list(CrashOutcome).index(row.outcome))
    outcomes = Counter(map(name_error_outcome, worst_first))
    counts = ", ".join(f"{name}: {count(number)}" for name, number in outcomes.items())
    injected = sum(row.was_made for row in rows)
    total = ngettext("{n} error provocado", "{n} errores provocados", injected, n=count(injected))
    return f"{total} ({counts})"


def _tabulate_errors(rows: Sequence[CrashRow]) -> Table:
    cells = [[*_list_cells(row.point), describe_outcome(row), link_causes(row)] for row in rows]
    return Table((*_list_titles(), _("Resultado"), _("Causa")), cells, is_prose=True)


def _tabulate_notable_errors(rows: Sequence[CrashRow]) -> Document:
    """Return the harmful, accepted and undecided errors. The faults of one line share a row if they end alike."""
    groups = defaultdict(list)
    for row in rows:
        task, effect, _fault = list_point_cells(row.point)
        outcome = " · ".join([name_error_outcome(row), *list_accepted(row)])
        if (tone := choose_tone(row)) is not Tone.GOOD:
            groups[task, effect, tone, outcome].append(row.point)
    cells: list[list[Text]] = []
    for (task, effect, tone, outcome), points in groups.items():
        names = [Untrusted(name, LONGEST_CELL) for name in (task, effect, name_faults(points))]
        cells.append([*names, Marked(tone, Untrusted(outcome, LONGEST_CELL))])
    table = Table((*_list_titles(), _("Resultado")), cells, is_prose=True)
    harmless = sum(row.outcome is CrashOutcome.ONCE for row in rows)
    summary = ngettext("{n} error no causó daño.", "{n} errores no causaron daño.", harmless, n=count(harmless))
    return [*([table] if cells else []), Paragraph([Marked(Tone.GOOD, summary)] if harmless else [])]


def _list_remarks(rows: Sequence[CrashRow]) -> Iterator[Text]:
    if noted := sum(row.outcome is CrashOutcome.NOTED for row in rows):
        yield ngettext(
            "{n} error solo dio lugar a una nota, que no hace fallar la prueba.",
            "{n} errores solo dieron lugar a notas, que no hacen fallar la prueba.",
            noted,
            n=count(noted),
        )
    if any(row.error and row.error.rerun_at for row in rows):
        yield _(
            "Las tareas que se rindieron a medias se ejecutaron otra vez, para ver si estaban atascadas. Sus filas "
            "describen los datos de antes: esa ejecución pudo terminar el trabajo, o repetirlo."
        )
    longest = max((row.error.skipped_wait for row in rows if row.error), default=0.0)
    if longest >= 1:
        yield _(
            "Se adelantaron los reintentos. Una petición habría esperado hasta {time}.", time=spoken(round(longest))
        )


def tabulate_changed_errors(before: Sequence[CrashRow], after: Sequence[CrashRow]) -> Table:
    """Return the errors that both diagnoses injected, and whose outcome changed."""
    earlier = {key: name_error_outcome(row) for key, row in _index_errors(before).items()}
    cells: list[list[Text]] = []
    for key, row in _index_errors(after).items():
        outcome = name_error_outcome(row)
        if earlier.get(key, outcome) != outcome:
            cells.append([*_list_cells(row.point), earlier[key], outcome])
    return Table((*_list_titles(), _("Antes"), _("Después")), cells, is_prose=True)


def _index_errors(rows: Sequence[CrashRow]) -> dict[Hashable, CrashRow]:
    """Identify each error by its position among the effects on one target. A fix moves lines and reorders effects."""
    index: dict[Hashable, CrashRow] = {}
    positions_by_target: dict[Hashable, dict[Hashable, int]] = defaultdict(dict)
    for row in rows:
        task, _effect, fault = list_point_cells(row.point)
        if effect := row.point.effect:
            target = (task, effect.kind, effect.target)
            positions = positions_by_target[target]
            index[target, positions.setdefault((effect.site, effect.number), len(positions)), fault] = row
    return index


def describe_error_consequences(harms: Sequence[Harm]) -> list[str]:
    """Say what the application did about the errors among some harms."""
    consequences = dict.fromkeys(_describe_consequence(harm) for harm in harms if not harm.is_published_twice)
    sentences = [sentence for sentence in consequences if sentence]
    failures = {harm.failed_handler: harm.error for harm in harms if harm.error and harm.failed_handler}
    sentences += map(describe_failed_handler, failures.values())
    raised = [harm for harm in harms if harm.kind in (HarmKind.HALF_DONE, HarmKind.UNRETRIED)]
    unretried = [harm.error.exception for harm in raised if harm.error and not harm.failed_handler]
    if names := [f"`{clean(name, 120)}`" for name in dict.fromkeys(unretried) if name]:
        sentences.append(_("La tarea termina con {errors}.", errors=", ".join(names)))
    if any(harm.is_published_twice for harm in harms):
        sentences.append(
            _(
                "Si se pierde la respuesta del broker, la tarea se publica de nuevo, como hace Celery por omisión. "
                "Se ejecutan las dos copias, quizá a la vez."
            )
        )
    return sentences


def _describe_consequence(harm: Harm) -> str:
    """Return a sentence such as "Part of the work is done, and nothing retries the rest"; "" if its cause has none."""
    if harm.kind is HarmKind.STUCK:
        return describe_stuck_work(harm)
    has_next_tick = harm.row is not None and harm.row.next_tick is not None
    if has_next_tick and harm.kind in (HarmKind.SKIPPED, HarmKind.HALF_DONE):  # the tick took the place of a retry
        return _("El siguiente tic no termina el trabajo.")
    return _(_CONSEQUENCES[harm.cause]) if harm.cause in _CONSEQUENCES else ""


def describe_stuck_work(harm: Harm) -> str:
    """Return "The task gives up, and running it again does not finish the work", or the part of it that was seen.

    A task that waits for its own lock never gives up, and work that a sweeper has closed may never run again.
    """
    row = harm.row
    if row and row.error and (row.error.rerun_at or row.next_tick):
        if row.error.failure:
            return _("La tarea se rinde, y ejecutarla otra vez no termina el trabajo.")
        return _("Ejecutar la tarea otra vez no termina el trabajo.")
    return _("El trabajo queda sin terminar.")


def list_error_lines(harms: Sequence[Harm]) -> list[str]:
    """Name the lines whose errors led to some harms, and what those errors left behind."""
    points_by_line = defaultdict(list)
    for harm in harms:
        if harm.is_error and harm.row and harm.gap:
            points_by_line[_format_line(harm.gap)].append(harm.trigger)
    failures = [
        _("si falla: {effect} ({faults})", effect=line, faults=name_faults(points))
        for line, points in points_by_line.items()
    ]
    # A later error leaves what an earlier one omits, so the least that is left says it best.
    least_left = min((harm.left for harm in harms if harm.left), key=len, default=())
    left_lines = dict.fromkeys(map(_format_line, least_left))
    leftovers = [_("queda: {effect}", effect=line) for line in left_lines]
    return failures + leftovers


def list_error_notes(report: DiagnosisReport, *, is_brief: bool) -> Iterator[Item]:
    """Yield an item for each outcome that is worth knowing and fails nothing, with the lines that have it.

    With `is_brief`, correct behaviour gets none.
    """
    lines_by_note: dict[str, list[str]] = defaultdict(list)
    exhausted: dict[str, str] = {}  # a line's first fault speaks for its others
    unretried = _find_unretried_errors(report.error_rows)
    for point, exception in unretried.items():
        note = _("reintenta otros errores, pero no `{error}`: añádalo a `autoretry_for` o al `except`", error=exception)
        line = _format_line(cast("NextEffect", point.effect))
        lines_by_note[note].append(_("si falla: {effect} ({faults})", effect=line, faults=describe_fault(point)))
        row = next(row for row in report.error_rows if row.point == point)
        if row.error and row.error.outcome is ErrorOutcome.FAILED:  # nothing records what is lost
            lines_by_note[note].append(describe_noted_error(row))
        if _also_follows_lost_answer(point, exception, report.error_rows):
            lines_by_note[note].append(
                _("un corte tras el efecto lanza lo mismo, así que la llamada debe ser idempotente")
            )
    listed_rows = [row for row in report.error_rows if not (is_brief and row.is_handled_well)]
    for row in listed_rows:
        if row.outcome is not CrashOutcome.NOTED or row.point in unretried or not (row.point.effect and row.error):
            continue
        line = _format_line(row.point.effect)
        note = describe_noted_error(row)
        handler_lines = [describe_failed_handler(row.error)] if row.error.failed_handler else []
        if row.error.outcome is ErrorOutcome.GAVE_UP and row.lacks_work:  # one item, whatever the number of attempts
            if row.error.left and not row.point.lets_effect_happen:
                note += "; " + _("queda: {effect}", effect=_format_line(row.error.left[-1]))
            exhausted.setdefault(line, f"{line}: {note}")
            lines_by_note[_("un error que persiste agota los reintentos")] += [exhausted[line], *handler_lines]
        else:
            lines_by_note[note] += [_("si falla: {effect}", effect=line), *handler_lines]
    for note, exceptions in _collect_losing_exceptions(report.error_rows).items():
        advice = _("reintente {errors}", errors=exceptions)
        lines_by_note[note].insert(0, advice)
    for call, note in list_call_notes(report):
        lines_by_note[note].append(_format_line(call))
    for note, lines in lines_by_note.items():
        distinct = list(dict.fromkeys(lines))
        if is_brief and len(distinct) > _BRIEF_LINES:
            distinct = shorten_list(distinct, _BRIEF_LINES - 1)
        title: Text = [Styled(_("Nota"), bold=True), " · ", quote(note)]
        yield Item(title, [*map(quote, distinct)], Tone.NEUTRAL)


def _collect_losing_exceptions(rows: Sequence[CrashRow]) -> dict[str, str]:
    """Return the exceptions to retry, for each note about work that one outside error loses."""
    names_by_note = defaultdict(set)
    for row in rows:
        is_lost = row.point.loses_accepted_work(lacks_effects=row.lacks_work)
        if is_lost and row.outcome is CrashOutcome.NOTED and row.error and row.error.outcome is ErrorOutcome.FAILED:
            names_by_note[describe_noted_error(row)].add(row.error.exception or row.error.exception_name)
    return {note: format_task_names(sorted(names)) for note, names in names_by_note.items()}


def _find_unretried_errors(rows: Sequence[CrashRow]) -> dict[CrashPoint, str]:
    """Return the exception of each outage that ends a task, although the same call is retried after another error."""
    rows = [row for row in rows if not (row.point.effect and row.point.effect.is_first_of_batch)]  # its loop goes on
    retried = {(row.point.task, row.point.effect, row.point.fault) for row in rows if row.point.is_permanent}
    exceptions = {}
    for row in rows:
        point = row.point
        retried_faults = {fault for task, effect, fault in retried if (task, effect) == (point.task, point.effect)}
        is_outage = point.fault in (Fault.REFUSED, Fault.UNAVAILABLE) and point.effect and point.effect.kind.is_seen
        if is_outage and retried_faults and point.fault not in retried_faults and row.error and row.error.exception:
            exceptions[point] = clean(row.error.exception, 120)
    return exceptions


def _also_follows_lost_answer(point: CrashPoint, exception: str, rows: Sequence[CrashRow]) -> bool:
    errors = [row.error for row in rows if row.point.effect == point.effect and row.point.lets_effect_happen]
    return any(error and error.exception == exception for error in errors)


def list_call_notes(report: DiagnosisReport) -> Iterator[tuple[RequestEffect, str]]:
    """Yield each call that deserves a note even without a fault, with that note."""
    for call in report.equal_calls:
        yield (
            call,
            _(
                "sin ningún fallo, dos copias de `{task}` hacen lo mismo: publíquela una sola vez",
                task=clean(call.task, 200),
            ),
        )
    hanging = _("una llamada puede colgarse: póngale un `timeout`, o un `soft_time_limit` a su tarea si usa prefork")
    for call in report.hanging_calls:
        yield call, hanging


def name_faults(points: Iterable[CrashPoint]) -> str:
    """Name some faults of one line. A permanent fault goes without saying if a single one is enough."""
    names = {}
    for point in points:
        if point.fault not in names or not point.is_permanent:
            names[point.fault] = describe_fault(point)
    return ", ".join(names.values())


def _format_line(effect: NextEffect | RequestEffect) -> str:
    name = describe_effect(effect.kind, effect.target)
    lines = clean(" → ".join(list_lines(effect)), 300)
    return f"{name}, {lines}" if lines else name


def _list_cells(point: CrashPoint) -> list[Text]:
    return [Untrusted(cell, LONGEST_CELL) for cell in list_point_cells(point)]


def _list_titles() -> tuple[str, str, str]:
    return _("Tarea"), _("Efecto que falla"), _("Error")
