"""Judge a stored proof again, with the `[[accept]]` tables and the `ignore_effects` of today's experiment file."""

import re
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis import history
from celery_proof.diagnosis.assembly import add_usual_effects, apply_experiment_file, note_ignored_effects
from celery_proof.diagnosis.inspection import add_risks
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.risk_rating import add_redeliveries
from celery_proof.diagnosis.stored_proof import EVIDENCE, StoredProof, hash_trial_keys
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.gaps import GapFinder
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.judge.excuses import ALWAYS_IGNORED
from celery_proof.proof.judge.occasion import is_long_task
from celery_proof.proof.judge.verdict import ERROR_POLICY, add_baseline_harms, analyze, judge_trial
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.points import BASELINE, NextEffect, name_effect
from celery_proof.proof.model.recording import is_ignored
from celery_proof.proof.model.row import CrashRow
from celery_proof.proof.model.severity import Severity
from celery_proof.proof.runner import list_named_effects
from comun.errors import ConfigurationError, SuiteError
from comun.i18n.language import _
from experimento.causes.model import Fact
from experimento.journal.deliveries import Deliveries
from experimento.system.reading import System

_HOST_AND_ROUTE = re.compile(r"^[^/]*(?:/(?:api|v\d+)(?=/))*(?:/[^/]*)?")


class NeedsNewTrials(SuiteError):
    """Raised when a folder's evidence cannot show what a proof would find with today's experiment file."""


class _Place(NamedTuple):
    """An effect before which a request is crashed, or that is made to fail."""

    task: str
    is_error: bool
    site: str
    occurrence: int


def find_diagnosis(path: Path) -> tuple[Path, DiagnosisReport]:
    """Return a folder and its diagnosis, given that folder or a file in it. Raises ConfigurationError."""
    folder = path if path.is_dir() else path.parent
    if not (folder / history.DOCUMENT).exists():
        message = _("{folder} no es la carpeta de un diagnóstico: no tiene diagnosis.json.", folder=folder)
        if latest := history.find_latest_folder(folder) or history.find_latest_folder(folder.parent):
            message += " " + _("El diagnóstico más reciente es {folder}.", folder=latest)
        raise ConfigurationError(message)
    return folder, history.read_report(folder)


def find_proof(path: Path) -> tuple[Path, DiagnosisReport]:
    """Return the folder and the diagnosis of a proof, given that folder, a file in it, or a replay of it.

    Raises ConfigurationError or NeedsNewTrials.
    """
    folder, report = find_diagnosis(path)
    if report.replay_of:
        is_high_only = report.is_high_only
        folder = (folder / report.replay_of).resolve()
        if not folder.exists():
            raise ConfigurationError(
                _("{path} viene de la prueba {folder}, que ya no está ahí.", path=path, folder=folder)
            )
        report = replace(history.read_report(folder), is_high_only=is_high_only)
    if not report.is_proved:
        raise NeedsNewTrials(_("{folder} solo examinó los ajustes, y no guarda ninguna prueba.", folder=folder))
    if not (folder / EVIDENCE).exists():
        raise NeedsNewTrials(
            _("{folder} no tiene evidence.json: es anterior a la versión 1.6, o su prueba no terminó.", folder=folder)
        )
    return folder, report


def choose_severity(report: DiagnosisReport, lowest: Severity) -> DiagnosisReport:
    """Return a stored proof with another `--severity`. Raises NeedsNewTrials if it lacks the trials for that."""
    if lowest is Severity.LOW and _lacks_trials(report):
        raise NeedsNewTrials(_("La prueba se hizo con --severity high, y omitió los demás ensayos."))
    return replace(report, is_high_only=lowest is Severity.HIGH)


