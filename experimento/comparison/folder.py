"""Read a folder of runs as a history, excluding those that are not comparable with the latest."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from comun.i18n.language import _
from comun.text import clean
from experimento.comparison import comparability
from experimento.comparison.aspects import Aspect
from experimento.comparison.history import MIN_HISTORY, Stretch, split_history
from experimento.comparison.repetition import Key, collect_figures, select_common_figures
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import has_unknowns
from experimento.output.terminal import echo
from experimento.runs import records, run_folder
from experimento.runs.run_folder import Run

_LONGEST = 4_000  # maximum characters of a warning


@dataclass(frozen=True, slots=True)
class _HistoryEntry:
    started: int
    run: Run  # without its requests: a history may have hundreds of runs
    figures: dict[Key, list[float]]
    has_unknowns: bool


def read_history(folders: Iterable[Path], changed: set[Aspect]) -> tuple[list[Run], list[Stretch]]:
    """Return the comparable runs in time order, and the stretches between their change points.

    A run is comparable if it differs from the latest one only in the `changed` aspects. Excluded runs are reported on
    stderr with the reason. No stretches are returned if fewer than SHORTEST runs remain. Raises UnreadableRun.
    """
    entries_by_name = [(folder.name, _read_entry(folder)) for folder in folders]
    if unusable := [name for name, entry in entries_by_name if entry is None]:
        warning = _(
            "Fuera de la comparación: {names}. Nadie preguntó, no se dejó entrar a nadie o la carga se abandonó.",
            names=", ".join(unusable),
        )
        echo(clean(warning, _LONGEST), err=True)
    if doubtful := [name for name, entry in entries_by_name if entry and entry.has_unknowns]:
        warning = _(
            "Fuera de la comparación: {names}. De algunas peticiones no se sabe cómo o cuándo terminaron.",
            names=", ".join(doubtful),
        )
        echo(clean(warning, _LONGEST), err=True)
    entries = sorted(
        (entry for _name, entry in entries_by_name if entry and not entry.has_unknowns), key=lambda entry: entry.started
    )
    comparable = []
    excluded = dict[Aspect, list[str]]()
    for entry in entries:
        differing = comparability.find_differences([entries[-1].run, entry.run]).keys() - changed
        if differing:
            excluded.setdefault(min(differing, key=list(Aspect).index), []).append(entry.run.name)
        else:
            comparable.append(entry)
    for aspect, names in excluded.items():
        warning = _(
            "Fuera de la comparación: {names}. {why} que la última.", names=", ".join(names), why=aspect.differs
        )
        echo(clean(warning, _LONGEST), err=True)
    runs = [entry.run for entry in comparable]
    return runs, split_history(select_common_figures([entry.figures for entry in comparable])) if len(
        comparable
    ) >= MIN_HISTORY else []


def _read_entry(folder: Path) -> _HistoryEntry | None:
    run = run_folder.read_run(folder)
    if not run.counted or records.is_denied(run.records) or run.plan.get("abandoned"):
        return None
    return _HistoryEntry(
        run.records[0].intended,
        replace(run, records=[], trails={}),
        collect_figures([measure_run(run)]),
        has_unknowns(run),
    )
