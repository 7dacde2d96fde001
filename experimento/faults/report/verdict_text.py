"""Put the verdict of `faults run` into words: its headline, a checklist of its reasons, and the next step.

`outcome.decide_exit` has decided the verdict, and `document.py` places these words. A fault is "Met" if its load meets
the *requirements*, such as `masked>=99%`, and the system meets two *conditions*: it recovers in time, and it ends with
every process ready. A failed condition is a *shortfall*. A *doubt* is missing evidence.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from math import ceil

from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import FaultResult, is_unobserved
from experimento.judgement.circumstances import list_caveats
from experimento.judgement.detection import Detection
from experimento.judgement.detection_verdicts import advise_repetitions
from experimento.judgement.fault_signs import UNSEEN
from experimento.judgement.interventions import list_interventions_of
from experimento.judgement.models import RequirementResult, Summary
from experimento.judgement.wording import HEADLINES, capitalise_first, count_partly_read, qualify_if_partly_read
from experimento.output.document import Code, Document, Item, Paragraph, Tone, Untrusted
from experimento.reports.detection import list_measured_rows, list_outage_rows
from experimento.reports.requirements import build_fault_requirement_item
from experimento.reports.run_report import get_headline
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Metric, find_metric
from experimento.stats.verdict import Verdict

_LONGEST_ERROR = 600  # characters
STATES = {  # the name of each exit code in JSON and HTML, the most serious first
    Exit.UNAVAILABLE: "failed",
    Exit.BROKEN: "broken",
    Exit.NOT_MET: "not_met",
    Exit.INCONCLUSIVE: "inconclusive",
    Exit.MET: "met",
}
TONES = {
    Exit.UNAVAILABLE: Tone.BAD,
    Exit.BROKEN: Tone.BROKEN,
    Exit.NOT_MET: Tone.BAD,
    Exit.INCONCLUSIVE: Tone.UNSURE,
    Exit.MET: Tone.GOOD,
}
_NEXT_STEPS = {
    Exit.UNAVAILABLE: N_(
        "Siguiente paso: corrija el error, compruebe que el sistema está en marcha y repita la orden."
    ),
    Exit.BROKEN: N_("Siguiente paso: busque las peticiones afectadas en el informe de la ejecución de ese fallo."),
    Exit.NOT_MET: N_("Siguiente paso: corrija en el sistema lo que lleva ✕ y repita la orden."),
    Exit.INCONCLUSIVE: N_("Siguiente paso: resuelva lo que dice cada línea con ≈ y repita la orden."),
    Exit.MET: N_("Siguiente paso: guarde o entregue faults.html, que se abre en cualquier navegador."),
}
SHORTFALLS = {
    "accounting": N_("{headline} (perdidas: {lost}, duplicadas: {duplicated})"),
    "held": N_("{held} siguen sin respuesta"),
    "service": N_("el servicio baja de {share}"),
    "recovery": N_("tarda en recuperarse más de {limit}"),
    "steady": N_("al final no está como antes"),
}


def list_checks(fault_run: FaultRun, *, explains_met: bool, has_requirements: bool = True) -> list[Item]:
    """Return the lines that justify a fault's verdict, each with its ✓, ✕ or ≈.

    `explains_met` gives the met requirements a reason too.
    Without `has_requirements`, only the other lines are returned.
    """
    result = fault_run.result
    if result is None:
        return [_build_error_check(fault_run)]
    summary = fault_run.summary
    checks = _mark_unsure(_("Aviso: {warning}", warning=caveat) for caveat in _list_run_caveats(summary))
    if fault_run.exit is Exit.MET:  # re-sending a check hides a task that raised
        checks += _mark_unsure(summary.get("problems", ()))
        if signs := summary.get("fault_signs"):  # the reader can tell whether that was the intended component
            checks.append(Item(quote_whole(_("Se vio el fallo: {sign}", sign=signs[0])), tone=Tone.GOOD))
    checks += _list_condition_checks(fault_run, result)
    for requirement in summary.get("requirements", []) if has_requirements else ():
        checks.append(build_fault_requirement_item(requirement, summary, explains_met=explains_met))

    doubts = _mark_unsure(_iter_doubts(fault_run, result))
    doubts_decide = fault_run.exit is Exit.INCONCLUSIVE
    return doubts + checks if doubts_decide else checks + doubts


def name_verdict(fault_runs: Sequence[FaultRun]) -> str:
    """Return the headline of all the faults together, such as "Met" or "Requests were lost"."""
    code = pick_worst_exit(fault_runs)
    if code is Exit.UNAVAILABLE:
        return _("No se pudo inyectar o deshacer un fallo")
    if code is Exit.BROKEN:
        first_broken = next(fault_run for fault_run in fault_runs if fault_run.exit is code)
        return capitalise_first(_name_accounting_problem(first_broken))
    return qualify_if_partly_read(_(HEADLINES[code]), *(fault_run.summary for fault_run in fault_runs))


def pick_worst_exit(all_played: Sequence[FaultRun]) -> Exit:
    """Return the most serious exit code; INCONCLUSIVE if no fault was run."""
    codes = {fault_run.exit for fault_run in all_played}
    return next((code for code in STATES if code in codes), Exit.INCONCLUSIVE)


def describe_verdict(played: FaultRun) -> str:
    """Return one fault's verdict with its reasons in brief, as in "not met: masked>=99%"."""
    result = played.result
    if result is None:
        errors = "; ".join(error.removesuffix(".") for error in played.failed)
        return _("no se pudo hacer: {why}", why=clean(errors, _LONGEST_ERROR))
    code = played.exit
    if code is Exit.MET:
        return qualify_if_partly_read(_describe_met(played, result), played.summary)

    reasons = list(_iter_shortfalls(played, result))
    requirements = played.summary.get("requirements", ())
    if code is Exit.NOT_MET:
        reasons += [item["text"] for item in requirements if item["verdict"] == Verdict.NOT_MET]
        return _("no cumple: {why}", why="; ".join(reasons))
    first_doubt = list(islice(_iter_doubts(played, result), 1))  # the checklist has the others
    if code is Exit.BROKEN:
        return "; ".join(reasons + first_doubt)
    reasons += [item["text"] for item in requirements if item["verdict"] != Verdict.MET]
    return _("no concluyente: {why}", why="; ".join(reasons + first_doubt))


