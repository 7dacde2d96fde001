"""Present what the judge's rules set aside, and what the proof removed."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from celery_proof.diagnosis.report.crash_table import LONGEST_CELL
from celery_proof.diagnosis.report.risk_text import quote
from celery_proof.proof.judge.excuses import EXCUSES, Excuse
from celery_proof.proof.model.row import CrashRow, ExcusedEffect
from celery_proof.proof.wording import describe_effect, describe_expired_key
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from experimento.judgement.wording import capitalise_first
from experimento.output.document import Bullets, Item, OnPage, Section, Text, Untrusted


def build_excuses(rows: Sequence[CrashRow]) -> OnPage:
    """List each rule with its effects. The text formats have only the rules that guess by a name."""
    items = {}
    for rule in EXCUSES:
        if lines := list(_describe_effects(rule, rows)):
            items[rule] = Item(quote(capitalise_first(_(rule.title))), lines)
    guesses = [item for rule, item in items.items() if rule.is_guess]
    title = _("Qué no se contó como daño")
    return OnPage([Section(title, [Bullets([*items.values()])])], [Section(title, [Bullets(guesses)])])


def build_key_changes(rows: Sequence[CrashRow], *, has_unsafe_agent: bool) -> list[Section]:
    """List the keys that the proof removed from Redis, and those that it had to leave although a result needed that."""
    removed = {key.name: key for row in rows for key in row.expired_keys}
    kept = {key.name: key for row in rows for key in row.kept_keys}
    if has_unsafe_agent:
        kept_title = _("Sin borrar, así que hay resultados sin decidir. Actualice celery_accounting")
    else:
        kept_title = _("Sin borrar, así que hay resultados sin decidir. Pueden ser de otro cliente")
    groups = {_("Borradas antes de caducar. Las creó una petición de la prueba"): removed, kept_title: kept}
    items = [
        Item(title, [quote(describe_expired_key(key)) for key in keys.values()])
        for title, keys in groups.items()
        if keys
    ]
    return [Section(_("Claves de Redis"), [Bullets(items)])] if items else []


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
