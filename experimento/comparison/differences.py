"""Compare everything that two sides recorded, and tell a change of the test from the change under test."""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from pathlib import PureWindowsPath
from typing import Any, NamedTuple

from comun.config import receptor_model
from comun.i18n.language import N_, _
from comun.messages import AVAILABILITY
from comun.secrets import MASK
from comun.text import clean
from experimento.comparison import comparability
from experimento.comparison.aspects import Aspect
from experimento.comparison.comparability import format_value, get_provenance, is_suite_tested, read_aspect
from experimento.comparison.key_classes import KeyClass, classify, find_class
from experimento.comparison.system_files import iter_uncompared_files, list_changed_files, list_digests
from experimento.runs.edits import lacks_named_files
from experimento.runs.events import EventKind
from experimento.runs.file_entries import (
    UNKNOWN_VALUE,
    differ_only_in_masks,
    is_request_key,
    read_entries,
    read_service_digest,
)
from experimento.runs.models import FileEntry, Provenance
from experimento.runs.records import ConnectionMode
from experimento.runs.run_folder import Run

_ABSENT = "—"
_LONGEST = 100  # characters of a value
_CONTEXT = 30  # characters that a shortened value keeps before its first difference
_MODEL = "RECEPTOR_MODEL"
_AVAILABILITY = "RECEPTOR_AVAILABILITY"
_API_PROCESSES = "run.made_with.api_processes"  # `up` chooses their number by the code, so it is part of an edit
_MONITOR_SOURCE_KEYS = ("monitor.log", "monitor.command", "monitor.database", "monitor.url", "monitor.target")
_REQUEST_FILE_KEYS = ("put.body_file", "put.files", "put.parts", "setup.body_file", "setup.files", "setup.parts")
# The program of a command, or the script that it gives to an interpreter.
_SCRIPT = re.compile(
    r"""(?:^|[;&|])\s*(?:\w+=\S*\s+)*(?:sudo\s+)?"""
    r"""(?:(?:\S*/)?(?:\w{0,2}sh|py(?:thon[\d.]*)?|node|powershell)\s+(?:-\S+\s+)*)?["']?(?:\./)?([^\s"';&|]+)"""
)
# A difference in the first key is only a consequence of one in any of the others.
_CONSEQUENCES = {
    "run.request": ("put.url", "put.method", "put.task", "put.command"),
    "run.receptor_availability": (_AVAILABILITY, _MODEL),
    _API_PROCESSES: ("MONITOR_WORKERS",),
}
_ITEM_LABELS = {"fault": N_("{key} del fallo «{name}»"), "process": N_("{key} del proceso «{name}»")}


class Difference(NamedTuple):
    """A value that is not the same in all runs. The runs of a side that disagree are joined with " ≠ "."""

    name: str  # translated
    before: str  # masked and short; "—" if it is absent or has its default
    after: str


@dataclass(frozen=True, slots=True)
class Differences:
    """What differs between two sides."""

    of_test: list[Difference]  # the test itself changed
    of_system: list[Difference]  # the change under test
    files: list[str]  # the system's files, or the suite's edited ones, that were changed, added or removed
    unrecorded: list[str]  # translated noun phrases for what some run did not record
    is_only_monitor_timing: bool = False  # nothing of the system differs but `period`
    uncompared: list[str] = field(default_factory=list)  # translated phrases: files, and why they were not compared


class _Subject(NamedTuple):
    """Something that can differ."""

    key: str  # its class is that of this key
    item: str = ""  # which one, if the key has several values, as in a repeated table


class _Value(NamedTuple):
    label: str  # the name of its subject
    text: str | None  # None: unknown
    digest: str | None = None  # of a command or a request: `KEY:DIGEST`, or empty without a key


_Values = dict[_Subject, _Value]


class _Row(NamedTuple):
    subject: _Subject
    label: str
    values: list[_Value]  # by run


class _Change(NamedTuple):
    subject: _Subject
    label: str
    texts: list[str | None]  # by run


