"""Word a requirement and its result. The reports of a run, of its faults and of a comparison all use these words."""

from math import ceil

from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _
from experimento.judgement import wording
from experimento.judgement.detection import read_detection
from experimento.judgement.explanation import explain_added_answers, explain_possible_rise
from experimento.judgement.logged_values import is_logged_result
from experimento.judgement.models import RequirementResult, Summary
from experimento.judgement.wording import describe_served_counts
from experimento.output.document import Item, Marked, Styled, Text, Tone, Untrusted
from experimento.output.terminal import Paint, render_text
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Metric, MetricKind, find_metric
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict, count_requests_needed

_HOLD_MARGIN = 1.5  # of an advised `lasts`, since the next outage may be longer


def spell_requirement(requirement: Requirement) -> str:
    """Return a requirement in words: `service>=99%` is "At least 99 % of the requests are served"."""
    if requirement.kind in (MetricKind.SHARE, MetricKind.TIME):
        values = {"share": percent(requirement.share), "time": format_duration(requirement.value)}
        return _(requirement.metric.spec.sentence, **values, hop=requirement.subject, name=requirement.subject)
    counted = _(requirement.metric.spec.sentence)
    if requirement.kind is MetricKind.RATIO:
        return _("{counted}: como mucho {limit}", counted=counted, limit=percent(requirement.value))
    if requirement.kind is MetricKind.RATE:
        limit = _("{n} por hora", n=wording.format_setting(round(3_600 * requirement.value, 2)))
        return _("{counted}: como mucho {limit}", counted=counted, limit=limit)
    limits = {"==": N_("{counted}: {limit}"), "<": N_("{counted}: menos de {limit}")}
    sentence = limits.get(requirement.operator, N_("{counted}: como mucho {limit}"))
    return _(sentence, counted=counted, limit=count(int(requirement.value)))


def build_requirement_item(item: RequirementResult, summary: Summary) -> Item:
    """Return a requirement as a line of a checklist: its verdict, and under it the reason and what it assumes."""
    sentences = _format_reason(item["reason"], summary)
    may_quote_program = find_metric(item["subject"]).of_monitor or is_logged_result(item, summary)
    reason = Untrusted(sentences, MAX_MESSAGE_LENGTH) if may_quote_program else sentences
    return _build_item(item, [reason, *filter(None, [wording.explain_assumption(item)])])


def build_fault_requirement_item(item: RequirementResult, summary: Summary, *, explains_met: bool) -> Item:
    """Return the same line for `faults run`, whose report has the assumptions elsewhere."""
    needs_reason = explains_met or item["verdict"] != Verdict.MET
    return _build_item(item, explain_in_sentences(item, summary) if needs_reason else [])


def explain_in_sentences(item: RequirementResult, summary: Summary) -> list[Text]:
    """Return a requirement's reason for `faults run` as whole sentences; nothing if it has none."""
    reason = explain_under_fault(item, summary)
    sentences = _format_reason(reason, summary)
    return [Untrusted(sentences, len(sentences))] if reason else []


def _build_item(item: RequirementResult, details: list[Text]) -> Item:
    """Return a line such as "✓ lost==0: met · observed: 0"."""
    verdict = Styled(Verdict(item["verdict"]).text, bold=True)
    title: Text = [Styled(item["text"], code=True), ": ", verdict, " · ", wording.describe_observed(item)]
    return Item(title, details, Tone(item["verdict"]))


def _format_reason(reason: str, summary: Summary) -> str:
    """Write a reason as sentences, without splitting what it quotes from the output of a monitor."""
    detection = read_detection(summary)
    quotations = [detection.stopped, *detection.causes] if detection else []
    return wording.format_sentences(reason, quotations)


