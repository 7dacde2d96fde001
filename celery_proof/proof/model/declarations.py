"""What the experiment file says about an application, in place of a measured time or a guess from a name."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

from celery_accounting.effects.record import EffectKind
from celery_proof.proof.model.names import Guess
from experimento.system.file.schema import Application, Treatment


@dataclass(frozen=True, slots=True)
class Declarations:
    """The keys of `[app]` that the judge reads, and what the settings predict. They are stored with the evidence."""

    is_long_by_task: Mapping[str, bool] = field(default_factory=dict)
    treatments: Mapping[str, Treatment] = field(default_factory=dict)  # by the name of an effect, or by its kind
    is_lost_work_high: bool = False  # stored evidence omits it if it is False
    redelivered_tasks: frozenset[str] = frozenset()  # those whose redelivery without any fault is a high risk

    @classmethod
    def from_table(cls, app: Application | None) -> Self:
        if app is None:
            return cls()
        is_long_by_task = {task: task in app.long_tasks for task in (*app.long_tasks, *app.brief_tasks)}
        return cls(is_long_by_task, app.treat_as, is_lost_work_high=app.lost_work == "high")

    def find_treatment(self, kind: EffectKind, target: str) -> Treatment | None:
        return self.treatments.get(f"{kind} {target}") or self.treatments.get(kind.value)

    def is_work_column(self, table: str, column: str) -> bool:
        """Return whether the file has an entry such as `treat_as."sql jobs.error_rate" = "work"`."""
        return self.treatments.get(f"{EffectKind.SQL} {table}.{column}") == "work"

    def guess_column(self, guess: Guess, table: str, column: str) -> bool:
        """Return whether a column's name fits a guess, unless the file overrules it."""
        return guess.fits(column) and not self.is_work_column(table, column)
