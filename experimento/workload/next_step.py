"""Say what to run after a load: the same command with enough requests to decide, or the one that looks further."""

from collections.abc import Collection, Mapping, Sequence
from http import HTTPStatus
from math import ceil

from comun.i18n.figures import count, percent
from comun.i18n.language import _
from comun.installation import shell_join
from comun.quoting import join_masked
from experimento.exits import Exit
from experimento.judgement.logged_values import is_logged_result
from experimento.judgement.models import RequirementResult, Summary
from experimento.reconciliation.told_answers import CLIENT_WITNESS
from experimento.reports.advice import build_open_load_command
from experimento.runs.records import Record
from experimento.stats.metrics import MetricKind
from experimento.stats.requirements import parse_requirement
from experimento.stats.verdict import Verdict
from experimento.workload.arrivals import LONGEST, MOST_PER_USER
from experimento.workload.load import ClosedModel
from experimento.workload.run import RunSpec, count_requests_to_prove

# With these, `capacity` connects and judges as the load did.
_CAPACITY_OPTIONS = ("--url", "--require", "--timeout", "--settle", "--outage", "--connections")
_BUSY_CODES = (429, 502, 503, 504)  # of a server or a proxy that sheds load


def describe_next_step(
    summary: Summary, order: RunSpec, program: str, words: Sequence[str], records: Sequence[Record] = ()
) -> str:
    """Return a line that ends with a command, or "". The run was started as `program` with the arguments `words`."""
    if summary["run"]["interrupted"]:
        return ""
    if summary.get("problems"):
        command = f"{program} {join_masked(*words)}".rstrip()
        return _("Cuando todo esté en marcha, repita la prueba: {command}", command=command)
    file = "" if order.system.is_suite else f" --experiment {shell_join(str(order.system.file))}"
    if summary["exit"] == Exit.INCONCLUSIVE:
        return (
            _advise_after_lone_outage(summary, order, program, words)
            or _advise_longer_run(summary, order, program, words)
            or _advise_check(summary, order, file)
            or _advise_open_load(summary, order, words)
        )
    if summary["exit"] == Exit.NOT_MET:
        return _advise_after_failure(summary, order, file, words, records)
    if summary["exit"] == Exit.MET:
        return _("Para probarlo con fallos: python -m experimento faults list{options}", options=file)
    return _advise_after_mismatch(summary, order, file)


def _advise_after_mismatch(summary: Summary, order: RunSpec, file: str) -> str:
    altered = summary["accounting"]["altered"]["samples"] if summary["accounting"] else []
    if any(sample.get("witness") == CLIENT_WITNESS for sample in altered):
        return ""  # the report lists them; `verify` reads only the files, and would find nothing
    if order.system.is_suite:
        return _("Para ver cuáles: python -m experimento verify")
    return _("Para ver cuáles: python -m experimento account{options}", options=file) if order.system.journals else ""


def _advise_after_failure(
    summary: Summary, order: RunSpec, options: str, words: Sequence[str], records: Sequence[Record]
) -> str:
    """A smaller load cannot help if no request was accepted or ended well, or if the load is not the cause."""
    refuting = [item for item in summary["requirements"] if item["refutes"]]
    if all(item["subject"] in ("reported", "unexpected") or is_logged_result(item, summary) for item in refuting):
        return ""
    ends = summary["accounting"]
    if ends and not order.system.is_suite and ends["unanswered"] and not (ends["available"] or ends["unavailable"]):
        return _(
            "Las tareas fallan y ninguna petición terminó bien. Pruebe una sola: python -m experimento check{options}",
            options=options,
        )
    if ends and not order.system.is_suite and 0 < ends["accepted"] == ends["in_flight"]:
        return _("Ninguna petición terminó. Pruebe una sola: python -m experimento check{options}", options=options)
    if order.system.is_suite and not _keep_options(words, ("--require",)):  # EXPECTED in test_monitor.py
        words = [*words, *(word for wanted in order.requirements for word in ("--require", wanted.text))]
    if summary["requests"]["accepted"]:
        return (
            _advise_capacity(options, words)
            if _shows_overload(summary, records)
            else _advise_search(summary, options, records)
        )
    return _advise_after_refusals(order, options, words, records)