def replay_proof(report: DiagnosisReport, proof: StoredProof, system: System) -> DiagnosisReport:
    """Return the diagnosis that a proof would have given with another experiment file. Raises NeedsNewTrials."""
    ignored = system.tables.app.ignore_effects if system.tables.app else ()
    _check_file(report, proof, system)
    _check_named_effects(proof, list_named_effects(system))
    predicted = add_risks(report, system, proof.deployment)
    trials = proof.trials
    usual = None
    if proof.usual:
        _check_ignored(proof, proof.usual.ignored_effects, ignored)
        entries = [*ignored, *ALWAYS_IGNORED]
        baselines = [
            replace(baseline, observation=baseline.observation.ignore(entries)) for baseline in proof.usual.baselines
        ]
        idle = proof.usual.idle_tick
        idle = idle and replace(idle, observation=idle.observation.ignore(entries))
        declared = _read_declarations(system, proof.usual.declared)
        if _lacks_trials(report) and _raises_severity(proof.usual, declared):
            raise NeedsNewTrials(
                _("Con estos long_tasks, brief_tasks y treat_as, faltan ensayos que la prueba omitió.")
            )
        usual = replace(proof.usual, baselines=baselines, idle_tick=idle, ignored_effects=ignored, declared=declared)
        usual = add_redeliveries(usual, predicted.risks, proof.deployment)
        trials = list(_select_trials(report, proof.trials, proof.usual, usual))
    rows = [_drop_ignored_effects(row, ignored) for row in report.crashes if row.point == BASELINE]
    rows += [judge_trial(evidence, usual) for evidence in trials]
    unexamined = [fact for fact in report.unexamined if fact.code != "ignored_effects"]
    replayed = replace(
        predicted,
        name=system.tables.name,
        file=str(system.file.resolve()),
        crashes=tuple(rows),
        proofs=tuple(proof.proofs),
        notes=tuple(note for note in report.notes if not _is_about_ignored_effect(note, ignored)),
        unexamined=(*unexamined, *note_ignored_effects(ignored)),
        proved_at=report.time,
    )
    return apply_experiment_file(
        add_usual_effects(replayed, usual, proof.deployment, has_errors=proof.has_errors),
        system,
        proof.seen_effects,
    )


def _read_declarations(system: System, stored: Declarations) -> Declarations:
    """A proof keeps the `lost_work` with which it was judged, unless the file sets that key."""
    app = system.tables.app
    declared = Declarations.from_table(app)
    if app and "lost_work" in app.model_fields_set:
        return declared
    return replace(declared, is_lost_work_high=stored.is_lost_work_high)


def _lacks_trials(report: DiagnosisReport) -> bool:
    return bool(report.omitted_trials) or any(row.shared_with for row in report.crashes)


def _raises_severity(then: UsualRequest, declared: Declarations) -> bool:
    """Return whether other declarations may make a fault high that was low."""
    now = replace(then, declared=declared)
    entries_then = then.declared.is_long_by_task
    changed_tasks = [task for task in now.runs if declared.is_long_by_task.get(task) != entries_then.get(task)]
    has_longer_task = any(is_long_task(task, now) and not entries_then.get(task) for task in changed_tasks)
    has_more_work = not set(then.bookkeeping).issubset(now.bookkeeping)
    return has_longer_task or has_more_work or not now.payments.issubset(then.payments)


def _check_file(report: DiagnosisReport, proof: StoredProof, system: System) -> None:
    digests = hash_trial_keys(system)
    if system.tables.app and system.tables.app.errors == report.with_errors:  # as after `--errors`
        del digests["app.errors"]
    if system.tables.app and system.tables.app.overlaps == report.with_overlaps:
        del digests["app.overlaps"]
    if changed := [key for key, digest in digests.items() if proof.file_digests.get(key, digest) != digest]:
        raise NeedsNewTrials(
            _("{file} difiere del archivo de la prueba en: {keys}.", file=system.file, keys=", ".join(changed))
        )


def _check_named_effects(proof: StoredProof, names: Iterable[str]) -> None:
    """The agent records `file *.xyz` in place of `file *.*` only if the experiment file names it."""
    masked = {f"{kind} {target}" for kind, target in proof.seen_effects if kind in (EffectKind.HTTP, EffectKind.FILE)}
    for name in sorted(set(names).difference(proof.named_effects, masked)):
        if pattern := next((pattern for pattern in masked if _may_unmask(name, pattern)), None):
            raise NeedsNewTrials(
                _("No se sabe si «{name}» es el efecto que se registró como «{pattern}».", name=name, pattern=pattern)
            )


def _may_unmask(name: str, recorded: str) -> bool:
    """Return whether a name differs from a recorded one only in an extension, a subdomain or a URL's first name."""
    if recorded.startswith("file "):
        return recorded.endswith(".*") and name.rpartition(".")[0] == recorded.removesuffix(".*")
    return fnmatchcase(name, recorded) and _HOST_AND_ROUTE.sub("", name) == _HOST_AND_ROUTE.sub("", recorded)


