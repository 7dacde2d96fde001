"""Find the runs of each side of a comparison, in folders of `load` or of `faults run`, and compare them."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import NotRequired, TypedDict

from experimento.comparison.repetition import compare_runs
from experimento.comparison.two_runs import Figure, compare_two_runs
from experimento.judgement.measures import Measures, measure_run
from experimento.runs import records
from experimento.runs.run_folder import Run, read_run
from experimento.runs.validation import Integer, Text

NO_FAULT = ""  # stands for the fault's name in a comparison of loads
_FAULTS = "faults.json"
_RECORDS = "records*.jsonl"


class StoredFault(TypedDict):
    """What a row of `faults.json` adds to the files of its run. Times are microseconds."""

    fault: Text
    exit: Integer
    shortfalls: NotRequired[list[Text]]
    injected: NotRequired[Integer]  # these three are absent if the fault could not be injected or undone
    undone: NotRequired[Integer]
    recovery: NotRequired[Integer | None]
    recovers: NotRequired[Integer]  # the time that the recovery was allowed
    is_unconfirmed: NotRequired[bool]  # nothing showed that `inject` broke anything
    unmeasured: NotRequired[list[Text]]


class _StoredFaults(TypedDict):
    faults: list[StoredFault]


@dataclass(frozen=True)
class ComparedRun:
    """A run on one side of a comparison."""

    run: Run
    fault: StoredFault | None  # None unless `faults run` made it

    @cached_property
    def measures(self) -> Measures:
        return measure_run(self.run)


@dataclass(frozen=True, slots=True)
class RunComparison:
    """The runs before and after a change, under one fault or none, and the figures that compare them."""

    fault_name: str
    before: Sequence[ComparedRun]
    after: Sequence[ComparedRun]
    figures: Sequence[Figure]

    @property
    def runs(self) -> list[Run]:
        return [compared.run for compared in (*self.before, *self.after)]

    @property
    def names(self) -> tuple[str, str]:
        """The name of each side in a table."""
        prefix = f"{self.fault_name}/" if self.fault_name else ""
        before, after = ([prefix + compared.run.name for compared in side] for side in (self.before, self.after))
        return ", ".join(before), ", ".join(after)


def compare_folders(fault_name: str, before: Sequence[Path], after: Sequence[Path]) -> RunComparison:
    """Read and compare one run a side, or several. Raises UnreadableRun."""
    runs_before = [_read_compared_run(folder) for folder in before]
    runs_after = [_read_compared_run(folder) for folder in after]
    first = [compared.measures for compared in runs_before]
    second = [compared.measures for compared in runs_after]
    figures = compare_two_runs(first[0], second[0]) if len(first) == 1 else compare_runs(first, second)
    return RunComparison(fault_name, runs_before, runs_after, figures)


def find_runs_by_fault(paths: Sequence[Path]) -> dict[str, list[Path]]:
    """Return the run folders by the name of their fault. Raises UnreadableRun.

    A path is a run, the folder of one `faults run`, or a folder of either. A fault that could not be injected has none.
    """
    runs: dict[str, list[Path]] = {}
    for folder in map(records.find_folder, paths):
        loads = _list_runs(folder)
        fault_files = sorted([*folder.glob(_FAULTS), *folder.glob(f"*/{_FAULTS}")])
        if loads or not fault_files:
            runs.setdefault(NO_FAULT, []).extend(loads or [folder])  # reading an empty folder says what it lacks
            continue
        for file in fault_files:
            for name, fault in _read_faults(file).items():
                runs.setdefault(name, []).extend(_list_runs(file.parent / name) if "injected" in fault else [])
    return runs


def _list_runs(folder: Path) -> list[Path]:
    if any(folder.glob(_RECORDS)):
        return [folder]
    return sorted({path.parent.resolve() for path in folder.glob(f"*/{_RECORDS}")})


def _read_compared_run(folder: Path) -> ComparedRun:
    fault_folder = folder.parent
    is_of_fault = (fault_folder / records.POINTER).is_file()
    faults = _read_faults(fault_folder.parent / _FAULTS) if is_of_fault else {}
    return ComparedRun(read_run(folder), faults.get(fault_folder.name))


def _read_faults(file: Path) -> dict[str, StoredFault]:
    """Return the rows of `faults.json` by the name of their folder. A second `broker-kill` is in `broker-kill-2`."""
    document = records.read_model(file, _StoredFaults)
    faults: dict[str, StoredFault] = {}
    for fault in document["faults"] if document else ():
        name = fault["fault"]
        times = 1 + sum(earlier["fault"] == name for earlier in faults.values())
        faults[name if times == 1 else f"{name}-{times}"] = fault
    return faults