def compare_experiments(before: Sequence[Run], after: Sequence[Run]) -> Differences:
    """Return the differences between two sides. A value that a run did not record is no difference."""
    runs = [*before, *after]
    files = sorted({*list_changed_files(runs), *map(clean, comparability.list_edited_files(runs))})
    rows = [row for read in _READERS for row in _iter_rows([read(run) for run in runs])]
    changes = [_Change(row.subject, row.label, _tell_apart(row)) for row in rows]
    changes = [change for change in changes if len(_list_known(change.texts)) > 1]
    masked = [_("lo enmascarado de {name}", name=row.label) for row in rows if _may_hide_change(row)]
    changes += _iter_code_changes(runs, len(before), has_files=bool(files))
    changes += _iter_test_file_changes(runs, files)

    distinct = [change for change in changes if not _is_redundant(change, changes, runs)]
    of_test = [change for change in distinct if _decide_class(change.subject, distinct, runs) is KeyClass.TEST]
    of_system = [change for change in distinct if _decide_class(change.subject, distinct, runs) is KeyClass.SYSTEM]
    system_keys = {change.subject.key for change in of_system}
    return Differences(
        [_describe(change, len(before)) for change in of_test],
        [_describe(change, len(before)) for change in of_system],
        files,
        [*_list_unrecorded(runs), *map(clean, masked)],
        is_only_monitor_timing=system_keys == {"monitor.period"} and not files,
        uncompared=[*map(clean, iter_uncompared_files(runs))],
    )


def list_uncompared_request_parts(runs: Sequence[Run]) -> list[str]:
    """Return the parts of requests whose names agree, and whose values no common key can compare."""
    rows = _iter_rows([_read_file(run) for run in runs])
    return [row.label for row in rows if is_request_key(row.subject.key) and _may_hide_change(row)]


def _iter_rows(recorded: Sequence[_Values | None]) -> Iterator[_Row]:
    """Yield each subject with its value in each run. None stands for a run that recorded none of these subjects."""
    labels = {subject: value.label for values in recorded for subject, value in (values or {}).items()}
    for subject, label in labels.items():
        absent = _Value(label, _ABSENT)
        unknown = _Value(label, None)
        yield _Row(subject, label, [unknown if values is None else values.get(subject, absent) for values in recorded])


def _tell_apart(row: _Row) -> list[str | None]:
    """Return a text for each value, such that only those that differ have different ones, in spite of their masks."""
    values = row.values
    texts = [value.text for value in values]
    if not _have_comparable_digests(values):
        return [] if _may_hide_change(row) else texts
    digests = [value.digest for value in values]
    if len(_list_known(digests)) == 1:
        return []
    if len(_list_known(digests)) == len(_list_known(texts)):
        return texts
    variants = comparability.name_variants(digests)
    return [text and f"{text} ({variant})" for text, variant in zip(texts, variants, strict=True)]


def _have_comparable_digests(values: Sequence[_Value]) -> bool:
    keys = {(value.digest or "").partition(":")[0] for value in values if value.text is not None}
    return len(keys) == 1 and all(keys)


def _may_hide_change(row: _Row) -> bool:
    """Return whether values can differ only under their masks, and no common key shows if they do."""
    known = [value for value in row.values if value.text is not None]
    if len(known) < 2 or all(value.digest is None for value in known) or _have_comparable_digests(known):
        return False
    texts = _list_known([value.text for value in known])
    return _ABSENT not in texts and any(MASK in text for text in texts) and differ_only_in_masks(row.subject.key, texts)


def _list_known(texts: Sequence[str | None]) -> list[str]:
    return list(dict.fromkeys(text for text in texts if text is not None))


def _decide_class(subject: _Subject, changes: Sequence[_Change], runs: Sequence[Run]) -> KeyClass:
    key_class = classify(subject.key)
    if subject.key.startswith("monitor.") and not any(map(_list_fault_names, runs)):
        return KeyClass.NONE  # a load without a fault does not read the monitor
    if key_class is KeyClass.MONITOR:
        has_other_source = any(change.subject.key in _MONITOR_SOURCE_KEYS for change in changes)
        return KeyClass.SYSTEM if has_other_source else KeyClass.TEST
    if key_class is KeyClass.TARGET:
        was_hit = any(_get_fault_argument(run, "process") == subject.item for run in runs)
        return KeyClass.TEST if was_hit else KeyClass.SYSTEM
    if key_class is KeyClass.RECEPTOR:
        return KeyClass.TEST if all(map(_read_simulation, runs)) else KeyClass.SYSTEM
    return key_class


