"""Apply the rules of `excuses` to a trial, after the comparison and before a policy names the harm."""

from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.claims import Write
from celery_proof.proof.judge.excuses import (
    EXCUSES,
    Excuse,
    find_bookkeeping_rule,
    find_leftover_rule,
    get_difference_name,
)
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.points import Deviation, EffectDifference
from celery_proof.proof.model.recording import RELAY, OwnedEffect
from celery_proof.proof.model.row import ExcusedEffect


def excuse_differences(analysis: Analysis) -> Analysis:
    """Return the analysis with the differences that a rule covers moved to `excused`.

    A retry repeats `SET attempts = attempts + 1, total = total + 5`. The column `attempts` is excused, but the
    difference stays because of `total`.
    """
    remaining = []
    excused = list(analysis.excused)
    excused_names = set()
    unexcused_names = set()
    for difference in analysis.differences:
        for part in _split_by_column(difference):
            rule = _find_covering_rule(part, analysis)
            if rule is None:
                remaining.append(difference)
                unexcused_names.add(get_difference_name(part))
                continue
            excused.append(ExcusedEffect(rule.code, part.kind, part.target, part.where, part.own_line, part.changed))
            if part.deviation is Deviation.REPEATED:
                excused_names.add(get_difference_name(part))
    if excused_names:  # a new row may copy an excused counter, as into `receipts.attempt`
        writes = [write for write in analysis.claims.writes if write.value]
        excused_names |= {write.name for write in writes if find_bookkeeping_rule(write, analysis)}
    return replace(
        analysis,
        differences=list(dict.fromkeys(remaining)),
        excused=excused,
        excused_names=excused_names - unexcused_names,
    )


def list_excused(analysis: Analysis) -> list[ExcusedEffect]:
    """Return all that the rules set aside: differences, what was never compared, and what a failed request left."""
    candidates = [(effect, _find_explaining_rule(effect, analysis)) for effect in _list_passed_over(analysis)]
    has_failed_midway = analysis.evidence.failure and analysis.own_missing
    if has_failed_midway or analysis.evidence.is_unanswered:
        candidates += [(owned.effect, _explain_leftover(owned, analysis)) for owned in analysis.effects]
    excused = [
        ExcusedEffect(rule.code, effect.kind, effect.target, effect.where, effect.own_line)
        for effect, rule in candidates
        if rule
    ]
    return list(dict.fromkeys([*analysis.excused, *excused]))


def _split_by_column(difference: EffectDifference) -> list[EffectDifference]:
    """Return one difference for each changed column; the difference itself if it names none."""
    if not difference.changed:
        return [difference]
    return [replace(difference, changed=(name,)) for name in difference.changed]


def _explain_leftover(owned: OwnedEffect, analysis: Analysis) -> Excuse | None:
    """Return the rule by which a failed request may leave a cache entry or an effect of its victim, or None."""
    if owned.effect.action is Action.CACHE:
        return _find_explaining_rule(owned.effect, analysis)
    if owned.owner != analysis.victim:
        return None
    return find_bookkeeping_rule(Write(owned.effect), analysis) or find_leftover_rule(owned, analysis)


def _list_passed_over(analysis: Analysis) -> list[Effect]:
    """Return the effects that are not as in the baselines, and for which the comparison reported no difference.

    Those are the handlers' effects, harmless repeats such as a second `PUT`, and extra or missing writes to a cache.
    """
    differing = {*map(_locate, analysis.differences), *map(_locate, analysis.excused)}
    last_effects = {owned.site: owned.effect for owned in analysis.effects}
    extra = [last_effects[site] for site in analysis.count_surplus() if site.owner is not RELAY]
    usual = [owned for baseline in analysis.baselines for owned in baseline.effects]
    absent = [owned.effect for owned in usual if owned.site not in last_effects]
    return [
        *analysis.handling.effects,
        *(effect for effect in extra if effect.action is Action.CACHE or _locate(effect) not in differing),
        *(effect for effect in absent if effect.action is Action.CACHE),
    ]


def _locate(effect: Effect | EffectDifference | ExcusedEffect) -> tuple[EffectKind, str, str]:
    """Return the kind and the source lines by which an effect is matched with a difference."""
    return effect.kind, effect.where, effect.own_line


def _find_covering_rule(difference: EffectDifference, analysis: Analysis) -> Excuse | None:
    return next((rule for rule in EXCUSES if rule.covers(difference, analysis)), None)


def _find_explaining_rule(effect: Effect, analysis: Analysis) -> Excuse | None:
    return next((rule for rule in EXCUSES if rule.explains(effect, analysis)), None)