def _advise_after_refusals(order: RunSpec, options: str, words: Sequence[str], records: Sequence[Record]) -> str:
    is_own_monitor = order.system.is_suite and not _keep_options(words, ("--url",))
    if is_own_monitor and {record.code for record in records} == {HTTPStatus.OK}:
        return _(
            "El monitor responde 200 sin el id de la consulta. Revise qué devuelve request_check, en monitor/web.py."
        )
    if not order.system.is_suite:
        return _(
            "No se aceptó ninguna petición. Pruebe una sola: python -m experimento check{options}", options=options
        )
    return _(
        "{url} no aceptó ninguna petición. A una --url sin ruta se le añade /status. Si no es un monitor, describa "
        'su petición con: python -m experimento init --curl "curl URL"',
        url=order.system.shown_url,
    )


def _advise_capacity(options: str, words: Sequence[str]) -> str:
    if criteria := _keep_options(words, _CAPACITY_OPTIONS):
        options += f" {join_masked(*criteria)}"
    return _("Para hallar la carga con la que cumple: python -m experimento capacity{options}", options=options)


def _advise_search(summary: Summary, options: str, records: Sequence[Record]) -> str:
    ends = summary["accounting"]
    check_id = next((record.id for record in records if record.id), None)
    if check_id and not options and ends and not (ends["available"] or ends["unavailable"] or ends.get("from_monitor")):
        return _(
            "Ninguna consulta terminó. Busque la causa con «status», o vea hasta dónde llegó una: "
            "python -m experimento trail {id}",
            id=check_id,
        )
    command = f"check{options}" if options else "status"
    return _("Nada indica una sobrecarga. Busque la causa con: python -m experimento {command}", command=command)


def _shows_overload(summary: Summary, records: Sequence[Record]) -> bool:
    """Return whether the system works but falls behind: it sheds load, times out, is slow or builds a backlog.

    An HTTP 500, a wrong answer, or no answer to any request would be the same under a smaller load.
    """
    if ends := summary["accounting"]:
        answered = ends["available"] + ends["unavailable"]
        if not answered:
            return False
        if ends["in_flight"] or answered > (summary["service"]["good"] or 0):
            return True
    is_slow = any(item["refutes"] and item["kind"] == MetricKind.TIME.value for item in summary["requirements"])
    timeouts = summary["requests"]["unknown"] - summary["requests"].get("unjudged", 0)
    return is_slow or timeouts > 0 or any(record.code in _BUSY_CODES for record in records)


def _advise_check(summary: Summary, order: RunSpec, options: str) -> str:
    """Advise a single request if the experiment file did not allow some to be judged."""
    has_unknown = summary["accounting"] and summary["accounting"]["unknown"]
    if order.system.is_suite or not (summary["requests"].get("unjudged") or has_unknown):
        return ""
    return _(
        "Hay peticiones sin juzgar. Corrija la causa y pruebe una sola: python -m experimento check{options}",
        options=options,
    )


def _advise_after_lone_outage(summary: Summary, order: RunSpec, program: str, words: Sequence[str]) -> str:
    inconclusive = [item for item in summary["requirements"] if item["verdict"] == Verdict.INCONCLUSIVE]
    if summary["gaps"] or not any("needed" in item for item in inconclusive):
        return ""
    if not all(item.get("needed") or item["more"] for item in inconclusive):
        return ""
    size = max(item.get("needed") or _count_deciding_requests(item, summary, order)[1] for item in inconclusive)
    if not (option := _set_length(order, size)):
        return ""
    return _(
        "Si el corte no se repite, esta carga lo decide: {command}", command=replace_option(program, words, *option)
    )