def _is_redundant(change: _Change, changes: Sequence[_Change], runs: Sequence[Run]) -> bool:
    """Return whether a change is only another name or spelling, or follows from another change."""
    if change.subject == _Subject("run.fault", "name") and all("fault" in run.plan for run in runs):
        keys = [other.subject.key for other in changes if other is not change]
        return not any(key.startswith(("fault.", "run.fault")) and classify(key) is KeyClass.TEST for key in keys)
    if change.subject.key == _MODEL:
        simulations = {_read_simulation(run) for run in runs}
        return len(simulations) == 1 and None not in simulations
    causes = _CONSEQUENCES.get(change.subject.key, ())
    return any(other.subject.key in causes for other in changes)


def _describe(change: _Change, split: int) -> Difference:
    """Return a change as two texts. The first `split` runs are those from before."""
    columns = zip(*_list_known(change.texts), strict=False)
    shared = len(list(takewhile(lambda characters: len(set(characters)) == 1, columns)))
    is_late = shared > _LONGEST - _CONTEXT

    def shorten(text: str) -> str:
        if is_late and len(text) > _LONGEST:
            text = "…" + text[shared - _CONTEXT :]
        return text if len(text) <= _LONGEST else text[:_LONGEST] + "…"

    def join(texts: Sequence[str | None]) -> str:
        return " ≠ ".join(clean(shorten(text)) for text in _list_known(texts)) or _ABSENT

    return Difference(clean(change.label), join(change.texts[:split]), join(change.texts[split:]))


# The fault and the experiment file.


def _read_fault(run: Run) -> _Values | None:
    if (fault := run.plan.get("fault")) is None:
        return None
    name = fault["name"]
    values = {
        _Subject("run.fault", "action"): _Value(_("acción del fallo «{name}»", name=name), fault["action"]),
        _Subject("run.fault", "lasts"): _Value(_("duración del fallo (s)"), format_value(fault["lasts"])),
        _Subject("run.fault", "repeated"): _Value(_("fallo repetido"), format_value(fault["is_repeated"])),
    }
    for argument, text in fault["arguments"].items():
        values[_Subject("run.fault", f"arguments.{argument}")] = _Value(_label_item("fault", argument, name), text)
    return values


def _read_fault_name(run: Run) -> _Values:
    return {_Subject("run.fault", "name"): _Value(_("fallo"), ", ".join(_list_fault_names(run)) or _ABSENT)}


def _list_fault_names(run: Run) -> list[str]:
    """Return the faults of a run. Its events also name those of an earlier release, or of another terminal."""
    if fault := run.plan.get("fault"):
        return [fault["name"]]
    if run.detection:
        return [run.detection.name]
    return sorted({event.name for event in run.events if event.kind is EventKind.INJECTED})


def _get_fault_argument(run: Run, name: str) -> str | None:
    fault = run.plan.get("fault")
    return fault["arguments"].get(name) if fault else None


def _read_file(run: Run) -> _Values | None:
    if "experiment_file" not in run.plan:
        return None
    values = {}
    has_one_fault = len(_list_fault_names(run)) == 1
    for entry in list_used_entries(run):
        key = entry["key"]
        item = entry.get("item", "")
        table, _dot, name = key.rpartition(".")
        is_the_fault = table == "fault" and has_one_fault  # it is compared with the other side's, whatever their names
        label = _label_item(table, name, item) if item else f"[{table}] {name}"
        text = _get_used_text(entry) or _ABSENT
        value = _Value(label, None if text == UNKNOWN_VALUE else text, entry.get("digest"))
        values[_Subject(key, "" if is_the_fault else item)] = value
    return values


def list_used_entries(run: Run) -> list[FileEntry]:
    """Return the masked entries of a run's file, without the faults that it did not inject."""
    faults = _list_fault_names(run)
    entries = read_entries(run.plan)
    return [entry for entry in entries if not entry["key"].startswith("fault.") or entry.get("item") in faults]


def _get_used_text(entry: FileEntry) -> str:
    return entry.get("used", entry["value"])


def _label_item(table: str, key: str, item: str) -> str:
    return _(_ITEM_LABELS[table], key=key, name=item) if table in _ITEM_LABELS else f"[[{table}]] {item}, {key}"


# The rest of `run.json`.