def _describe_met(fault_run: FaultRun, result: FaultResult) -> str:
    """Return "met", with its limit if it has one."""
    has_only_client_view = result.lost is None and not list_detection_lines(fault_run)
    if has_only_client_view:  # a 202 does not show that the work was done
        return _("cumple según el cliente; nadie dice qué fue de las peticiones aceptadas")
    if excuse := fault_run.fault.excuse:  # nothing can be served while `api-restart` has the API down
        return _("cumple fuera del fallo y su recuperación, que no cuentan porque {why}", why=excuse)
    return _("cumple")


def _build_error_check(fault_run: FaultRun) -> Item:
    """Return the line of a fault that could not be injected or undone."""
    details = [quote_whole(_("Vea los detalles en {path}", path=fault_run.output))] if fault_run.output else []
    return Item(quote_whole(describe_verdict(fault_run)), details, Tone.BAD)


def _list_condition_checks(fault_run: FaultRun, result: FaultResult) -> list[Item]:
    """Return a line for each shortfall. A pass gets a line only if its requirements do not say it all."""
    tone = TONES[fault_run.exit]
    if tone is not Tone.GOOD:
        return [Item(quote_whole(text), tone=tone) for text in _iter_shortfalls(fault_run, result)]
    verdict = describe_verdict(fault_run)
    is_plain_pass = verdict == Verdict.MET.text
    if is_plain_pass and fault_run.summary.get("requirements"):
        return []
    return [Item(verdict, tone=tone)]


def _iter_shortfalls(fault_run: FaultRun, result: FaultResult) -> Iterator[str]:
    """Yield what went wrong apart from the requirements, such as "takes more than 5 s to recover"."""
    problem = _name_accounting_problem(fault_run)
    has_loss_or_duplicate = "accounting" in fault_run.shortfalls
    if fault_run.exit is Exit.BROKEN and not has_loss_or_duplicate:  # an answer was altered, for example
        cause = result.summary.get("cause")
        yield f"{problem}: {cause}" if cause else problem
    figures = {
        "headline": problem,
        "share": percent(result.required),
        "lost": format_count(result.lost),
        "duplicated": format_count(result.duplicated),
        "held": count(result.held),
        "limit": format_duration(fault_run.fault.recovers * 1e6),
    }
    for name in fault_run.shortfalls:
        yield _(SHORTFALLS[name], **figures)


