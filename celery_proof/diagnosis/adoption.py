"""Choose the tables that accept some findings of a stored diagnosis, and judge it again with them.

The numbers are always those of the stored diagnosis, however many of its findings have been accepted since. A finding
is recognised by its parts: each harm, each repeated effect, and each task of a risk.
"""

from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from celery_proof.diagnosis.acceptance import Coverage, Offer, apply_acceptances, name_detail
from celery_proof.diagnosis.inspection import list_tables
from celery_proof.diagnosis.model import ENDED_EARLY, DiagnosisReport, RiskVerdict
from celery_proof.diagnosis.ranking import RankedFinding, rank_findings
from celery_proof.diagnosis.replay import NeedsNewTrials, find_proof, replay_proof
from celery_proof.diagnosis.report.acceptance_text import write_table
from celery_proof.diagnosis.report.risk_text import format_note
from celery_proof.diagnosis.stored_proof import read_proof
from celery_proof.proof.model.harm import Harm
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import toml_reader
from experimento.system.reading import System, parse_system

Judge = Callable[[System], DiagnosisReport]  # gives a stored diagnosis as it would be with an experiment file


class Adoption(NamedTuple):
    """The tables to append, as TOML, and the diagnosis with them."""

    tables: Sequence[str]
    offered: Sequence[RankedFinding]  # the findings without the tables, and those that appeared on the way
    after: DiagnosisReport


def load_judge(folder: Path, seen: DiagnosisReport) -> Judge:
    """Read the evidence of the diagnosis in a folder. Raises ConfigurationError or NeedsNewTrials."""
    if not seen.is_proved:
        return partial(_judge_settings, seen)
    for note in seen.notes:
        if note.code in (*ENDED_EARLY, "request_failed"):
            raise NeedsNewTrials(_("Una prueba que no terminó no se puede aceptar.") + " " + format_note(seen, note))
    source, original = find_proof(folder)
    return partial(replay_proof, original, read_proof(source, original))


def _judge_settings(seen: DiagnosisReport, system: System) -> DiagnosisReport:
    """Such a diagnosis keeps no evidence, so the risks that it had set aside cannot come back."""
    earlier = {write_table(replace(table, reason="")): table for table in seen.acceptances if table.risks}
    present = {write_table(replace(table, reason="")): table for table in list_tables(system)}
    if seen.name != system.tables.name or earlier.keys() - present.keys():
        raise NeedsNewTrials(_("{file} ha cambiado desde ese diagnóstico.", file=system.file))
    return apply_acceptances(replace(seen, acceptances=tuple((present | earlier).values())))


def plan_adoption(
    file: Path, variable: Callable[[str], str | None], judge: Judge, chosen: Sequence[RankedFinding] | None, reason: str
) -> Adoption:
    """Return what accepts the `chosen` findings, or with None all. Raises ConfigurationError or NeedsNewTrials."""
    text = toml_reader.read(file)
    after = judge(parse_system(text, file, variable))
    _check_appendable(text, file)
    tables: list[str] = []
    offered: list[RankedFinding] = []
    while True:  # an accepted harm may uncover a doubt, which needs a table of its own
        findings = rank_findings(after)
        offered += findings
        offers = _list_offers(Coverage(after), findings, collect_parts(findings if chosen is None else chosen))
        needed = dict.fromkeys(write_table(replace(offer, reason=reason)) for offer in offers)
        written = {write_table(replace(table, reason=reason)) for table in after.acceptances}.union(tables)
        new_tables = [table for table in needed if table not in written]
        if not new_tables:
            return Adoption(tables, offered, after)
        tables += new_tables
        after = judge(parse_system("\n".join([text, *tables]), file, variable))


def _check_appendable(text: str, file: Path) -> None:
    try:
        toml_reader.parse(f"{text}\n[[accept]]", file)
    except ConfigurationError as exc:
        raise ConfigurationError(
            _("{file}: para poder añadir más, escriba cada elemento de «accept» como una tabla [[accept]]", file=file)
        ) from exc


def _list_offers(coverage: Coverage, findings: Sequence[RankedFinding], wanted: set[Hashable]) -> Iterator[Offer]:
    for finding in findings:
        harms = [harm for harm in finding.harms if _identify_harm(harm) <= wanted]
        verdicts = [verdict for verdict in finding.verdicts if _identify_risk(verdict) <= wanted]
        yield from coverage.make_offers(harms, verdicts)


def collect_parts(findings: Collection[RankedFinding]) -> set[Hashable]:
    """Return what identifies these findings in any judgement of the same evidence."""
    parts = [_identify_harm(harm) for finding in findings for harm in finding.harms]
    parts += [_identify_risk(verdict) for finding in findings for verdict in finding.verdicts]
    return set[Hashable]().union(*parts)


def _identify_harm(harm: Harm) -> set[Hashable]:
    point = harm.trigger
    point = replace(point, effect=point.effect and replace(point.effect, caller=""))  # `ignore_effects` may change it
    effects: list[Hashable] = [(effect.kind, effect.target, effect.where) for effect in harm.effects if harm.is_repeat]
    return {(point, harm.task, harm.kind, harm.cause, effect) for effect in effects or [()]}


def _identify_risk(verdict: RiskVerdict) -> set[Hashable]:
    risk = verdict.risk
    if risk is None or risk.is_tradeoff:
        return set()
    return {
        (risk.diagnosis, name_detail(risk.fact), risk.fact.values.get("where"), task) for task in risk.tasks or [""]
    }
