"""The work of `accept`: write the tables of the chosen findings, and say which findings they cover."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import click

from celery_proof.diagnosis import history, toml_writer
from celery_proof.diagnosis.adoption import Adoption, collect_parts, load_judge, plan_adoption
from celery_proof.diagnosis.model import DiagnosisReport, choose_exit_code
from celery_proof.diagnosis.ranking import RankedFinding, rank_findings
from celery_proof.diagnosis.replay import NeedsNewTrials, find_diagnosis
from celery_proof.diagnosis.report import assumptions
from celery_proof.diagnosis.report.acceptance_text import write_table
from celery_proof.diagnosis.report.findings_text import summarize_finding
from celery_proof.diagnosis.report.headline import format_headline
from celery_proof.diagnosis.report.risk_text import format_note, format_proof
from celery_proof.proof.judge.stored_harms import has_unknown_task
from celery_proof.proof.model.severity import Severity
from celery_proof.proof.wording import format_point
from comun import files
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _, ngettext
from comun.installation import shell_join
from comun.reasons import describe_error
from comun.text import clean
from experimento.exits import Exit
from experimento.output.terminal import echo, print_document, shorten_path
from experimento.system.suite import make_variable_lookup

_ACCEPTED = N_("Aceptado ahora:")
_ALSO_COVERED = N_("Las mismas tablas cubren también:")
_PARTLY_COVERED = N_("Las mismas tablas cubren una parte de:")
_ALREADY_ACCEPTED = N_("El archivo ya cubría:")
_OPEN = N_("Queda por corregir o aceptar:")
_UNNUMBERED = N_("No estaba en ese diagnóstico; --all lo acepta, y el informe completo le da un número:")
_UNACCEPTABLE = N_("No se puede aceptar, porque falta evidencia o la petición sale mal por sí sola:")
_HEADINGS = (_ACCEPTED, _ALSO_COVERED, _PARTLY_COVERED, _ALREADY_ACCEPTED, _OPEN, _UNNUMBERED, _UNACCEPTABLE)


def accept_findings(file: Path, numbers: set[int], reason: str, source: Path | None, out: Path) -> Exit:
    """No `numbers` stands for all findings."""
    folder, seen = find_diagnosis(source or _find_last_folder(out, file))
    echo(_("Hallazgos del diagnóstico {folder}.", folder=shorten_path(folder)))
    findings = _number_findings(seen, folder)
    try:
        judge = load_judge(folder, seen)
        chosen = _choose_findings(findings, numbers, folder) if numbers else None
        with files.lock_directory(file.resolve().parent):  # two commands at once would write the same tables
            adoption = plan_adoption(file, make_variable_lookup(Settings.load()), judge, chosen, reason)
            if adoption.tables:
                toml_writer.append(file, "\n\n".join(adoption.tables) + "\n")
    except NeedsNewTrials as exc:
        echo(clean(str(exc), 1_000))
        echo(_("No se aceptó nada: repita «diagnose»."))
        return Exit.INCONCLUSIVE
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc
    _print_findings(findings, numbers, adoption)
    _print_verdict(adoption, file, folder)
    return Exit.MET if adoption.tables or _is_settled(chosen, adoption.after) else Exit.INCONCLUSIVE


def _find_last_folder(out: Path, file: Path) -> Path:
    if folder := history.find_last_seen(out, file):
        return folder
    raise ConfigurationError(
        _(
            "{out} no tiene ningún diagnóstico de {file}. Vaya a la carpeta donde ejecutó «diagnose», o use --from.",
            out=out,
            file=file,
        )
    )


def _number_findings(report: DiagnosisReport, folder: Path) -> dict[int, RankedFinding]:
    """Return the findings by the numbers that the user saw. For an earlier release's order, read its page."""
    findings = rank_findings(report)
    if history.has_present_numbers(folder) or len(findings) == 1:
        return dict(enumerate(findings, start=1))
    by_tables = {frozenset(map(write_table, finding.offers)): finding for finding in findings}
    offered = history.read_offered_tables(folder)
    return {number: by_tables[tables] for tables, number in offered.items() if tables in by_tables}


def _choose_findings(findings: Mapping[int, RankedFinding], numbers: set[int], folder: Path) -> list[RankedFinding]:
    unknown = numbers - findings.keys()
    if unknown and not history.has_present_numbers(folder):
        raise ConfigurationError(
            _("Una versión anterior numeró esos hallazgos de otro modo. Véalos de nuevo con «diagnose» o su --replay.")
        )
    if unknown:
        raise click.UsageError(
            _("No existe el hallazgo {number}: ese diagnóstico tiene {n}.", number=min(unknown), n=len(findings))
        )
    return [findings[number] for number in numbers]


