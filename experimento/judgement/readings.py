"""Judge evidence that can be read in two ways. A verdict must hold under both, or it is inconclusive.

A 200 with `{"ok": false}` may be a failure, or a true report about something else. A run's figures follow one reading,
and `list_other_readings` gives the others, each with the line of the experiment file that would choose.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.judgement.models import RequirementResult
from experimento.judgement.requirements import drop_figures
from experimento.runs.detection import LineDoubt
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.models import Reconciliation
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.verdict import Verdict

_MOST_CONDITIONS = 3  # that the advice lists
ADVICE_ON_LINES: Mapping[LineDoubt, str] = {
    "recurring": N_(
        "hay ids que vuelven sin alarma propia ({n}). Si son fallos nuevos, como tras un reinicio, escriba "
        'lasts = "1s" en [[fault]]; si es el mismo fallo, un «lasts» mayor que el tiempo entre sus líneas'
    ),
    "order": N_(
        "hay alarmas que pueden ser la respuesta lenta a un fallo anterior con su id ({n}). Escriba en [monitor] un "
        'plazo menor que el tiempo entre dos usos de un id, como timeout = "500ms"'
    ),
    "components": N_(
        "los ids se repiten, y algunas líneas quedan sin pareja ({n}). Si cada línea es un fallo, escriba "
        'lasts = "1ms" en [[fault]]; si las de un id en un segundo son un solo fallo, lasts = "1s"'
    ),
    "returned": N_(
        "hay entradas que desaparecieron de «{source}» y volvieron ({n}). Si son antiguas, use una fuente que no se "
        'vacíe, como log = "ARCHIVO"; si son nuevas, haga que cada una lleve su hora'
    ),
    "history": N_(
        "las primeras entradas de «{source}» llegaron juntas ({n}), y pueden ser anteriores a la ejecución. Use "
        'log = "ARCHIVO", o una orden que no imprima lo anterior, con --tail 0 o tail -n 0'
    ),
    "reprinted": N_(
        "«{source}» repite sus entradas en el mismo orden ({n}). Si es un bucle, quítelo: una orden que termina se "
        "repite sola. Si son fallos nuevos, haga que su id no se repita"
    ),
}


class OtherReading(NamedTuple):
    """The run as it is if its doubtful evidence means the other thing."""

    run: Run
    advice: str  # says what is in doubt, and which line would decide


def judge_both(result: RequirementResult, other: RequirementResult, advice: str) -> RequirementResult:
    """Return a requirement's result if the other reading has the same verdict, and otherwise an inconclusive one."""
    if result["verdict"] != other["verdict"]:
        return {**drop_figures(result), "verdict": Verdict.INCONCLUSIVE.value, "reason": advice}
    if result["verdict"] == Verdict.INCONCLUSIVE:
        return {**result, "reason": f"{advice}; {result['reason']}"}
    if result["verdict"] == Verdict.NOT_MET:  # among several requirements, the weaker refutation may be chance
        chance = max(result["chance"] or 0.0, other["chance"] or 0.0) or result["chance"]
        return {**result, "chance": chance, "refutes": result.get("refutes", True) and other.get("refutes", True)}
    return result


def list_other_readings(run: Run) -> list[OtherReading]:
    """Return the other readings of a run's responses, and of the lines of its own faults and their alarms."""
    stored = run.observations.get("other_readings", []) if run.observations else []
    others = {other["doubt"]: other for other in stored}
    marked = others.pop("marked", None)  # each of those responses is then a fault too
    readings = []
    if run.has_error_marks:
        observations = marked["observations"] if marked else run.observations
        failed = replace(fail_marked_requests(run), observations=observations)
        readings.append(OtherReading(failed, advise_on_marks(run)))
    for doubt, other in others.items():
        advice = _(ADVICE_ON_LINES[doubt], source=clean(other["source"]), n=count(other["entries"]))
        readings.append(OtherReading(replace(run, observations=other["observations"]), advice))
    return readings


def fail_marked_requests(run: Run) -> Run:
    """Return the worst reading of the responses with a mark of an error: each failed, and its missing work is lost."""

    def fail(record: Record) -> Record:
        return record._replace(outcome=RequestOutcome.REFUSED, success_if=None) if record.success_if else record

    reconciliation = run.reconciliation and _count_marked_as_lost(run.reconciliation)
    return replace(run, records=list(map(fail, run.records)), reconciliation=reconciliation)


def _count_marked_as_lost(reconciliation: Reconciliation) -> Reconciliation:
    if not (number := reconciliation.get("lost_if_accepted")):
        return reconciliation
    lost = reconciliation.get("lost", {})
    return {
        **reconciliation,
        "unanswered": (reconciliation.get("unanswered") or 0) - number,
        "lost_checks": (reconciliation.get("lost_checks") or 0) + number,
        "lost": {**lost, "count": (lost.get("count") or 0) + number},
    }


def describe_marks(run: Run) -> str:
    """Count the responses with a mark of an error, and quote the most frequent one; "" if there are none."""
    messages = Counter(record.reason for record in run.records if record.success_if)
    if not messages:
        return ""
    return ngettext(
        "{n} respuesta aceptada señala un error, y las cifras la cuentan como servida: «{message}»",
        "{n} respuestas aceptadas señalan un error, y las cifras las cuentan como servidas. Por ejemplo: «{message}»",
        messages.total(),
        n=count(messages.total()),
        message=clean(messages.most_common(1)[0][0], MAX_MESSAGE_LENGTH),
    )


def advise_on_marks(run: Run) -> str:
    """Give a `[request]` for each reading. The latest condition on a key is the best informed."""
    conditions = (record.success_if for record in run.records if record.success_if)
    latest_by_key = {condition.rpartition(" = ")[0]: condition for condition in conditions}
    return advise_where(", ".join(list(latest_by_key.values())[:_MOST_CONDITIONS]))


def advise_where(conditions: str) -> str:
    """Give the `[request]` that refuses a mark of an error by these conditions, and the one that accepts it."""
    return _(
        "hay respuestas que señalan un error. Si son fallos, añada a [request] {refusing}; si informan de otra cosa, "
        "{accepting}",
        refusing=f"where = {{ {clean(conditions, MAX_MESSAGE_LENGTH)} }}",
        accepting="where = {}",
    )
