"""Give each effect of a report the application's lines between its task and its call."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace

from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.points import EffectDifference, NextEffect, RequestEffect
from celery_proof.proof.model.recording import list_effects
from celery_proof.proof.model.row import CrashRow


def add_frames(report: DiagnosisReport, usual: UsualRequest) -> DiagnosisReport:
    """Return a report whose effects have their `frames`.

    A task calls `notify`, which posts through a wrapper around `requests`. The line to fix is that of `notify`.
    """
    stacks = _Stacks(usual)
    return replace(
        report,
        crashes=tuple(map(stacks.trace_row, report.crashes)),
        request_effects=stacks.trace_all(report.request_effects),
        hanging_calls=stacks.trace_all(report.hanging_calls),
    )


class _Stacks:
    """The call stacks of the requests without a fault, each from the outside in."""

    def __init__(self, usual: UsualRequest) -> None:
        self._by_last_line: dict[str, set[tuple[str, ...]]] = defaultdict(set)
        for baseline in usual.baselines:
            for effect in list_effects([*baseline.observation.calls, *baseline.observation.queries]):
                self._by_last_line[effect.where].add(tuple(reversed(effect.stack)))

    def trace_row(self, row: CrashRow) -> CrashRow:
        point = row.point
        return replace(
            row,
            point=replace(point, effect=point.effect and self._trace(point.effect)),
            effects=self.trace_all(row.effects),
            leftovers=self.trace_all(row.leftovers),
            error=row.error and replace(row.error, left=self.trace_all(row.error.left)),
            worst_case=row.worst_case and self.trace_row(row.worst_case),
        )

    def trace_all[Effect: (EffectDifference, NextEffect, RequestEffect)](
        self, effects: Iterable[Effect]
    ) -> tuple[Effect, ...]:
        return tuple(map(self._trace, effects))

    def _trace[Effect: (EffectDifference, NextEffect, RequestEffect)](self, effect: Effect) -> Effect:
        """If several stacks fit an effect's lines, it gets only the frames that they all have."""
        first_line = effect.own_line or effect.caller
        known_lines = {first_line, effect.caller or first_line}
        stacks = sorted(stack for stack in self._by_last_line[effect.where] if known_lines.issubset(stack))
        chains = [stack[stack.index(first_line) + 1 : -1] for stack in stacks]
        return replace(effect, frames=_select_common_lines(chains))


def _select_common_lines(chains: Sequence[Sequence[str]]) -> tuple[str, ...]:
    if not chains:
        return ()
    return tuple(line for line in chains[0] if all(line in chain for chain in chains))