def _name_accounting_problem(fault_run: FaultRun) -> str:
    """Return "requests were lost", or the like. If the records contradict each other, say that instead."""
    summary = fault_run.summary
    is_judged = summary.get("exit") == Exit.BROKEN
    return (get_headline(summary) if is_judged else _(HEADLINES[Exit.BROKEN])).lower()


def _iter_doubts(fault_run: FaultRun, result: FaultResult) -> Iterator[str]:
    """Yield what the evidence lacks, for a fault that did not pass."""
    if fault_run.exit is Exit.MET:
        return
    summary = fault_run.summary
    if fault_run.exit is Exit.INCONCLUSIVE:
        # A requirement that is "not met" has then missed too narrowly to fail the whole run.
        for item in summary.get("requirements", ()):
            if item["verdict"] == Verdict.NOT_MET:
                yield _advise_confirmation(item, fault_run.detection)

    gaps = summary.get("gaps", ())
    early_end = fault_run.detection.stopped if fault_run.detection else ""
    reasons = [item["reason"] for item in summary.get("requirements", ())]
    if early_end and early_end not in reasons and not any(early_end in gap for gap in gaps):
        yield early_end
    if gaps:
        yield from _iter_gaps(summary, result)
        return
    if result.held or not fault_run.was_injected:  # those have their own lines
        return
    if result.recovery_doubt:
        if not any(result.recovery_doubt in reason for reason in reasons):
            yield result.recovery_doubt
    elif is_unobserved(fault_run.fault, result):
        yield _("la carga terminó antes de que se viera la recuperación")


def _iter_gaps(summary: Summary, result: FaultResult) -> Iterator[str]:
    """Yield the load's missing evidence, and then its warnings, which may name the cause."""
    has_other_gaps = not all(gap.startswith(_(UNSEEN)) for gap in summary["gaps"])
    if result.lost is None and not {"detection", "own_faults"} & summary.keys() and has_other_gaps:
        yield _("sin contabilizar: nadie dice qué fue de las peticiones aceptadas")
    yield from summary["gaps"]
    caveats = _list_run_caveats(summary)  # they have lines of their own, and decide nothing
    if has_other_gaps:
        yield from (warning for warning in summary["run"]["warnings"] if warning not in caveats)


def _advise_confirmation(item: RequirementResult, detection: Detection | None) -> str:
    """Say how to confirm a requirement that fails by itself, but may be chance among several."""
    advice = _("alargue la ejecución")
    if detection and item["more"] and find_metric(item["subject"]).of_monitor:
        done = len(detection.repetitions)
        advice = advise_repetitions(done + item["more"], done, detection.own)
    return _(
        "falta confirmar que {requirement} no cumple. {advice}",
        requirement=item["text"],
        advice=capitalise_first(advice),
    )


def _list_run_caveats(summary: Summary) -> list[str]:
    if "plan" not in summary.get("run", ()):
        return []
    caveats = list_caveats(summary["run"]["plan"], summary["accounting"], count_partly_read(summary))
    if connection_warning := summary["run"].get("connection_warning"):
        caveats.append(connection_warning)
    return [*list_interventions_of(summary), *caveats]


def build_next_step(fault_runs: Sequence[FaultRun], path: str, rerun: str) -> Document:
    """Return the report's last lines: the `path` of the page, which only a terminal gives, and what to do next.

    `rerun` is the command that would decide an inconclusive result, if there is one.
    """
    code = pick_worst_exit(fault_runs)
    location = [_("Tabla: {path}", path=path)] if path else []
    if step := _find_special_step(fault_runs, code):
        return [Paragraph([*location, step])]
    if rerun and code is Exit.INCONCLUSIVE:
        step = _("Siguiente paso: repita la prueba con más peticiones.")
        if count_deciding_repetitions(fault_runs):
            step = _("Siguiente paso: repita el fallo más veces.")
        elif any(fault_run.fault.is_own for fault_run in fault_runs):
            step = _("Siguiente paso: observe el sistema durante más tiempo.")
        return [Paragraph([*location, step]), Code(rerun)]
    if code is Exit.MET and not path:  # the page need not say "hand in this page"
        return []
    return [Paragraph([*location, _(_NEXT_STEPS[code])])]


