"""Draw a request for the HTML page: a column for each task, with its effects and the crashes between them.

`render` puts the drawing above `crash_table`'s table, which has the same rows.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.report.crash_table import (
    LONGEST_CELL,
    choose_tone,
    is_harmless,
    link_causes,
    list_accepted,
    quote_outcome,
)
from celery_proof.proof.model.points import BASELINE, RequestEffect
from celery_proof.proof.model.row import CrashRow
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.wording import (
    format_effect,
    format_outcome,
    list_main_differences,
    list_point_cells,
    list_sharing_notes,
)
from comun.config.durations import spoken
from comun.i18n.language import _
from experimento.output.document import (
    Columns,
    Document,
    Emphasis,
    Item,
    Marked,
    Paragraph,
    Section,
    Steps,
    Styled,
    Text,
    Tone,
    Untrusted,
    join,
)

# A task's effects are at the positions 0, 1, 2 and so on. These offsets put a crash between two of them.
_BEFORE_EFFECT = -0.25
_AFTER_PUBLICATION = 0.1
_IN_LATER_TURN = 0.25  # a loop's effect is drawn once, and a crash in its last turn follows it


def draw_request(rows: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> Document:
    """Return a legend, and the request's tasks side by side; nothing if no crash was made."""
    crashes = [row for row in rows if row.point != BASELINE]
    if not crashes:
        return []
    columns = []
    for number, (title, task_crashes) in enumerate(_group_by_column(crashes, effects).items(), start=1):
        task = task_crashes[0].point.task if task_crashes else title
        task_effects = [effect for effect in effects if effect.task == task]
        steps = Steps(list(_list_steps(task_crashes, task_effects)))
        columns.append(Section(Styled([f"{number}. ", Untrusted(title)], bold=True), [steps]))
    return [_build_legend(crashes), Columns(columns)]


def _group_by_column(crashes: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> dict[str, list[CrashRow]]:
    """Return each task's crashes under the title of its column, from left to right."""
    columns: dict[str, list[CrashRow]] = {}
    for row in crashes:
        title = list_point_cells(row.point).task
        columns.setdefault(title, []).append(row)
    tasks_with_effects = [effect.task for effect in effects if effect.task]
    if all(task in columns for task in tasks_with_effects):
        return columns
    # With `--task`, some tasks have no crash. They get a column too, and the effects decide the order.
    return {title: columns.get(title, []) for title in (*tasks_with_effects, *columns)}


def _build_legend(crashes: Sequence[CrashRow]) -> Paragraph:
    """Return "Read each task from top to bottom. …", and the meaning of each sign that these crashes have."""
    meanings = {
        Tone.BAD: _("falta trabajo"),
        Tone.BROKEN: _("un efecto se repite"),
        Tone.UNSURE: _("con retraso, sin decidir o solo en los registros de Celery"),
        Tone.NEUTRAL: _("resultado aceptado"),
        Tone.GOOD: _("sin daño"),
    }
    used_tones = {choose_tone(row) for row in crashes}
    signs = [Marked(tone, meaning) for tone, meaning in meanings.items() if tone in used_tones]
    guide = _("Lea cada tarea de arriba abajo. Un punto es un efecto, y cada signo es una caída provocada ahí.")
    return Paragraph([guide, join("\N{EM SPACE}", signs)], Emphasis.NOTE)


def _list_steps(rows: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> Iterator[Item]:
    """Yield one task's effects and crashes in order. Neighbouring crashes that did no harm share an item."""
    positions: list[tuple[float, CrashRow | RequestEffect]] = [(_place_crash(row, rows, effects), row) for row in rows]
    positions += enumerate(effects)
    entries = [entry for _position, entry in sorted(positions, key=lambda pair: pair[0])]
    for are_harmless, neighbours in groupby(entries, key=_is_harmless_crash):
        if are_harmless:
            yield _fold_harmless([entry for entry in neighbours if isinstance(entry, CrashRow)])
            continue
        for entry in neighbours:
            if isinstance(entry, CrashRow):
                yield _describe_crash(entry)
            else:
                yield Item(Untrusted(format_effect(entry), LONGEST_CELL))


def _is_harmless_crash(entry: CrashRow | RequestEffect) -> bool:
    return isinstance(entry, CrashRow) and is_harmless(entry)


def _place_crash(row: CrashRow, rows: Sequence[CrashRow], effects: Sequence[RequestEffect]) -> float:
    """Return a crash's position among its task's `effects`, which are at 0, 1, 2 and so on."""
    step = row.point.step
    end = len(effects)
    if next_effect := row.point.effect:
        position = next((index for index, effect in enumerate(effects) if effect.site == next_effect.site), end)
        return position + (_BEFORE_EFFECT if next_effect.occurrence == 1 else _IN_LATER_TURN)

    if step is CrashStep.PUBLISHED:
        # `ship.delay()` publishes inside the body. A chain publishes its next step once the body has finished.
        earlier_rows = rows[: rows.index(row)]
        has_body_finished = any(earlier.point.step is CrashStep.FINISHED for earlier in earlier_rows)
        if not has_body_finished:
            position = next((index for index, effect in enumerate(effects) if effect.kind is EffectKind.PUBLISH), end)
            return position + _AFTER_PUBLICATION

    is_deploy = step is CrashStep.RUNNING
    if step.has_begun or is_deploy:
        return end + 1  # below all the effects
    return -1  # above them, since the body has not begun


def _fold_harmless(rows: Sequence[CrashRow]) -> Item:
    """Return one item "no harm" for several crashes, with their steps, their longest delay and their remarks."""
    steps = dict.fromkeys(_name_step(row) for row in rows)
    details = [join(" · ", steps)]
    if longest_delay := max(row.held for row in rows):  # "the message waits up to 5 min"
        details.append(_("el mensaje espera hasta {time}", time=spoken(longest_delay)))
    remarks = [format_outcome(row) for row in rows if row.leftovers or row.needed_later_request]
    remarks += [note for row in rows for note in list_sharing_notes(row)]
    details += [Untrusted(remark, LONGEST_CELL) for remark in dict.fromkeys(remarks)]
    return Item(_("sin daño"), details, Tone.GOOD)


def _describe_crash(row: CrashRow) -> Item:
    """Return an item such as "lost · started · the worker dies", with its effects and "Cause: …" below it."""
    # The effects get their own lines. A compared row without any would read "only in Celery's records".
    row_without_effects = replace(row, effects=(), is_compared=row.is_only_in_records)
    outcome = Styled(quote_outcome(format_outcome(row_without_effects)), bold=True)
    fault = _name_step(row)
    if row.point.trial.spec.is_kill:
        fault += " · " + _("muere el {process}", process=list_point_cells(row.point).victim)

    details: list[Text] = [Untrusted(text, LONGEST_CELL) for text in (*list_main_differences(row), *list_accepted(row))]
    if causes := link_causes(row):
        details.append([_("Causa"), ": ", causes])
    return Item([outcome, f" · {fault}"], details, choose_tone(row))


def _name_step(row: CrashRow) -> str:
    """Return when a crash came, such as "body finished" or "during a deploy"."""
    return _("durante un despliegue") if row.point.step is CrashStep.RUNNING else _(row.point.step.spec.title)
