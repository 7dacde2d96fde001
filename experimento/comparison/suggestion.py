"""Suggest `compare` after a run that follows a change of code, settings or services."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from comun.i18n import language
from comun.i18n.language import _
from comun.quoting import quote_argument
from comun.text import clean
from experimento.comparison.aspects import Aspect
from experimento.comparison.comparability import find_differences
from experimento.comparison.differences import compare_experiments
from experimento.comparison.sides import find_runs_by_fault
from experimento.comparison.system_files import list_some
from experimento.output.terminal import shorten_path
from experimento.reports.formats import SUMMARY
from experimento.runs import records
from experimento.runs.edits import has_code_beside_roles, list_edits
from experimento.runs.models import Reconciliation
from experimento.runs.run_folder import Run

_MOST_SEARCHED = 100  # earlier folders
_LONGEST = 1_000  # characters of the list of changes
_DATED_NAME = "[0-9]*-[0-9]*-*"  # such names sort by time
RunsByFault = dict[str, Run]


def suggest_comparison(folder: Path) -> str:
    """Return a sentence and the command that compares a new run with the last one like it; "" if nothing changed.

    `folder` is that of a load or of a `faults run`.
    """
    runs = _read_conditions(folder)
    if not runs:
        return ""
    earlier_tests = _iter_earlier_tests(folder, runs)
    latest_folder, latest_runs = next(earlier_tests, (folder, runs))
    changed = _find_changes(latest_runs, runs)
    by_fault = [compare_experiments([latest_runs[fault]], [run]) for fault, run in runs.items()]
    names = [name for differences in by_fault for name in differences.files]
    names += [difference.name for differences in by_fault for difference in differences.of_system]
    if names:
        listed = clean(list_some(list(dict.fromkeys(names))), _LONGEST)
        what = _("Desde la última prueba como esta cambió: {names}.", names=listed)
    elif Aspect.SETTINGS in changed:
        what = _("Los ajustes cambiaron desde la última prueba como esta.")
    else:
        return ""
    sentence = _("{what} Para ver el antes y el después en una página:", what=what)
    lines = [sentence, _spell_command(latest_folder, folder, changed)]

    # The latest run may be a failed attempt at the same tactic, which would exaggerate what the tactic buys.
    if _has_edits(latest_runs) and _has_edits(runs):
        for earlier_folder, earlier_runs in earlier_tests:
            if not _has_edits(earlier_runs):
                lines.append(_introduce_unedited(earlier_runs))
                lines.append(_spell_command(earlier_folder, folder, {Aspect.CODE, *_find_changes(earlier_runs, runs)}))
                break
    return "\n".join(lines)


def _iter_earlier_tests(folder: Path, runs: RunsByFault) -> Iterator[tuple[Path, RunsByFault]]:
    """Yield the earlier folders that have the same faults and load, the latest first."""
    earlier_folders = [path for path in folder.parent.glob(_DATED_NAME) if path.name < folder.name]
    for earlier_folder in sorted(earlier_folders, reverse=True)[:_MOST_SEARCHED]:
        earlier_runs = _read_conditions(earlier_folder)
        if _is_same_test(earlier_runs, runs):
            yield earlier_folder, earlier_runs


def _find_changes(earlier: RunsByFault, later: RunsByFault) -> set[Aspect]:
    return {aspect for fault in later for aspect in find_differences([earlier[fault], later[fault]])}


def _has_edits(runs: RunsByFault) -> bool:
    return any(list_edits(run.plan.get("made_with", {})) for run in runs.values())


def _introduce_unedited(runs: RunsByFault) -> str:
    provenances = [run.plan.get("made_with", {}) for run in runs.values()]
    if all("code" in made_with and not has_code_beside_roles(made_with) for made_with in provenances):
        return _("O frente al código original:")
    return _("O frente a la última prueba en la que no consta código editado:")


def _read_conditions(folder: Path) -> RunsByFault:
    """Return a folder's runs without their requests; nothing if one is unfinished or unreadable."""
    with suppress(records.UnreadableRun, OSError):
        runs = {}
        for fault, paths in find_runs_by_fault([folder]).items():
            if len(paths) != 1:  # a fault that failed, or the probes of `capacity`
                return {}
            (path,) = paths
            plan = records.read_plan(path)
            if plan.get("interrupted") or not (path / SUMMARY).exists():
                return {}
            reconciliation = records.read_model(path / records.RECONCILIATION, Reconciliation)
            runs[fault] = Run(path.name, [], reconciliation=reconciliation, plan=plan)
        return runs
    return {}


def _is_same_test(earlier: RunsByFault, later: RunsByFault) -> bool:
    """Return whether both have the same faults and load. A new CHECK_DEADLINE is a change to compare, not a load."""
    if earlier.keys() != later.keys():
        return False
    for fault, run in later.items():
        with_old_deadline = replace(run, plan={**run.plan, "deadline": earlier[fault].deadline})
        if Aspect.LOAD in find_differences([earlier[fault], with_old_deadline]):
            return False
    return True


def _spell_command(before: Path, after: Path, changed: set[Aspect]) -> str:
    words = [str(shorten_path(folder)) for folder in (before, after)]
    for aspect in Aspect:
        if aspect in changed:
            words += ["--changed", aspect.value]  # the English name needs no quotes, and works in every language
    return f"{language.command()} compare {' '.join(map(quote_argument, words))}"
