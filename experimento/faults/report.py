"""Build the report of one or more faults as a document, and serialise it as JSON."""

from collections.abc import Iterator, Sequence
from itertools import islice
from math import ceil
from typing import Any, cast

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from comun.messages import Status
from comun.text import clean
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.faults.experiment import FaultLoad
from experimento.faults.outcome import FaultResult, Phase, is_unobserved
from experimento.faults.runner import FaultRun
from experimento.faults.timeline_plot import build_timeline
from experimento.judgement.detection_verdicts import advise_repetitions
from experimento.judgement.masking import NOTHING
from experimento.judgement.models import RequirementResult, Summary
from experimento.judgement.summary import list_caveats
from experimento.judgement.unmeasured import get_measured_count, publish_figures, withhold_figures
from experimento.judgement.value_counts import has_new_main_value
from experimento.judgement.wording import (
    HEADLINES,
    capitalise_first,
    count_partly_read,
    describe_observed,
    describe_served_counts,
    explain_added_answers,
    explain_assumption,
    explain_possible_rise,
    format_sentences,
    format_setting,
    list_quotations,
    qualify_if_partly_read,
)
from experimento.output import markdown
from experimento.output.document import (
    Answer,
    Block,
    Bullets,
    Code,
    Document,
    Emphasis,
    Facts,
    Item,
    Marked,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
)
from experimento.output.terminal import Paint, plain, render_items
from experimento.reports import page
from experimento.reports.detection import format_percentile, list_measured_rows, list_method_rows
from experimento.reports.plots import build_detection_plot
from experimento.reports.provenance import build_edit_section, build_tested_blocks
from experimento.reports.run_report import build_requirement_title, get_headline
from experimento.reports.value_counts import build_value_section
from experimento.runs.models import Provenance
from experimento.stats.formatting import format_duration
from experimento.stats.requirements import MASKED, OF_MONITOR, parse_requirement
from experimento.stats.verdict import Verdict

