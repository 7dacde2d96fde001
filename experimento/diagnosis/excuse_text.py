"""Present what the judge's rules set aside."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from experimento.diagnosis.crash_table import LONGEST_CELL
from experimento.diagnosis.risk_text import quote
from experimento.judgement.wording import capitalise_first
from experimento.output.document import Bullets, Item, OnPage, Section, Text, Untrusted
from experimento.proof.judge.excuses import EXCUSES, Excuse
from experimento.proof.model.row import CrashRow, ExcusedEffect
from experimento.proof.wording import describe_effect


def build_excuses(rows: Sequence[CrashRow]) -> OnPage:
    """List each rule with its effects. The text formats have only the rules that guess by a name."""
    items = {}
    for rule in EXCUSES:
        if lines := list(_describe_effects(rule, rows)):
            items[rule] = Item(quote(capitalise_first(_(rule.title))), lines)
    guesses = [item for rule, item in items.items() if rule.is_guess]
    title = _("Qué no se contó como daño")
    return OnPage([Section(title, [Bullets([*items.values()])])], [Section(title, [Bullets(guesses)])])


def _describe_effects(rule: Excuse, rows: Sequence[CrashRow]) -> Iterator[Text]:
    """Yield each effect that a rule set aside, with its columns, its lines and its number of trials."""
    points = defaultdict(set)
    columns: dict[ExcusedEffect, set[str]] = defaultdict(set)
    for row in rows:
        for effect in (effect for effect in row.excused if effect.rule == rule.code):
            statement = replace(effect, changed=())
            points[statement].add(row.point)
            columns[statement] |= set(effect.changed)
    for effect, trials in points.items():
        name = describe_effect(effect.kind, ", ".join(sorted(columns[effect])) or effect.target)
        lines = " → ".join(filter(None, (effect.own_line, effect.where)))
        values = {"effect": f"{name}, {lines}" if lines else name, "n": count(len(trials))}
        text = ngettext("{effect}: en {n} ensayo", "{effect}: en {n} ensayos", len(trials), **values)
        yield Untrusted(text, LONGEST_CELL)