def _read_load(run: Run) -> _Values:
    plan: Mapping[str, Any] = {**run.plan, "deadline": run.deadline, "reconciled": run.reconciled}
    values = {
        _Subject(f"run.{key}"): _Value(_(label), format_value(plan.get(key)))
        for key, label in comparability.LOAD_LABELS.items()
    }
    replay = PureWindowsPath(run.plan.get("replay", "")).name  # either kind of slash separates its parts
    values[_Subject("run.replay")] = _Value(_("llegadas repetidas de"), replay or _ABSENT)
    values[_Subject("run.connection_mode")] = _Value(_("conexiones (--connections)"), _find_connection_mode(run))
    availability = run.plan.get("receptor_availability")
    text = None if availability is None else format_value(availability)
    values[_Subject("run.receptor_availability")] = _Value(_AVAILABILITY, text)
    return values


def _find_connection_mode(run: Run) -> str | None:
    """Return how an open load connected; None if that is unknown or has no effect.

    Earlier releases did not record it. Up to 1.9.0 a load kept its connections, and 1.10.0 marked those it replaced.
    """
    if run.plan.get("model") != "open":
        return None
    if any(record.new_connection for record in run.records):
        return ConnectionMode.REPLACE
    sent = sum(record.sent is not None for record in run.records)
    has_server_closed_all = 0 < sent <= run.plan.get("connections", 0)  # as with HTTP/1.0
    if has_server_closed_all:
        return None
    return run.plan.get("connection_mode", ConnectionMode.KEEP)


def _read_unclassified(run: Run) -> _Values:
    recorded = {**run.plan, **{f"made_with.{key}": value for key, value in get_provenance(run).items()}}
    return {
        _Subject(f"run.{key}"): _Value(key, json.dumps(value, ensure_ascii=False, sort_keys=True))
        for key, value in recorded.items()
        if find_class(f"run.{key}") is None and value is not None
    }


def _read_settings(run: Run) -> _Values | None:
    settings = get_provenance(run).get("settings")
    return None if settings is None else {_Subject(name): _Value(name, text) for name, text in settings.items()}


def _read_simulation(run: Run) -> receptor_model.Model | None:
    """Return the simulated receptor without its seed and its spelling; None for a function or a component."""
    settings = get_provenance(run).get("settings", {})
    default = f"bernoulli?p={settings.get(_AVAILABILITY, AVAILABILITY)}"
    try:
        model = receptor_model.parse(settings.get(_MODEL) or default, strict=False)
    except ValueError:  # a component is stored masked, and a function without its `python:`
        return None
    return replace(model, text="", seed=0) if isinstance(model, receptor_model.Model) else None


def _read_machine(run: Run) -> _Values | None:
    return _name_values("run.made_with.machine", read_aspect(run, Aspect.MACHINE))


def _read_services(run: Run) -> _Values | None:
    if (commands := comparability.read_services(run)) is None:
        return None
    made_with = get_provenance(run)
    return {
        _Subject("run.made_with.services", label): _Value(label, command, read_service_digest(made_with, name))
        for name, (label, command) in zip(made_with.get("services", ()), commands.items(), strict=True)
    }


def _read_api_processes(run: Run) -> _Values | None:
    if (number := get_provenance(run).get("api_processes")) is None:
        return None
    return {_Subject(_API_PROCESSES): _Value(_("procesos de la API"), str(number))}


def _read_versions(run: Run) -> _Values | None:
    """Return the versions of the system's libraries, and not those of a load generator beside it."""
    made_with = get_provenance(run)
    versions = made_with.get("versions") if is_suite_tested(run) else made_with.get("application")
    return _name_values("run.made_with.versions", versions or None)


def _name_values(key: str, texts: Mapping[str, str | None] | None) -> _Values | None:
    if texts is None:
        return None
    return {_Subject(key, label): _Value(label, text or None) for label, text in texts.items()}


_READERS: tuple[Callable[[Run], _Values | None], ...] = (
    *(_read_fault_name, _read_fault, _read_file, _read_load, _read_unclassified),
    *(_read_settings, _read_services, _read_api_processes, _read_versions, _read_machine),
)


# Code and files.