def list_brief_requirement_lines(item: RequirementResult, paint: Paint) -> list[str]:
    """Return a requirement with its measured value, and with its reason if the rest of the report leaves it unclear."""
    verdict = Verdict(item["verdict"])
    observed = wording.describe_observed(item)
    title = render_text(Marked(Tone(verdict), f"{item['text']}: {verdict.text}"), paint)
    if verdict is Verdict.MET or _is_evident(item):
        return [f"{title} · {observed}"]
    return [f"{title} ({wording.format_inline_reason(item['reason'])})", f"  {observed}"]


def _is_evident(item: RequirementResult) -> bool:
    """Return whether the service's interval, or the advice of a longer run, already explains this result."""
    is_refuted = item["verdict"] == Verdict.NOT_MET and item["high"] is not None and item["high"] < item["target"]
    return item["subject"] == "service" and (is_refuted or bool(item["more"]))


def explain_under_fault(item: RequirementResult, summary: Summary) -> str:
    """Return a requirement's reason for `faults run`. That is the load's own reason, except for `masked`."""
    if item["subject"] == Metric.MASKED and "own_faults" not in summary:
        is_decided = item["verdict"] != Verdict.INCONCLUSIVE
        if is_decided and "masked" in summary:
            return _explain_masking(item, summary)
        if seconds := size_masking_hold(item, summary):
            advice = N_('con más --rate, el corte afectaría a más peticiones; alargue el fallo: lasts = "{seconds}s"')
            return f"{item['reason']}; {_(advice, seconds=seconds)}"
        if item["more"]:  # the number of further requests that would decide
            return f"{item['reason']}; {_advise_more_requests(summary)}"
    reason = item["reason"]
    if detection := read_detection(summary):  # why the repetitions stopped early has a line of its own
        reason = reason.removesuffix(f"; {detection.stopped}")
    if _may_dilute_fault(item, summary):
        advice = N_("una carga más larga diluye el fallo: para juzgar solo ese periodo, exija «masked»")
        return f"{reason}; {_(advice)}"
    return reason


def _may_dilute_fault(item: RequirementResult, summary: Summary) -> bool:
    """Return whether more requests would decide `service` only because the fault would weigh less among them."""
    is_undecided = item["subject"] == "service" and item["verdict"] == Verdict.INCONCLUSIVE
    masked = summary.get("masked")
    if any(other["subject"] == Metric.MASKED for other in summary["requirements"]):
        return False
    if masked is None or masked["good"] is None or "own_faults" in summary:
        return False
    return is_undecided and masked["good"] < item["target"] * masked["total"]


def _explain_masking(item: RequirementResult, summary: Summary) -> str:
    """Explain why `masked` is met, or not met."""
    masked = summary["masked"]
    unavailable = masked.get("unavailable")
    served = describe_served_counts(masked["good"], masked["total"], masked.get("stray", 0))
    if item["verdict"] == Verdict.NOT_MET:
        facts = [served] if masked["good"] != masked["total"] else []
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


def size_masking_hold(item: RequirementResult, summary: Summary) -> int:
    """Return the `lasts` that proves `masked` despite an outage like this run's; 0 if more requests would do instead.

    An outage of 1 s takes a hold of about 200 s to prove 95 %, at any rate.
    """
    plan = summary["run"]["plan"]
    masked = summary.get("masked")
    lacks_requests = item["verdict"] == Verdict.INCONCLUSIVE and "advice" in item
    if not (lacks_requests and masked and "experiment" in plan):
        return 0
    failures = masked["total"] - (masked["good"] or 0)
    if failures < 2 or not (rate := plan.get("rate")):
        return 0
    outages = max(1, masked.get("noticed", 1))
    needed = count_requests_needed(failures, item["target"], ceil(failures / outages))
    return ceil(_HOLD_MARGIN * needed / outages / rate)


def _advise_more_requests(summary: Summary) -> str:
    """Say how to send more requests during a fault. Only a fault in an experiment file can be made longer."""
    if "experiment" not in summary["run"]["plan"]:
        return _("para enviar más durante el fallo, aumente --rate o use --repeat")
    return _(
        "para enviar más durante el fallo, aumente «lasts» en el archivo o --rate, o use --repeat con un [monitor]"
    )