def _is_settled(chosen: Sequence[RankedFinding] | None, report: DiagnosisReport) -> bool:
    if chosen is None:
        return choose_exit_code(report) is Exit.MET
    return collect_parts(chosen).isdisjoint(collect_parts(rank_findings(report)))


def _print_findings(findings: Mapping[int, RankedFinding], numbers: Collection[int], adoption: Adoption) -> None:
    lines = defaultdict(list)
    for heading, line in _classify_findings(findings, numbers, adoption):
        lines[heading].append(line)
    lines[_UNACCEPTABLE] += _list_missing_evidence(adoption.after)
    for heading in _HEADINGS:
        if lines[heading]:
            echo(_(heading))
        for line in dict.fromkeys(lines[heading]):
            echo(f"  {clean(line, 500)}")


def _classify_findings(
    findings: Mapping[int, RankedFinding], numbers: Collection[int], adoption: Adoption
) -> Iterator[tuple[str, str]]:
    """Yield a heading and a line for each finding. No `numbers` stands for all."""
    remaining = rank_findings(adoption.after)
    open_parts = collect_parts(remaining)
    acceptable_parts = collect_parts([finding for finding in remaining if finding.offers])
    accepted_parts = collect_parts(adoption.offered) - open_parts
    for number, finding in findings.items():
        parts = collect_parts([finding])
        line = f"{number}. {summarize_finding(finding)}"
        if finding.severity is Severity.LOW:
            line += " · " + _("gravedad baja")
        is_chosen = not numbers or number in numbers
        if parts & open_parts:
            yield _OPEN if parts & acceptable_parts else _UNACCEPTABLE, line
            if parts & accepted_parts:
                yield _PARTLY_COVERED, line
        elif parts & accepted_parts:
            yield _ACCEPTED if is_chosen else _ALSO_COVERED, line
        elif is_chosen:
            yield _ALREADY_ACCEPTED, line
    numbered_parts = collect_parts(findings.values())
    # Without numbers, only their lines tell findings apart. So each line goes under one heading.
    covered = [finding for finding in adoption.offered if (collect_parts([finding]) - numbered_parts) & accepted_parts]
    covered_lines = [f"- {summarize_finding(finding)}" for finding in covered]
    open_lines = set()
    for finding in remaining:
        if collect_parts([finding]) - numbered_parts:
            line = f"- {summarize_finding(finding)}"
            open_lines.add(line)
            if line in covered_lines:
                line += " · " + _("las tablas cubren solo una parte")
            yield _UNNUMBERED if finding.offers else _UNACCEPTABLE, line
    for line in covered_lines:
        if line not in open_lines:
            yield _ALSO_COVERED if numbers else _ACCEPTED, line


def _list_missing_evidence(report: DiagnosisReport) -> list[str]:
    lines = [format_note(report, note) for note in report.notes]
    lines += [
        f"{format_point(row.point)}: {row.why}" for row in report.crashes if row.is_undecided and has_unknown_task(row)
    ]
    for proof in report.proofs:
        if proof.error or proof.is_partial or proof.counts.get("unknown"):
            lines.append(f"{proof.fault}: {format_proof(proof)}")
    return [f"- {line}" for line in lines]


def _print_verdict(adoption: Adoption, file: Path, folder: Path) -> None:
    report = adoption.after
    if added := len(adoption.tables):
        echo(ngettext("Se añadió {n} tabla a {file}.", "Se añadieron {n} tablas a {file}.", added, n=added, file=file))
        echo(_("Para deshacerlo, borre del final del archivo lo añadido."))
    else:
        echo(_("{file} queda como estaba.", file=file))
    if measured := [fact for fact in report.assumptions if fact.code == assumptions.MEASURED]:
        print_document([assumptions.build_assumptions(measured)])
    code = int(choose_exit_code(report))
    echo(_("Ahora «diagnose» sale con {code}: {verdict}", code=code, verdict=clean(format_headline(report), 1_000)))
    if report.is_proved:
        arguments = shell_join("--experiment", str(file), "--replay", str(shorten_path(folder)))
        click.echo(
            _("Informe completo, con números nuevos: python -m experimento diagnose {arguments}", arguments=arguments)
        )