def _check_ignored(proof: StoredProof, ignored_then: Sequence[str], ignored: Sequence[str]) -> None:
    for kind, target in proof.seen_effects:
        if is_ignored(kind, target, ignored_then) and not is_ignored(kind, target, [*ignored, *ALWAYS_IGNORED]):
            raise NeedsNewTrials(
                _("«{name}» ya no está en ignore_effects, y la prueba no lo examinó.", name=name_effect(kind, target))
            )
    # Such a request would now have ended well. The proof would not have repeated or blamed the fault before it.
    for missing in proof.shortfalls:
        if all(is_ignored(effect.kind, effect.target, ignored) for effect in missing):
            raise _make_other_course_error()


def _select_trials(
    report: DiagnosisReport, trials: Iterable[Evidence], usual_then: UsualRequest, usual: UsualRequest
) -> Iterator[Evidence]:
    """Yield the trials that a proof would still run, as it would observe them. No ignored effect is made to fail."""
    # The controls came after the trials, so they had no say in which were made.
    usual = replace(usual, controls=())
    usual_then = replace(usual_then, controls=())
    places = _list_places(usual)
    places_then = _list_places(usual_then)
    if any(report.with_errors if place.is_error else report.with_crashes for place in places.keys() - places_then):
        raise _make_other_course_error()
    for stored in trials:
        evidence = stored.ignore([*usual.ignored_effects, *ALWAYS_IGNORED])
        point = evidence.point
        if point.rival:  # an ignored effect may be a lock, so runs are held before those too
            yield evidence
            continue
        place = point.effect and _Place(point.task, bool(point.fault), point.effect.site, point.effect.occurrence)
        if place in places_then and place not in places:
            if evidence.later_failure:  # the proof ended there
                raise _make_other_course_error()
            continue
        if not _needs_rerun(evidence, usual):
            evidence = replace(evidence, rerun=None, rerun_at=0.0)
        elif not _needs_rerun(stored, usual_then):
            raise NeedsNewTrials(
                _("Con este ignore_effects, solo otra ejecución diría si «{task}» queda atascada.", task=point.task)
            )
        if point.effect and place in places:  # a helper may have fewer callers now
            point = replace(point, effect=replace(point.effect, caller=places[place].caller))
        yield replace(evidence, crash=replace(evidence.crash, point=point))


def _list_places(usual: UsualRequest) -> dict[_Place, NextEffect]:
    finder = GapFinder(usual)
    observation = usual.last.observation
    events = sorted(observation.events, key=lambda event: int(event.time))
    runs = [run for run in Deliveries(events) if run.start and run.task in observation.own_tasks]
    groups = [(usual.web, False, finder.list_web_gaps()), (usual.web, True, finder.list_error_targets(None))]
    for run in runs:
        groups += [(run.name, False, finder.list_task_gaps(run)), (run.name, True, finder.list_error_targets(run))]
    return {_Place(task, is_error, gap.site, gap.occurrence): gap for task, is_error, gaps in groups for gap in gaps}


def _needs_rerun(evidence: Evidence, usual: UsualRequest) -> bool:
    if evidence.was_retried_by_tick:
        return False
    return bool(evidence.fault_log) and Continuation(analyze(evidence, ERROR_POLICY, usual)).may_be_turned_away


def _make_other_course_error() -> NeedsNewTrials:
    return NeedsNewTrials(_("Con este ignore_effects, la prueba habría hecho otros ensayos."))


def _drop_ignored_effects(baseline: CrashRow, ignored: Sequence[str]) -> CrashRow:
    missing = [effect for effect in baseline.effects if not is_ignored(effect.kind, effect.target, ignored)]
    return add_baseline_harms(baseline, baseline.findings, missing)


def _is_about_ignored_effect(note: Fact, ignored: Sequence[str]) -> bool:
    """Return whether a note asks for an entry of `ignore_effects` that the file now has."""
    if note.code != "late_web":
        return False
    kind, _blank, target = tomllib.loads(f"effect = {note.values['effect']}")["effect"].partition(" ")
    return is_ignored(EffectKind(kind), target, ignored)
