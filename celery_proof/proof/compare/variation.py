"""Find the values that vary without any fault, although the baselines happened to agree on them.

Both baselines greet with "Hello", and a trial with "Hi". So the proof ends with some *controls*: more requests without
a fault, one after another. If their greeting varies too, trials are also compared with *variants*: copies of a baseline
with the controls' greetings. A variant has that baseline's effects and rows, so it changes no usual count.

A variant therefore excuses no missing or repeated effect. Nor does it excuse a second run that replaces the value which
the first run stored.
"""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from difflib import SequenceMatcher
from itertools import pairwise

from celery_accounting.effects.record import Effect, RowChange
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.recording import WEB, OwnedEffect, Recording


def list_variants(baseline: Recording, controls: Sequence[Observation]) -> list[Recording]:
    """Return the distinct copies of a baseline in which each value that varies by itself is a control's."""
    control_effects = [_index_effects(_list_own_effects(control)) for control in controls]
    variants: list[list[OwnedEffect]] = [[] for _control in controls]
    for key, (owner, usual) in _index_effects(baseline.effects).items():
        samples = [owned.effect for owned in _select_samples(key, control_effects)]
        effects = _vary_effect(usual, samples) if samples else [usual] * len(controls)
        for variant, effect in zip(variants, effects, strict=True):
            variant.append(OwnedEffect(owner, effect))

    distinct: list[list[OwnedEffect]] = []
    for variant in variants:
        if variant != baseline.effects and variant not in distinct:
            distinct.append(variant)
    return [baseline._replace(effects=effects) for effects in distinct]


def _varies_by_itself[T](usual: T, samples: Sequence[T]) -> bool:
    """Return whether a value that two requests had agreed on gave way to an unusual one, with no fault in between.

    The controls follow the trials, so it is not enough that they differ from the baseline. If that has 0:

        0 1        varies, as a random choice does
        3 3 4      varies, as a clock does
        7 7 7      may be a trial's lasting damage
        7 8 9      may be damage that grows
        7 7 0 0    may be damage that heals
    """
    seen = [usual]
    for value, next_value in pairwise(samples):
        if value in seen and next_value not in (value, usual):
            return True
        seen.append(value)
    return False


def _vary_value[T](usual: T, samples: Sequence[T]) -> Sequence[T]:
    """Return a value as each variant has it. The other `_vary` functions do the same for larger parts."""
    return samples if _varies_by_itself(usual, samples) else [usual] * len(samples)


def _vary_effect(usual: Effect, samples: Sequence[Effect]) -> list[Effect]:
    contents = _vary_words(usual.content, [sample.content for sample in samples])
    values = _vary_fields(usual.values, [sample.values for sample in samples])
    parts = _vary_fields(usual.parts, [sample.parts for sample in samples])
    sample_rows = [_index_rows(sample) for sample in samples]
    rows = []
    for key, row in _index_rows(usual).items():
        counterparts = _select_samples(key, sample_rows) or [row] * len(samples)
        rows.append(_vary_row(row, counterparts))

    effects = []
    for number in range(len(samples)):
        changes = [versions[number] for versions in rows] if rows else usual.changes
        effects.append(
            usual._replace(content=contents[number], values=values[number], parts=parts[number], changes=changes)
        )
    return effects


def _vary_row(usual: RowChange, samples: Sequence[RowChange]) -> list[RowChange]:
    if usual.after is None:  # a deleted row has no new values
        return [usual] * len(samples)
    # An update that stores 0 over 0 leaves that column out of `after`.
    columns = [*usual.after, *(usual.before or ())]
    values = _vary_fields(usual.after, [sample.after or {} for sample in samples], columns)
    parts = _vary_fields(usual.parts, [sample.parts for sample in samples])
    steps = _vary_fields(usual.steps, [sample.steps for sample in samples])
    amounts = _vary_fields(usual.amounts, [sample.amounts for sample in samples])
    return [
        usual._replace(after=values[number], parts=parts[number], steps=steps[number], amounts=amounts[number])
        for number in range(len(samples))
    ]


def _vary_fields[T](
    usual: Mapping[str, T], samples: Sequence[Mapping[str, T]], names: Sequence[str] = ()
) -> list[dict[str, T]]:
    """Return the fields of each variant. Only those in `names` are kept, by default the usual ones."""
    variants: list[dict[str, T]] = [{} for _sample in samples]
    for name in names or usual:
        values = _vary_value(usual.get(name), [sample.get(name) for sample in samples])
        for variant, value in zip(variants, values, strict=True):
            if value is not None:
                variant[name] = value
    return variants


def _vary_words(usual: Sequence[str], samples: Sequence[Sequence[str]]) -> list[tuple[str, ...]]:
    """Return the words of each variant. Each varies alone, so that a random greeting excuses no wrong amount."""
    aligned_samples = [_align_words(usual, sample) for sample in samples]
    variants: list[list[str]] = [[] for _sample in samples]
    for position, usual_phrase in enumerate(_align_words(usual, usual)):
        phrases = _vary_value(usual_phrase, [aligned[position] for aligned in aligned_samples])
        for variant, phrase in zip(variants, phrases, strict=True):
            variant.extend(phrase)
    return list(map(tuple, variants))


def _align_words(usual: Sequence[str], words: Sequence[str]) -> list[list[str]]:
    """Return what a message has before each usual word, in that word's place, and after the last one.

    If "Hello Ana" is usual, "Good morning Ana" gives [], [Good], [morning], [Ana], [].
    """
    phrases: list[list[str]] = [[]]
    for _tag, usual_start, usual_end, start, end in SequenceMatcher(a=usual, b=words, autojunk=False).get_opcodes():
        remaining = list(words[start:end])
        for _usual_word in range(usual_start, usual_end):
            phrases += [remaining[:1], []]
            del remaining[:1]
        phrases[-1] += remaining
    return phrases


def _select_samples[T](key: Hashable, controls: Sequence[Mapping[Hashable, T]]) -> list[T]:
    """Return each control's counterpart of an effect or a row, or none at all if some control lacks it."""
    if all(key in control for control in controls):
        return [control[key] for control in controls]
    return []


def _list_own_effects(control: Observation) -> list[OwnedEffect]:
    effects = []
    for operation in control.operations:
        owner = control.own_tasks.get(operation.task) if operation.task else WEB
        if operation.has_ended and owner is not None:
            effects += [OwnedEffect(owner, effect) for effect in operation.effects]
    return effects


def _index_effects(effects: Sequence[OwnedEffect]) -> dict[Hashable, OwnedEffect]:
    return _index_from_end(effects, [owned.site for owned in effects])


def _index_rows(effect: Effect) -> dict[Hashable, RowChange]:
    rows = effect.changes or ()
    return _index_from_end(rows, [(row.table, row.before is None, row.after is None) for row in rows])


def _index_from_end[T](items: Sequence[T], groups: Sequence[Hashable]) -> dict[Hashable, T]:
    """Return the items in order, by their group and by how many of that group follow them.

    So the last turns of two loops match. In a loop over a growing table, those have the request's own row.
    """
    following = Counter(groups)
    indexed: dict[Hashable, T] = {}
    for item, group in zip(items, groups, strict=True):
        following[group] -= 1
        indexed[group, following[group]] = item
    return indexed