def _iter_code_changes(runs: Sequence[Run], split: int, *, has_files: bool) -> Iterator[_Change]:
    """Yield the suite's commit, and say that code differs where the names of the files do not say it all."""
    provenances = [get_provenance(run) if is_suite_tested(run) else Provenance() for run in runs]
    commits = [(made_with.get("commit") or "")[:12] or None for made_with in provenances]
    has_other_commit = len(_list_known(commits)) > 1
    if has_other_commit:
        yield _Change(_Subject("run.made_with.commit"), _("versión de la suite"), commits)

    # Uncommitted changes include those of a README, so they count only if the code that ran is unknown.
    knows_code = all("code" in made_with for made_with in provenances)
    if knows_code:
        digests: list[str | None] = [made_with["code"] for made_with in provenances]
    else:
        digests = [_get_uncommitted_digest(made_with) for made_with in provenances]
    is_unexplained = len(_list_known(digests)) > 1 and not (has_files or has_other_commit)

    sides = (runs[:split], runs[split:])
    is_mixed = any(list_changed_files(side) or comparability.list_edited_files(side) for side in sides)
    if is_mixed:  # as when one of three runs "before" already had the edit
        yield _Change(_Subject("run.made_with.code"), _("código"), _name_file_versions(runs))
    elif is_unexplained:
        yield _Change(_Subject("run.made_with.code"), _("código"), comparability.name_variants(digests))


def _get_uncommitted_digest(made_with: Provenance) -> str | None:
    if not made_with.get("commit"):
        return None
    return made_with.get("changes") or _ABSENT


def _name_file_versions(runs: Sequence[Run]) -> list[str | None]:
    """Return the same name for the runs that have the same files."""

    def has_same_files(first: Run, second: Run) -> bool:
        return not (list_changed_files([first, second]) or comparability.list_edited_files([first, second]))

    twins = [next(str(index) for index, other in enumerate(runs) if has_same_files(run, other)) for run in runs]
    return comparability.name_variants(twins)


def _iter_test_file_changes(runs: Sequence[Run], files: Sequence[str]) -> Iterator[_Change]:
    """Yield the changed files that are part of the test: those that a request sends, and the fault's own script."""
    entries = [entry for run in runs for entry in list_used_entries(run) if entry["key"] in _REQUEST_FILE_KEYS]
    texts = " ".join(f'"{_get_used_text(entry)}"' for entry in entries).replace('"./', '"')
    scripts = {script for run in runs for script in _list_fault_scripts(run)}
    for name in files:
        if f'"{name}"' in texts or name in scripts:
            key = "fault.inject" if name in scripts else "put.body_file"
            label = _("script del fallo, {file}", file=name) if name in scripts else _("contenido de {file}", file=name)
            yield _Change(_Subject(key, name), label, comparability.name_variants(list_digests(runs, name)))


def _list_fault_scripts(run: Run) -> set[str]:
    """Return the files that `inject` runs.

    With `python app.py stop`, that file is also the system. Its digest cannot show which of the two was edited.
    """
    commands = [_get_used_text(entry) for entry in list_used_entries(run) if entry["key"] == "fault.inject"]
    return {script for command in commands for script in _SCRIPT.findall(command.replace("\\", "/"))}


def _list_unrecorded(runs: Sequence[Run]) -> list[str]:
    return list(dict.fromkeys(clean(phrase) for run in runs for phrase in _iter_unrecorded(run)))


def _iter_unrecorded(run: Run) -> Iterator[str]:
    made_with = get_provenance(run)
    is_suite = is_suite_tested(run)
    if "experiment_file" not in run.plan and (run.detection or not is_suite):
        yield _("el archivo del experimento")
    if "fault" not in run.plan and _list_fault_names(run):
        yield _("la definición del fallo")
    for entry in list_used_entries(run):
        if classify(entry["key"]) is not KeyClass.NONE:
            yield from (_("el valor de {variable}", variable=f"${{{name}}}") for name in entry.get("withheld", ()))
            if _get_used_text(entry) == UNKNOWN_VALUE:
                yield _("el valor de {variable}", variable=entry["key"])

    if is_suite and "experiment" not in run.plan:
        if "code" not in made_with or lacks_named_files(made_with):
            yield _("el código que se ejecutó")
        if "settings" not in made_with:
            yield _("los ajustes")
    elif not is_suite:
        if (files := run.plan.get("system_files")) is None:
            yield _("los archivos del sistema")
        elif files["is_cut"] and not files.get("has_all_names"):
            yield _("los archivos del sistema que superan el límite")
    if not made_with.get("machine"):
        yield _("la máquina")