def _find_special_step(fault_runs: Sequence[FaultRun], code: Exit) -> str:
    """Return the next step where "send more requests" or "fix the system" would be hasty; otherwise ""."""
    if code is Exit.INCONCLUSIVE and any(fault_run.is_unseen for fault_run in fault_runs):
        return _("Siguiente paso: añada confirm_url o confirm_command al [[fault]] y repita la orden.")
    if code is not Exit.NOT_MET:
        return ""
    failed_runs = [fault_run for fault_run in fault_runs if fault_run.exit is Exit.NOT_MET]
    if all(map(_fails_only_by_recovery, failed_runs)):
        return _advise_on_recovery(failed_runs)
    return ""


def _fails_only_by_recovery(fault_run: FaultRun) -> bool:
    """Return whether a fault that is not met has no other reason than its time to recover."""
    return fault_run.summary.get("exit") != Exit.NOT_MET and "steady" not in fault_run.shortfalls


def _advise_on_recovery(fault_runs: Sequence[FaultRun]) -> str:
    """Suggest `--recovers` with twice the slowest recovery: 11 s after one of 5.4 s."""
    times = [fault_run.recovery for fault_run in fault_runs]
    if None in times:
        return _(
            "Siguiente paso: averigüe por qué no se recuperó, que es lo único que decide el veredicto. Para darle más "
            "tiempo, use --recovers."
        )
    slowest = max(time or 0 for time in times)
    return _(
        "Siguiente paso: solo el plazo de recuperación decide este veredicto; la más lenta tardó {time}. Si ese plazo "
        "no es un requisito suyo, repita la orden con --recovers {seconds}s.",
        time=format_duration(slowest),
        seconds=ceil(2 * slowest / 1e6),
    )


def count_deciding_repetitions(fault_runs: Sequence[FaultRun]) -> int | None:
    """Return the `--repeat` that would decide every requirement on the monitor, such as 72; None if none needs more."""
    totals = []
    for fault_run in fault_runs:
        if (detection := fault_run.detection) and not detection.own:
            totals += [len(detection.repetitions) + more for more in list_further_faults(fault_run.summary)]
    return max(totals, default=None)


def list_further_faults(summary: Summary) -> list[int]:
    """Return how many more faults would decide each requirement on the monitor that lacks some."""
    results = summary["requirements"]
    return [item["more"] for item in results if item["more"] and find_metric(item["subject"]).of_monitor]


def list_detection_lines(played: FaultRun) -> list[str]:
    """Return lines such as "Misses: 0 of 72" for a repeated fault, and "Masking: 100 %" if that is required."""
    summary = played.summary
    rows = list_measured_rows(summary) if has_fault_figures(summary) else []
    return [f"{title}: {text}" for title, text in rows]


def list_figure_lines(fault_run: FaultRun) -> list[str]:
    """Return the lines under a fault's summary line. Every injected fault has its time without service."""
    if has_fault_figures(fault_run.summary):
        return list_detection_lines(fault_run)
    return [f"{title}: {text}" for title, text in list_outage_rows(fault_run.summary)]


def has_fault_figures(summary: Summary) -> bool:
    """Return whether the fault was repeated or counted, or a requirement is about masking."""
    if "detection" in summary or "own_faults" in summary:
        return True
    return any(item["subject"] == Metric.MASKED for item in summary.get("requirements", ()))


def get_diagnoses(played: FaultRun) -> list[finding_texts.FindingDescription]:
    """Return the causes and remedies of the requests that did not simply finish."""
    return finding_texts.get_run_findings(played.result.summary) if played.result else []


def format_count(number: int | None) -> str:
    return "—" if number is None else count(number)


def quote_whole(text: str) -> Untrusted:
    """Mark a text as untrusted without truncating it. It may quote the output of a monitor or a command."""
    return Untrusted(text, len(text))


def _mark_unsure(texts: Iterable[str]) -> list[Item]:
    return [Item(quote_whole(text), tone=Tone.UNSURE) for text in texts]