def _advise_longer_run(summary: Summary, order: RunSpec, program: str, words: Sequence[str]) -> str:
    inconclusive = [item for item in summary["requirements"] if item["verdict"] == Verdict.INCONCLUSIVE]
    undecided = [item for item in inconclusive if item["more"]]
    if summary["gaps"] or len(undecided) < len(inconclusive):  # no length gives "met", but one may give "not met"
        undecided = [item for item in undecided if item.get("spent", 0) > 1]
    if not undecided:
        return ""
    least, size = max(_count_deciding_requests(item, summary, order) for item in undecided)
    if not (option := _set_length(order, size)):
        return ""
    command = replace_option(program, words, *option)
    if least == size:
        return _("Unas {n} peticiones probablemente lo decidirían: {command}", n=count(size), command=command)
    return _(
        "Demostrar el {share} pide {least} peticiones sin fallos, o {n} con uno: {command}",
        share=percent(max(item["target"] or 0 for item in undecided)),
        least=count(least),
        n=count(size),
        command=command,
    )


def _advise_open_load(summary: Summary, order: RunSpec, words: Sequence[str]) -> str:
    """Advise open arrivals after a closed load that passes by request but not by time."""
    misses_by_time = any(
        item["by_time"] is not None and item["by_time"] < item["target"] and item.get("spent", 0) <= 1
        for item in summary["requirements"]
    )
    if not misses_by_time or not isinstance(order.model, ClosedModel):
        return ""
    options = _keep_options(words, ("--url", "--timeout", "--settle"))
    if not order.system.is_suite:
        options += ["--experiment", str(order.system.file)]
    return _("Para juzgarlo por tiempo: {command}", command=build_open_load_command(summary, options))


def _count_deciding_requests(item: RequirementResult, summary: Summary, order: RunSpec) -> tuple[int, int]:
    """Return the fewest requests for a new run, and the number to advise. After a flawless run they are `plan`'s."""
    total = summary["requests"]["intended"]
    if total and item.get("spent") == 0 and not is_logged_result(item, summary):
        wanted = [parse_requirement(item["text"], list(summary["latency"]), strict=False)]
        least, size = (count_requests_to_prove(wanted, order.model, order.outage, failures) for failures in (0, 1))
        if total < least:
            return least, size
    return (total + (item["more"] or 0),) * 2


def _set_length(order: RunSpec, requests: int) -> tuple[str, str] | None:
    """Return the option that makes the load this long; None for a shape, a replay or an impossible length."""
    model = order.model
    if isinstance(model, ClosedModel):
        requests_per_thread = ceil(requests / model.threads)
        return ("--requests", str(requests_per_thread)) if requests_per_thread <= MOST_PER_USER else None
    seconds = ceil(1.1 * requests / model.rate)
    return None if model.is_uneven or seconds > LONGEST else ("--duration", f"{seconds}s")


def replace_option(program: str, words: Sequence[str], option: str, value: str) -> str:
    """Return the command that was started as `program` with the arguments `words`, with a new value for one option."""
    return replace_options(program, words, {option: value})


def replace_options(program: str, words: Sequence[str], values: Mapping[str, str | None]) -> str:
    """Return the command with new values for several options. None removes an option."""
    for option, value in values.items():
        words = _drop_option(words, option)
        if value is not None:
            words = [*words, option, value]
    return f"{program} {join_masked(*words)}"


def _keep_options(words: Sequence[str], options: Collection[str]) -> list[str]:
    pairs = zip(["", *words], words, strict=False)
    return [word for before, word in pairs if before in options or word.partition("=")[0] in options]


def _drop_option(words: Sequence[str], option: str) -> list[str]:
    pairs = zip(["", *words], words, strict=False)
    return [word for before, word in pairs if option not in (before, word.partition("=")[0])]