_LONGEST_ERROR = 600  # characters
# A page splits the table, so that it fits.
_SERVICE_COLUMNS = (0, 1, 2, 3, 9)
_REQUEST_COLUMNS = (0, 4, 5, 6, 7, 8)
STATES = {  # the name of each exit code in JSON and HTML, the most serious first
    Exit.UNAVAILABLE: "failed",
    Exit.BROKEN: "broken",
    Exit.NOT_MET: "not_met",
    Exit.INCONCLUSIVE: "inconclusive",
    Exit.MET: "met",
}
_TONES = {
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


def list_column_titles(ranks: Sequence[str] = ()) -> list[str]:
    """Return the table's titles. `ranks` are the percentiles of the time to detect, if a fault was repeated."""
    detection = [*(_("Detección, {rank}", rank=rank) for rank in ranks), _("Fallos no detectados"), _("Falsas alarmas")]
    return [
        *(_("Fallo"), _("Antes"), _("Durante"), _("Después")),
        *(_("Aceptadas"), _("Perdidas"), _("Duplicadas"), _("Procesadas aunque el cliente vio un error")),
        *(_("Espera más larga de un cliente"), _("Recuperación"), *(detection if ranks else ()), _("Veredicto")),
    ]


def build_row(played: FaultRun, ranks: Sequence[str] = ()) -> list[str]:
    result = played.result
    name = f"{played.fault.name}: {played.fault.title}"
    if result is None:
        return [name, *["—"] * 9, *_format_detection_cells(played, ranks), describe_verdict(played)]
    figures = [format_count(number) for number in (result.accepted, result.lost, result.duplicated, result.unknown)]
    phases = [format_phase(part) for part in (result.before, result.during, result.after)]
    times = format_duration(result.outage or None), format_duration(_get_recovery(played))
    return [name, *phases, *figures, *times, *_format_detection_cells(played, ranks), describe_verdict(played)]


def format_count(number: int | None) -> str:
    return "—" if number is None else count(number)


def format_phase(part: Phase) -> str:
    """Format a phase's availability: by request, with its confidence interval, and by time."""
    service = part.service
    if service.ratio is None or part.is_unjudged:
        return "—"
    if service.good == service.total:
        return percent(1.0)  # then every moment was served too
    text = percent(service.ratio)
    if service.bounded:
        text += f" ({percent(service.interval.low)}–{percent(service.interval.high)})"
    return text if part.by_time is None else _("{served}; por tiempo {share}", served=text, share=percent(part.by_time))


def format_summary_line(played: FaultRun) -> str:
    """Return the verdict and the main figures for a terminal."""
    if (result := played.result) is None:
        return describe_verdict(played)
    microseconds = _get_recovery(played)
    recovery = "—" if microseconds is None else decimal(microseconds / 1e6, 1) + THIN + "s"
    if result.lost is None and list_detection_lines(played):
        figures = {"verdict": describe_verdict(played), "service": format_phase(result.whole), "recovery": recovery}
        return _("{verdict} · servicio {service} · recuperación {recovery}", **figures)
    return _(
        "{verdict} · servicio {service} · perdidas {lost} · duplicadas {duplicated} · recuperación {recovery}",
        verdict=describe_verdict(played),
        service=format_phase(result.whole),
        lost=format_count(result.lost),
        duplicated=format_count(result.duplicated),
        recovery=recovery,
    )


def list_detection_lines(played: FaultRun, *, for_programs: bool = True) -> list[str]:
    """Return the lines on detection that follow `format_summary_line`, and on masking if a requirement names it."""
    summary = _get_summary(played)
    rows = list_measured_rows(summary, for_programs=for_programs) if _has_own_figures(summary) else []
    return [f"{title}: {text}" for title, text in rows]


def _has_own_figures(summary: Summary) -> bool:
    """Return whether the fault was repeated or a requirement is about masking."""
    return "detection" in summary or any(item["subject"] == MASKED for item in summary.get("requirements", ()))


def list_requirement_lines(played: FaultRun, paint: Paint = plain) -> list[str]:
    """Return the fault's checklist as lines: warnings, failed conditions, and then one line per requirement."""
    return list(render_items(_list_checks(played, explains_met=False), paint))


def _list_checks(fault_run: FaultRun, *, explains_met: bool, for_programs: bool = False) -> list[Item]:
    """Return the checklist of a fault: its warnings, the conditions that it failed, and its requirements."""
    if fault_run.result is None:
        details = [_quote(_("Vea los detalles en {path}", path=fault_run.output))] if fault_run.output else []
        return [Item(_quote(describe_verdict(fault_run)), details, Tone.BAD)]
    summary = _get_summary(fault_run)
    tone = _TONES[fault_run.exit]
    caveats = _list_run_caveats(summary)
    checks = [Item(_quote(_("Aviso: {warning}", warning=caveat)), tone=Tone.UNSURE) for caveat in caveats]
    requirements = summary.get("requirements", [])
    if tone is Tone.GOOD and (not requirements or describe_verdict(fault_run) != Verdict.MET.text):
        checks.append(Item(describe_verdict(fault_run), tone=tone))
    elif tone is not Tone.GOOD:
        checks += [Item(_quote(text), tone=tone) for text in _iter_shortfalls(fault_run, fault_run.result)]
    for item in requirements:
        verdict = Verdict(item["verdict"])
        reasons = [_explain_requirement(item, summary)] if explains_met or verdict is not Verdict.MET else []
        sentences = [_quote(format_sentences(text, list_quotations(summary))) for text in reasons if text]
        if for_programs:  # scripts parse a line that ends with the verdict, so the value gets its own
            title = f"{item['text']}: {verdict.text}"
            checks.append(Item(title, [*sentences, describe_observed(item)], Tone(verdict)))
        else:
            checks.append(Item(build_requirement_title(item), sentences, Tone(verdict)))
    opening = [Item(_doubt_injection(summary), tone=Tone.UNSURE)] if _is_unconfirmed(fault_run) else []
    doubts = [Item(_quote(text), tone=Tone.UNSURE) for text in _iter_doubts(fault_run, fault_run.result)]
    return opening + (doubts + checks if tone is Tone.UNSURE else checks + doubts)


def _doubt_injection(summary: Summary) -> str:
    if "detection" in summary:
        return _(
            "Aviso: nada confirma que «inject» rompiera algo, porque no falló ninguna petición y el monitor no avisó "
            "de ninguna inyección. Pruebe «inject» a mano, o añada confirm_url o confirm_command al [[fault]]."
        )
    return _(
        "Aviso: nada confirma que «inject» rompiera algo, porque no falló ninguna petición y no se observó ningún "
        "monitor. Compruébelo en su sistema, o añada confirm_url o confirm_command al [[fault]]."
    )


def _list_run_caveats(summary: Summary) -> list[str]:
    if "plan" not in summary.get("run", ()):
        return []
    return list_caveats(summary["run"]["plan"], summary["accounting"], count_partly_read(summary))


def _is_unconfirmed(fault_run: FaultRun) -> bool:
    """Return whether a user's command was masked so well that it may have done nothing."""
    summary = _get_summary(fault_run)
    if not fault_run.fault.is_unchecked or not _was_injected(fault_run) or "service" not in summary:
        return False
    was_detected = bool((detection := summary.get("detection")) and detection["failures"]["seen"])
    was_all_served = summary["service"]["good"] == summary["service"]["total"]
    return was_all_served and not was_detected and not has_new_main_value(summary.get("count_by"))


def _explain_requirement(item: RequirementResult, summary: Summary) -> str:
    """Say what was seen and what it proves. An early end is left out, because it has a line of its own."""
    if item["subject"] == MASKED and item["verdict"] != Verdict.INCONCLUSIVE and "masked" in summary:
        return _explain_masking(item, summary)
    if item["subject"] == MASKED and item["more"]:
        remedy = _(
            "para enviar más durante el fallo, aumente «lasts» en el archivo o --rate, o use --repeat con un [monitor]"
        )
        if "experiment" not in summary["run"]["plan"]:  # the suite's own faults have no file
            remedy = _("para enviar más durante el fallo, aumente --rate o use --repeat")
        return f"{item['reason']}; {remedy}"
    detection = summary.get("detection")
    return item["reason"].removesuffix(f"; {detection['stopped']}") if detection else item["reason"]


def _explain_masking(item: RequirementResult, summary: Summary) -> str:
    """Explain why `masked` is met, or not met."""
    masked = summary["masked"]
    unavailable = masked.get("unavailable")
    served = describe_served_counts(masked["good"], masked["total"], masked.get("stray", 0))
    if item["verdict"] == Verdict.NOT_MET:
        facts = [served] if masked["good"] < masked["total"] else []
        if unavailable and unavailable["has_risen"]:
            facts.append(explain_added_answers(unavailable))
        return _("{served}; los clientes notan el fallo", served="; ".join(facts or [served]))
    if masked.get("doubt"):
        return f"{served}; {masked['doubt']}"
    if unavailable:
        return f"{served}; {explain_possible_rise(unavailable)}"
    if "experiment" not in summary["run"]["plan"]:  # as when the receptor has outages of its own
        return _("{served}; sus respuestas no se compararon con las de antes", served=served)
    share = percent(item["target"])
    return _("{served}; eso demuestra que al menos el {share} de las peticiones no lo nota", served=served, share=share)


def _quote(text: str) -> Untrusted:
    """Mark a text as untrusted without truncating it. It may quote the output of a monitor or a command."""
    return Untrusted(text, len(text))


def get_diagnoses(played: FaultRun) -> list[finding_texts.FindingDescription]:
    """Return the causes and remedies of the requests that did not simply finish."""
    return finding_texts.get_run_findings(played.result.summary) if played.result else []


def describe_verdict(played: FaultRun) -> str:
    """Return the verdict, and the names of the conditions and requirements that it rests on."""
    if (result := played.result) is None:
        errors = "; ".join(error.removesuffix(".") for error in played.failed)
        return _("no se pudo hacer: {why}", why=clean(errors, _LONGEST_ERROR))
    code = played.exit
    reasons = list(_iter_shortfalls(played, result))
    if code in (Exit.NOT_MET, Exit.INCONCLUSIVE):
        unmet = [item for item in result.summary.get("requirements", ()) if item["verdict"] != Verdict.MET]
        deciding = [item for item in unmet if code is Exit.INCONCLUSIVE or item["verdict"] == Verdict.NOT_MET]
        reasons += [item["text"] for item in deciding]
    if code is not Exit.NOT_MET:
        reasons += islice(_iter_doubts(played, result), 1)  # the checklist has the others
    why = "; ".join(reasons)
    if code is Exit.BROKEN:
        return why
    if code is not Exit.MET:
        return _("no cumple: {why}", why=why) if code is Exit.NOT_MET else _("no concluyente: {why}", why=why)
    return qualify_if_partly_read(_describe_met(played, result), _get_summary(played))


def _describe_met(played: FaultRun, result: FaultResult) -> str:
    if result.lost is None and not list_detection_lines(played):
        return _("cumple según el cliente; nadie dice qué fue de las peticiones aceptadas")
    if played.fault.excuse:
        return _("cumple fuera del fallo y su recuperación, que no cuentan porque {why}", why=played.fault.excuse)
    return _("cumple")


def _iter_shortfalls(fault_run: FaultRun, result: FaultResult) -> Iterator[str]:
    """Yield what went wrong, apart from the requirements."""
    figures = {
        "headline": _name_accounting_problem(fault_run),
        "share": percent(result.required),
        "lost": format_count(result.lost),
        "duplicated": format_count(result.duplicated),
        "held": count(result.held),
        "limit": format_duration(fault_run.fault.recovers * 1e6),
    }
    failed_conditions = fault_run.shortfalls
    if fault_run.exit is Exit.BROKEN and "accounting" not in failed_conditions:
        yield ": ".join(filter(None, (_name_accounting_problem(fault_run), result.summary.get("cause"))))
    yield from (_(SHORTFALLS[name], **figures) for name in failed_conditions)


def _iter_doubts(fault_run: FaultRun, result: FaultResult) -> Iterator[str]:
    """Yield what the evidence lacks."""
    if fault_run.exit is Exit.MET:
        return
    requirements = result.summary.get("requirements", ())
    if fault_run.exit is Exit.INCONCLUSIVE:
        unconfirmed = [item for item in requirements if item["verdict"] == Verdict.NOT_MET]
        yield from (_advise_confirmation(item, _get_summary(fault_run)) for item in unconfirmed)
    gaps = result.summary.get("gaps", ())
    stopped = result.summary.get("detection", {}).get("stopped")
    if stopped and not any(stopped in gap for gap in gaps):
        yield stopped
    if gaps:
        if result.lost is None and "detection" not in result.summary:
            yield _("sin contabilizar: nadie dice qué fue de las peticiones aceptadas")
        yield from gaps
        caveats = _list_run_caveats(_get_summary(fault_run))  # they have lines of their own, and decide nothing
        yield from (warning for warning in result.summary["run"]["warnings"] if warning not in caveats)
    elif is_unobserved(fault_run.fault, result) and not result.held and _was_injected(fault_run):
        yield _("la carga terminó antes de que se viera la recuperación")


def _advise_confirmation(item: RequirementResult, summary: Summary) -> str:
    """Say how to confirm a requirement that fails by itself, but may be chance among several."""
    advice = _("alargue la ejecución")
    if item["more"] and parse_requirement(item["text"]).of_monitor:
        done = len(summary["detection"]["repetitions"])
        advice = advise_repetitions(done + item["more"], done)
    return _(
        "falta confirmar que {requirement} no cumple. {advice}",
        requirement=item["text"],
        advice=capitalise_first(advice),
    )


def _name_accounting_problem(fault_run: FaultRun) -> str:
    """Name what is wrong with the accounting: a measured loss or duplicate, or evidence that does not add up."""
    summary = _get_summary(fault_run)
    is_judged = summary.get("exit") == Exit.BROKEN
    return (get_headline(summary) if is_judged else _(HEADLINES[Exit.BROKEN])).lower()


def _was_injected(fault_run: FaultRun) -> bool:
    detection = _get_summary(fault_run).get("detection")
    return detection is None or bool(detection["repetitions"])


def _get_recovery(fault_run: FaultRun) -> int | None:
    """Return the time to recover; None if it was not seen, or if there was no fault to recover from."""
    if fault_run.result is None or fault_run.fault.name == NOTHING or not _was_injected(fault_run):
        return None
    return fault_run.result.recovery


def pick_worst_exit(all_played: Sequence[FaultRun]) -> Exit:
    """Return the most serious exit code; INCONCLUSIVE if no fault was run."""
    codes = {fault_run.exit for fault_run in all_played}
    return next((code for code in STATES if code in codes), Exit.INCONCLUSIVE)


def count_deciding_repetitions(fault_runs: Sequence[FaultRun]) -> int | None:
    """Return the repetitions that the undecided requirements on a monitor ask for; None if none asks for more."""
    totals = [
        len(summary["detection"]["repetitions"]) + item["more"]
        for summary in map(_get_summary, fault_runs)
        for item in summary.get("requirements", ())
        if item["subject"] in OF_MONITOR and item["more"]
    ]
    return max(totals, default=None)


def build_document(fault_runs: Sequence[FaultRun], load: FaultLoad | None = None, rerun: str = "") -> Document:
    """Return the report: the answer, each fault's charts, the table of figures, and the intervals and method."""
    return [
        build_answer(fault_runs, rerun=rerun),
        *map(_build_fault_section, fault_runs),
        Section(_("Tabla de fallos"), _build_tables(fault_runs), anchor="figures"),
        OnPage(_build_edits(fault_runs)),
        Section(_("Intervalos y método"), _build_method(fault_runs, load), anchor="method"),
    ]


def build_answer(
    fault_runs: Sequence[FaultRun], path: str = "", rerun: str = "", *, for_programs: bool = False
) -> Answer:
    """Return the verdict, a line per requirement and the next step. A terminal also gives the `path` of the page.

    `rerun` is the command that would decide an inconclusive result.
    """
    code = pick_worst_exit(fault_runs)
    if len(fault_runs) == 1:
        scope = _describe_injection(fault_runs[0])
        checks = _list_checks(fault_runs[0], explains_met=True, for_programs=for_programs)
    else:
        met = sum(fault_run.exit is Exit.MET for fault_run in fault_runs)
        scope = _("El sistema cumple con {n} de {total} fallos.", n=count(met), total=count(len(fault_runs)))
        checks = [
            Item(
                Styled(fault_run.fault.name, bold=True),
                _list_checks(fault_run, explains_met=False, for_programs=for_programs),
                _TONES[fault_run.exit],
            )
            for fault_run in sorted(fault_runs, key=lambda fault_run: list(STATES).index(fault_run.exit))
        ]
    blocks: list[Block] = [
        Paragraph([scope]),
        OnPage([_describe_subject(fault_runs)]),
        *build_tested_blocks(*_list_provenances(fault_runs)),
        Bullets(checks),
    ]
    location = [_("Tabla: {path}", path=path)] if path else []
    deciding_runs = [fault_run for fault_run in fault_runs if fault_run.exit is code]
    was_missed = [_is_unconfirmed(fault_run) and "detection" in _get_summary(fault_run) for fault_run in deciding_runs]
    if code is Exit.NOT_MET and all(was_missed):
        step = _("Siguiente paso: compruebe que «inject» rompe el componente, antes de corregir el monitor.")
        blocks.append(Paragraph([*location, step]))
    elif code is Exit.MET and any(map(_is_unconfirmed, fault_runs)):
        step = _("Siguiente paso: compruebe que «inject» rompe el componente, antes de entregar faults.html.")
        blocks.append(Paragraph([*location, step]))
    elif code is Exit.NOT_MET and all(map(_fails_only_by_recovery, deciding_runs)):
        blocks.append(Paragraph([*location, _advise_on_recovery(deciding_runs)]))
    elif rerun and code is Exit.INCONCLUSIVE:
        step = _("Siguiente paso: repita la prueba con más peticiones.")
        if count_deciding_repetitions(fault_runs):
            step = _("Siguiente paso: repita el fallo más veces.")
        blocks += [Paragraph([*location, step]), Code(rerun)]
    elif path or code is not Exit.MET:
        blocks.append(Paragraph([*location, _(_NEXT_STEPS[code])]))
    return Answer(_TONES[code], _name_verdict(fault_runs, code), blocks, label=_("Veredicto") + ": ")


def _fails_only_by_recovery(fault_run: FaultRun) -> bool:
    """Return whether a fault that is not met has no other reason than its time to recover."""
    return _get_summary(fault_run).get("exit") != Exit.NOT_MET and "steady" not in fault_run.shortfalls


def _advise_on_recovery(fault_runs: Sequence[FaultRun]) -> str:
    """Name `--recovers`, with a limit that leaves the slowest recovery a margin."""
    times = [_get_recovery(fault_run) for fault_run in fault_runs]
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


def _describe_subject(fault_runs: Sequence[FaultRun]) -> Paragraph:
    """Say what was tested and when: the request, its rate, and the component that a file's own commands broke."""
    summaries = map(_get_summary, fault_runs)
    run = next((summary["run"] for summary in summaries if "run" in summary), None)
    if not run:
        return Paragraph([])
    plan = run["plan"]
    commands = [fault_run.fault for fault_run in fault_runs if fault_run.fault.action == "command"]
    parts = [_("Petición: {request}", request=request)] if (request := plan.get("url") or plan.get("request")) else []
    parts += [_("{n} peticiones/s", n=format_setting(round(rate, 1)))] if (rate := plan.get("rate")) else []
    if components := dict.fromkeys(fault.component for fault in commands if fault.component != fault.name):
        parts.append(_("componente: {name}", name=", ".join(components)))
    return Paragraph([_quote(" · ".join([*parts, f"{page.format_timestamp(run['started'])[:16]} UTC"]))], Emphasis.NOTE)


def _list_provenances(fault_runs: Sequence[FaultRun]) -> list[Provenance]:
    return [fault_run.run.plan.get("made_with") or {} for fault_run in fault_runs if fault_run.run]


def _build_edits(fault_runs: Sequence[FaultRun]) -> Document:
    """Return the section with the diffs. One that several faults share is shown once."""
    edits = (edit for made_with in _list_provenances(fault_runs) for edit in made_with.get("edits", []))
    distinct = {(edit["file"], edit["diff"]): edit for edit in edits}
    return build_edit_section({"edits": list(distinct.values())})


def _name_verdict(fault_runs: Sequence[FaultRun], code: Exit) -> str:
    if code is Exit.UNAVAILABLE:
        return _("No se pudo inyectar o deshacer un fallo")
    if code is Exit.BROKEN:
        return capitalise_first(_name_accounting_problem(next(run for run in fault_runs if run.exit is code)))
    return qualify_if_partly_read(_(HEADLINES[code]), *map(_get_summary, fault_runs))


def _describe_injection(fault_run: FaultRun) -> str:
    name = fault_run.fault.name
    if not (detection := _get_summary(fault_run).get("detection")) or not (times := len(detection["repetitions"])):
        return _("Prueba con el fallo «{name}».", name=name)
    return ngettext(
        "El fallo «{name}» se inyectó {n} vez.",
        "El fallo «{name}» se inyectó {n} veces.",
        times,
        name=name,
        n=count(times),
    )


def build_progress(fault_run: FaultRun, *, for_programs: bool) -> Document:
    """Return what is printed as soon as a fault has ended. With `for_programs`, it has the lines that scripts parse."""
    details = [
        *list_detection_lines(fault_run, for_programs=for_programs),
        *finding_texts.format_findings(get_diagnoses(fault_run)),
    ]
    value_counts = build_value_section(_get_summary(fault_run).get("count_by"))
    return [Bullets([Item(format_summary_line(fault_run), details)]), *value_counts]


def _build_fault_section(fault_run: FaultRun) -> Section:
    summary = _get_summary(fault_run)
    fault = fault_run.fault
    link: Text = (
        [" · ", Styled(_("Informe de la ejecución"), link=page.link_to(fault_run.report))] if fault_run.report else ""
    )
    blocks: list[Block] = [Paragraph([[_quote(fault.title), link]], Emphasis.NOTE)]
    if detection_plot := build_detection_plot(summary):
        blocks.append(page.draw("plots.html", "detection_times", detection_plot))
    if timeline := build_timeline(fault_run):
        blocks.append(page.draw("plots.html", "fault_timeline", timeline))
    blocks.append(Facts([(title, _quote(text)) for title, text in list_measured_rows(summary)]))
    blocks += build_value_section(summary.get("count_by"))
    blocks.append(
        Section(_("Causas y remedios"), [Bullets(finding_texts.list_finding_items(get_diagnoses(fault_run)))])
    )
    return Section(fault.name, blocks, _TONES[fault_run.exit])


def _build_tables(fault_runs: Sequence[FaultRun]) -> Document:
    ranks = _list_detection_ranks(fault_runs)
    titles = list_column_titles(ranks)
    rows = [build_row(fault_run, ranks) for fault_run in fault_runs]
    names = [Marked(_TONES[fault_run.exit], fault_run.fault.name) for fault_run in fault_runs]

    def select(title: str, columns: Sequence[int]) -> Section:
        cells: list[list[Text]] = [
            [name, *(row[column] for column in columns[1:])] for name, row in zip(names, rows, strict=True)
        ]
        return Section(title, [Table([titles[column] for column in columns], cells, is_prose=True)])

    parts = [select(_("Disponibilidad del servicio"), _SERVICE_COLUMNS), select(_("Peticiones"), _REQUEST_COLUMNS)]
    if ranks and len(fault_runs) > 1:
        parts.append(select(_("Detección"), [0, *range(max(_SERVICE_COLUMNS) + 1, len(titles) - 1)]))
    notes = [
        _(
            "«Durante» abarca al menos 5 s desde que empieza cada inyección, así que puede incluir peticiones "
            "anteriores o posteriores al fallo. Para el enmascaramiento, cite la cifra de «masked», que no las cuenta. "
            "«Recuperación» es lo que tarda el servicio, y no el monitor, tras deshacer el fallo."
        ),
        _("«—» indica que la cifra no se midió o no se aplica a esta prueba."),
    ]
    note = Paragraph(notes, Emphasis.NOTE)
    # The verdict, in the last column, quotes error messages. A fault's name has only characters that are safe.
    whole_table = Table(titles, [[*cells, _quote(verdict)] for *cells, verdict in rows])
    return [OnPage([*parts, note], [whole_table]), *_build_answers_table(fault_runs, titles[:4])]


def _build_answers_table(fault_runs: Sequence[FaultRun], titles: Sequence[str]) -> Document:
    """Return the share of `No disponible` before, during and after each fault; nothing for another system."""
    rows: list[list[Text]] = []
    for fault_run in fault_runs:
        result = fault_run.result
        shares = [phase.unavailable for phase in (result.before, result.during, result.after)] if result else []
        if any(share is not None for share in shares):
            rows.append([fault_run.fault.name, *("—" if share is None else percent(share) for share in shares)])
    title = _("Respuestas «{status}»", status=_(Status.UNAVAILABLE.text))
    return [Section(title, [Table(list(titles), rows, is_prose=True)])] if rows else []


def _build_method(fault_runs: Sequence[FaultRun], load: FaultLoad | None) -> Document:
    confidence = _(
        "Un requisito sobre un porcentaje o un percentil solo cumple si la muestra lo demuestra con un {sure} de "
        "confianza. Un recuento, como misses==0, habla solo de esta ejecución.",
        sure=percent(0.95),
    )
    blocks: list[Block] = [Paragraph([*([_describe_load(load)] if load else []), confidence])]
    for fault_run in fault_runs:
        summary = _get_summary(fault_run)
        rows = []
        for item in summary.get("requirements", ()):
            is_explained = len(fault_runs) == 1 or item["verdict"] != Verdict.MET  # by the answer
            reason = "" if is_explained else format_sentences(_explain_requirement(item, summary))
            if text := f"{reason} {explain_assumption(item)}".strip():
                rows.append((item["text"], text))
        rows += list_method_rows(summary) if _has_own_figures(summary) else []
        blocks.append(Section(fault_run.fault.name, [Facts([(_quote(title), _quote(text)) for title, text in rows])]))
    return blocks


def _describe_load(load: FaultLoad) -> str:
    if load.repeat:
        return _("Repeticiones previstas de cada fallo, en momentos al azar: {n}.", n=count(load.repeat.times))
    before = decimal(load.before, 1)
    if load.rate:
        rate = format_setting(round(load.rate, 2))
        return _("{rate} peticiones/s; cada fallo empieza a los {before} s.", rate=rate, before=before)
    return _("{threads} usuarios a la vez; cada fallo empieza a los {before} s.", threads=load.threads, before=before)


def render_markdown(all_played: Sequence[FaultRun], load: FaultLoad | None = None, rerun: str = "") -> str:
    """Return faults.md."""
    return markdown.render(build_document(all_played, load, rerun))


def serialise_fault_run(played: FaultRun) -> dict[str, Any]:
    """Return a fault's result as a JSON object. Times are in microseconds."""
    result = played.result
    partly_read = count_partly_read(_get_summary(played))
    return {
        "fault": played.fault.name,
        "verdict": STATES[played.exit],
        "exit": int(played.exit),
        **({"partly_read": partly_read} if partly_read else {}),
        "failed": list(played.failed),
        "shortfalls": played.shortfalls,
        "recovers": round(played.fault.recovers * 1e6),
        **({"diagnoses": get_diagnoses(played)} if get_diagnoses(played) else {}),
        **({"report": played.report} if played.report else {}),
        **({} if result is None else _serialise_result(result, _get_recovery(played))),
    }


def render_page(
    all_played: Sequence[FaultRun], load: FaultLoad, made: str, experiment: str = "", rerun: str = ""
) -> str:
    """Return faults.html. Its links to the run reports hold while it stays beside the folders of the faults."""
    return page.render_page(build_document(all_played, load, rerun), _("Fallos inyectados"), experiment, footer=made)


def _get_summary(fault_run: FaultRun) -> Summary:
    return cast("Summary", fault_run.result.summary if fault_run.result else {})


def _list_detection_ranks(fault_runs: Sequence[FaultRun]) -> list[str]:
    """Return the percentiles of the time to detect that the table shows; none if no fault was repeated."""
    repeated = [detection for fault_run in fault_runs if (detection := _get_summary(fault_run).get("detection"))]
    ranks = {rank for detection in repeated for rank in detection["failures"]["percentiles"]}
    return sorted(ranks or (["p95"] if repeated else []), key=lambda rank: float(rank[1:]))


def _format_detection_cells(fault_run: FaultRun, ranks: Sequence[str]) -> list[str]:
    if not ranks or not (detection := _get_summary(fault_run).get("detection")):
        return ["—"] * (len(ranks) + 2 if ranks else 0)
    percentiles = detection["failures"]["percentiles"]
    misses = detection["misses"]
    alarms = detection["false_alarms"]
    missed = _("{n} de {total}", n=count(misses["count"]), total=count(len(detection["repetitions"])))
    return [
        *(format_percentile(percentiles[rank]) if rank in percentiles else "—" for rank in ranks),
        "—" if misses["ratio"] is None else missed,
        "—" if alarms["per_hour"] is None else count(alarms["count"]),
    ]


def _serialise_result(result: FaultResult, recovery: int | None) -> dict[str, Any]:
    """Return the figures. `unmeasured` names those that a report shows as a dash, although they are numbers here."""
    summary = result.summary
    accounting = summary.get("accounting")
    measured = {
        "lost": result.lost,
        "duplicated": result.duplicated,
        "held": result.held or get_measured_count(accounting, "in_flight"),
        "unknown": result.unknown,
        "outage": result.outage or None,
        "recovery": recovery,
    }
    placeholders = {"held": 0, "unknown": 0, "outage": 0, "recovery": result.recovery}
    has_whole_evidence = accounting and not accounting["unknown"] and not accounting["partial"]
    if has_whole_evidence:  # otherwise these two are null in every release
        placeholders |= {"lost": 0, "duplicated": 0}
    withheld = {name: value for name, value in placeholders.items() if measured[name] is None and value is not None}
    figures = {
        **{name: getattr(result, name) for name in ("injected", "undone", "accepted")},
        **measured,
        "withheld": withheld,
        "steady": result.steady,
        **{name: summary.get(name, []) for name in ("requirements", "gaps")},
        **{name: summary[name] for name in ("masked", "detection", "count_by") if name in summary},
        **{name: _serialise_phase(getattr(result, name)) for name in ("before", "during", "after", "whole")},
    }
    return dict(publish_figures(figures))


def _serialise_phase(phase: Phase) -> dict[str, Any]:
    service = phase.service
    figures = {
        "good": service.good,
        "total": service.total,
        "low": service.interval.low if service.bounded else None,
        "high": service.interval.high if service.bounded else None,
        "by_time": phase.by_time,
        **({} if phase.unavailable is None else {"unavailable": phase.unavailable}),
    }
    if phase.is_unjudged:
        withhold_figures(figures, "good", "low", "high", "by_time")
    return figures
