"""Render an account as terminal text, Markdown, HTML, JSON and JUnit XML."""

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from typing import Any

from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, joined, ngettext
from comun.text import clean
from experimento.account.graph import BOX_HEIGHT, BOX_WIDTH, Hop, TaskGraph, lay_out_graph
from experimento.account.outcomes import Account, Ending, Outcome, Reason
from experimento.causes.findings import (
    OUTCOME_TITLES,
    describe_finding,
    diagnose,
    diagnose_retries,
    format_findings,
    format_versions,
    generalize_error,
    list_finding_items,
)
from experimento.exits import Exit
from experimento.journal.gaps import Damage, Gap
from experimento.journal.lazy import get_loaded
from experimento.journal.tasks import Stage, Task
from experimento.journal.workers import collect_versions, select_current_workers
from experimento.output import junit, markdown
from experimento.output.document import (
    Answer,
    Bullets,
    Document,
    Emphasis,
    Item,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    Tone,
    Untrusted,
    join,
    to_plain,
)
from experimento.reports.page import draw
from experimento.reports.page import render_page as render_document

MAX_LISTED_IDS = 10  # ids listed per cause
OUTCOME_LABELS = {  # singular and plural labels, worst outcome first
    **{Outcome(outcome): titles for outcome, titles in OUTCOME_TITLES.items()},
    Outcome.DONE: (N_("{n} hecha"), N_("{n} hechas")),
}
_GAP_NOTES = {
    Damage.CORRUPT: N_("los diarios de {names} tienen líneas ilegibles o que no concuerdan entre sí"),
    Damage.TRUNCATED: N_("el diario de {names} está truncado o le falta un archivo"),
    Damage.PARENT: N_("falta el diario del trabajador que publicó {names}"),
    Damage.PUBLISHER: N_("falta la publicación de {names} en los diarios: ¿están los de todas las máquinas?"),
    Damage.WORKER: N_("falta el diario del trabajador {names}: lo que pudo tomar no se da por perdido"),
}
VERDICTS = {Exit.MET: "met", Exit.BROKEN: "broken", Exit.INCONCLUSIVE: "inconclusive"}
_REASONS: Mapping[Stage | Reason, str] = {
    Stage.QUEUED: N_("espera en la cola «{queue}»"),
    Stage.TAKEN: N_("la tomó un trabajador; si ese ya no vive, el broker la entregará otra vez"),
    Stage.RUNNING: N_("la tiene {process}"),
    Stage.HANDED_OVER: N_(
        "salió de la cola «{queue}» y no llegó a ningún trabajador: se perdió en la entrega del broker"
    ),
    Stage.DROPPED: N_("{process} terminó con ella en la mano, antes de empezarla"),
    Stage.BROKEN_OFF: N_("{process} terminó mientras la hacía; los diarios no dicen si tuvo efecto"),
    Stage.FAILED: N_("falló: {why}"),
    Reason.NEVER_SENT: N_("se aceptó, y ningún diario la conoce"),
    Reason.NO_EFFECT: N_("terminó bien, y el testigo no la conoce"),
    Reason.NO_JOURNAL: N_("salió de la cola «{queue}», de la que toma alguien que no lleva diario"),
    Reason.REPEATED: N_("se empezó otra vez sin que nadie lo pidiera: su mensaje llegó más de una vez"),
    Reason.EFFECTS: N_("el testigo tiene más de un efecto suyo"),
    Reason.TOO_FEW: N_("terminó bien sin todas las «{missing}» que le corresponden"),
    Reason.ONLY_WITNESSED: N_(
        "el testigo la confirma, pero ningún diario tiene su id, así que no se puede comprobar «{missing}». Arranque "
        "la aplicación con CELERY_ACCOUNTING_ID igual a la posición o al nombre del argumento de la tarea que lleva "
        "ese id. Compruebe también que no falta ningún diario"
    ),
    Reason.HOP_UNSEEN: N_(
        "ninguna petición que empieza igual tiene «{missing}»: revise el nombre en [[hop]], o ponga en «ignore» las "
        "tareas de otros flujos"
    ),
    Reason.TOO_MANY: N_("tiene más «{missing}» de las que le corresponden"),
    Reason.MOVING: N_("pasaba de un proceso a otro mientras se miraba"),
    Reason.EXPIRED: N_(
        "su plazo venció sin que nadie la tomara, o se perdió antes: este broker descarta las vencidas sin decirlo"
    ),
    Reason.SOME_WAIT: N_("o espera en la cola «{queue}», o se perdió: este broker solo dice cuántas esperan"),
    Reason.BROKER_DOUBTED: N_("no se encontró, pero no consta que se haya leído el broker de la aplicación"),
    Reason.WITNESS_DOUBTED: N_("no se encontró su efecto, pero el silencio del testigo no prueba que falte"),
    Reason.CONTRADICTED: N_("las fuentes se contradicen: una dice que falló ({why}) y otra que terminó bien"),
    Reason.REDELIVERED: N_("duplicada por reentrega: el broker entregó un mismo mensaje más de una vez"),
    Reason.REPUBLISHED: N_("duplicada al publicarla: un mismo id de tarea se publicó y se ejecutó más de una vez"),
    Reason.RETRIED_TWICE: N_("duplicada al reintentar: una misma ejecución publicó más de un reintento"),
    Reason.BODY_UNSENT: N_("la cabecera del chord terminó, pero su cuerpo «{missing}» nunca se envió"),
    Reason.SUCCESSOR_UNSENT: N_("terminó bien, pero la siguiente tarea, «{missing}», nunca se envió"),
    Reason.RETRY_UNSENT: N_("pidió un reintento que nunca se envió"),
    Reason.REPLACEMENT_UNSENT: N_("se reemplazó, y la última tarea del reemplazo nunca se envió"),
    Reason.PUBLICATION_FAILED: N_("falló su publicación en la cola «{queue}»"),
    Reason.IGNORED: N_("terminó con Ignore y sin resultado; si hizo su trabajo, solo lo sabe un testigo"),
    Reason.HEADER_UNKNOWN: N_(
        "el cuerpo «{missing}» del chord no se ha enviado, y depende de tareas de otras peticiones"
    ),
    Reason.END_UNSEEN: N_("ninguna tarea tiene el id de la petición, y este diario antiguo no dice qué debía seguir"),
    Reason.MISSING_LINES: N_("sus tareas conocidas terminaron, pero a los diarios les falta una parte de ese momento"),
    Reason.UNSEEN_RUN: N_("el testigo tiene el efecto, pero ningún diario dice que esta tarea se ejecutara"),
    Reason.OTHER_MESSAGES: N_("ningún diario la conoce, y tampoco a algunos mensajes del broker, que pueden ser suyos"),
    Reason.BACKEND_FAILED: N_("el backend de resultados dice que falló o se revocó"),
    Reason.BACKEND_UNFINISHED: N_("el backend de resultados dice que no ha terminado"),
}
_REASONS_WITH_SUCCESSOR: Mapping[Stage | Reason, str] = {  # when the task that should have followed is known
    Reason.NO_EFFECT: N_("terminó bien, pero no envió «{missing}», que es lo que sigue"),
    Reason.IGNORED: N_("terminó con Ignore, así que «{missing}» nunca se envió"),
}
_UNPROVED: Mapping[Stage | Reason, str] = {  # when the outcome is unknown
    Stage.HANDED_OVER: N_("no está en la cola «{queue}», y ningún diario de los leídos dice quién la tomó"),
    Stage.DROPPED: N_("{process} la recibió, y los diarios no dicen qué pasó después"),
    Stage.BROKEN_OFF: N_("{process} la empezó, y los diarios no dicen cómo terminó"),
}
_MAX_PAGE_IDS = 200  # ids listed per cause; account.json has them all
_CACHED_ENTRIES = 20_000  # encoded entries to remember


def format_outcome(fate: Outcome, n: int) -> str:
    """Format the number of requests with one outcome."""
    return _(OUTCOME_LABELS[fate][n != 1], n=count(n))


def format_totals(account: Account) -> str:
    """Return one line that breaks the total number of requests down by outcome."""
    numbers = {outcome: len(account.of(outcome)) for outcome in OUTCOME_LABELS}
    parts = [format_outcome(outcome, n) for outcome, n in reversed(numbers.items()) if n or outcome is Outcome.DONE]
    return _("Peticiones: {n} = {parts}", n=count(len(account.endings)), parts=" + ".join(parts))


def format_headline(account: Account) -> str:
    """Return a short summary of the worst outcome."""
    if n := len(account.of(Outcome.LOST)):
        return ngettext("Se perdió {n} petición", "Se perdieron {n} peticiones", n, n=count(n))
    if n := len(account.of(Outcome.EFFECT_TWICE)):
        return ngettext("{n} petición tuvo efecto dos veces", "{n} peticiones tuvieron efecto dos veces", n, n=count(n))
    if n := len(account.contradictions):
        return ngettext(
            "Las fuentes se contradicen en {n} petición", "Las fuentes se contradicen en {n} peticiones", n, n=count(n)
        )
    if choose_exit_code(account) is Exit.INCONCLUSIVE:
        return _("Aún no se sabe todo")
    if n := len(account.of(Outcome.FAILED)):
        return ngettext(
            "No se perdió nada, pero falló {n} petición",
            "No se perdió nada, pero fallaron {n} peticiones",
            n,
            n=count(n),
        )
    return _("No se perdió nada")


def list_notes(account: Account, gaps: Sequence[Gap] = (), unreadable: int = 0) -> list[str]:
    """Return the caveats of an account: doubts, journal gaps, and requests known only to the witness."""
    gaps = gaps or account.gaps
    caveats = list(dict.fromkeys(clean(doubt.reason, 500) for doubt in account.doubts))
    caveats += (clean(warning, 600) for warning in account.warnings)
    caveats += describe_waits(account)
    if not account.endings:
        caveats.append(_("no hay ninguna petición de la que dar cuenta"))
    if account.is_partial:
        caveats.append(_("los diarios no están completos: puede haber peticiones o ejecuciones que no aparecen aquí"))
    for damage, text in _GAP_NOTES.items():
        if names := sorted({gap.name or gap.host for gap in gaps if gap.damage is damage}):
            caveats.append(_(text, names=clean(", ".join(names), 200)))
    gaps = [gap for gap in gaps if gap.damage is Damage.LINES]
    if lines := sum(gap.last - gap.first + 1 for gap in gaps if gap.first):
        hosts = ", ".join(sorted({gap.host for gap in gaps}))
        caveats.append(
            ngettext(
                "falta {n} línea en los diarios de {hosts}: lo que pudiera decir no se da por perdido",
                "faltan {n} líneas en los diarios de {hosts}: lo que pudieran decir no se da por perdido",
                lines,
                n=count(lines),
                hosts=clean(hosts),
            )
        )
    if rotated_hosts := sorted({gap.host for gap in gaps if gap.made_way}):
        caveats.append(
            _(
                "en {hosts} lo más antiguo del diario ya dejó sitio a lo nuevo: lo que dijera no se da por perdido",
                hosts=clean(", ".join(rotated_hosts)),
            )
        )
    if unwritable_hosts := sorted({gap.host for gap in gaps if not gap.first and not gap.made_way}):
        caveats.append(
            _(
                "en {hosts} hubo un momento en que no se pudo escribir el diario (disco lleno o sin permiso), o está "
                "cortado",
                hosts=clean(", ".join(unwritable_hosts)),
            )
        )
    if unreadable:
        caveats.append(
            ngettext(
                "{n} línea de los diarios no se entiende",
                "{n} líneas de los diarios no se entienden",
                unreadable,
                n=count(unreadable),
            )
        )
    if account.strangers:
        caveats.append(
            ngettext(
                "el testigo conoce {n} petición que no está en los diarios",
                "el testigo conoce {n} peticiones que no están en los diarios",
                account.strangers,
                n=count(account.strangers),
            )
        )
    return caveats


def describe_waits(account: Account) -> list[str]:
    """Return the age of the oldest request that waits in each queue."""
    return [
        _(
            "la petición más antigua de la cola «{queue}» lleva {age} esperando",
            queue=clean(queue),
            age=spoken(wait.age),
        )
        for queue, wait in sorted(account.queues.items())
        if wait.age is not None
    ]


def choose_exit_code(account: Account) -> Exit:
    """Return the exit code: BROKEN for a loss, duplicate or contradiction, else MET if every outcome is known."""
    if account.of(Outcome.LOST, Outcome.EFFECT_TWICE) or account.contradictions:
        return Exit.BROKEN
    is_open = account.is_partial or not account.endings or account.of(Outcome.UNDER_WAY, Outcome.INCOMPLETE)
    return Exit.INCONCLUSIVE if is_open else Exit.MET


def group_by_reason(account: Account, *fates: Outcome) -> list[tuple[str, list[str]]]:
    """Group the ids of requests with these outcomes by the description of their cause, largest group first.

    Errors that differ only in addresses, ids or numbers form one group, which has the text of the first.
    """
    by_cause: dict[str, list[str]] = defaultdict(list)
    first_errors: dict[tuple[str, str], str] = {}
    texts: dict[tuple[object, ...], str] = {}  # a large account has the same few sentences many times
    for request, ending in account.of(*fates).items():
        task = account.tasks.get(ending.task)
        error = task and task.why and first_errors.setdefault((task.name, generalize_error(task.why)), task.why)
        task_key = task and (task.name, task.queue, task.process.partition("/")[0], task.publications, task.finished)
        if (key := (ending.fate, ending.cause, ending.missing, error, task_key)) not in texts:
            texts[key] = describe_ending(ending, task and replace(task, why=error or ""))
        by_cause[texts[key]].append(request)
    return sorted(by_cause.items(), key=lambda group: -len(group[1]))


def group_problems(account: Account) -> list[tuple[Outcome, list[tuple[str, list[str]]]]]:
    """Return the groups from `group_by_reason` for each outcome other than DONE, worst first."""
    return [
        (outcome, groups)
        for outcome in OUTCOME_LABELS
        if outcome is not Outcome.DONE and (groups := group_by_reason(account, outcome))
    ]


def describe_findings(account: Account) -> list[dict[str, Any]]:
    """Return the account's findings with their translated texts."""
    return [describe_finding(finding) for finding in (*diagnose(account), *diagnose_retries(account))]


def format_application(account: Account) -> str:
    """Return a line with the versions of the application's workers."""
    return _(
        "Aplicación: {versions}", versions=format_versions(collect_versions(select_current_workers(account.workers)))
    )


def list_hop_columns() -> tuple[str, ...]:
    """Return the column headers of the hop table."""
    return (
        *(_("Tarea"), _("Cola"), _("Enviadas"), _("Empezadas"), _("Terminadas"), _("Fallidas")),
        *(_("Pendientes"), _("Perdidas")),
    )


def format_hop_row(hop: Hop) -> tuple[str, ...]:
    """Return a hop's cells: name, queues, messages, runs, tasks by outcome, and requests lost there."""
    pending = sum(times for stage, times in hop.stages.items() if stage.is_pending)
    ends = hop.stages[Stage.FINISHED], hop.stages[Stage.FAILED], pending, hop.vanished.total()
    queues = ", ".join(sorted(hop.queues))
    return clean(hop.name), clean(queues), *(count(n) for n in (hop.published, hop.started, *ends))


def tabulate_hops(graph: TaskGraph) -> Table:
    """Return a row of counts for each task."""
    return Table(list_hop_columns(), [[*map(Untrusted, format_hop_row(hop))] for hop in graph.hops], "<<>", minor=[1])


def build_report(account: Account, path: TaskGraph, unreadable: int = 0) -> Document:
    """Return the account as a document. `unreadable` counts the journals' unparsable lines."""
    notes = [Untrusted(_("Nota: {note}", note=note), 1_000) for note in list_notes(account, unreadable=unreadable)]
    remarks = Paragraph([Untrusted(format_application(account), 1_000), *notes], Emphasis.NOTE)
    totals = Paragraph([Styled(Untrusted(format_totals(account)), bold=True)])
    graph = draw("task_graph.html", "task_graph", lay_out_graph(path), BOX_WIDTH, BOX_HEIGHT)
    problems = group_problems(account)
    cards = [
        Section(
            format_outcome(outcome, sum(len(ids) for _text, ids in groups)),
            [_list_groups(outcome, groups, _MAX_PAGE_IDS)],
        )
        for outcome, groups in problems
    ]
    findings = Section(_("Causas y remedios"), [Bullets(list_finding_items(describe_findings(account)))])
    hops = tabulate_hops(path)
    return [
        Answer(Tone(VERDICTS[choose_exit_code(account)]), format_headline(account), [totals, OnPage([remarks])]),
        OnPage(
            [findings, Section(_("El camino de las peticiones"), [graph, hops]), *cards],
            # A terminal is read from its end, so the remedies come last there.
            [hops, *(_list_groups(*problem, MAX_LISTED_IDS) for problem in problems), findings, remarks],
        ),
    ]


def _list_groups(outcome: Outcome, groups: Sequence[tuple[str, list[str]]], limit: int) -> Bullets:
    """List each cause of an outcome, with at most `limit` of its requests."""
    return Bullets([
        Item(
            [Styled(format_outcome(outcome, len(ids)), bold=True), " · ", Untrusted(text, 1_000)],
            [[_list_ids(ids, limit), f", … (+{count(len(ids) - limit)})" if len(ids) > limit else ""]],
        )
        for text, ids in groups
    ])  # fmt: skip


def _list_ids(ids: Sequence[str], limit: int = MAX_LISTED_IDS) -> Text:
    return join(", ", (Untrusted(request, 64) for request in ids[:limit]))


def render_markdown(account: Account, path: TaskGraph) -> str:
    """Return the account as Markdown, for a pull request or a CI summary."""
    return markdown.render(build_report(account, path))


def render_page(account: Account, way: TaskGraph) -> str:
    """Return the account as an HTML page."""
    return render_document(build_report(account, way), _("Contabilidad de una aplicación de Celery"))


def build_document(account: Account, path: TaskGraph) -> dict[str, Any]:
    """Return the machine-readable account, with the outcome of every request by id."""
    endings = {name: build_entry(ending, account.tasks.get(ending.task)) for name, ending in account.endings.items()}
    return {**build_overview(account, path), "endings": endings}


def build_overview(account: Account, path: TaskGraph) -> dict[str, Any]:
    """Return the machine-readable account without its list of requests."""
    return {
        "version": 1,
        "verdict": VERDICTS[choose_exit_code(account)],
        "exit_code": int(choose_exit_code(account)),
        "headline": format_headline(account),
        "partial": account.is_partial,
        "contradictions": len(account.contradictions),
        "notes": list_notes(account),
        "requests": len(account.endings),
        "fates": {outcome.value: len(account.of(outcome)) for outcome in Outcome},
        "strangers": account.strangers,
        "waiting": [
            {"queue": queue, "requests": len(wait.requests), "oldest_seconds": wait.age}
            for queue, wait in sorted(account.queues.items())
        ],
        "versions": collect_versions(select_current_workers(account.workers)),
        "findings": describe_findings(account),
        "tasks": [
            {
                "name": hop.name,
                "queues": sorted(hop.queues),
                "published": hop.published,
                "started": hop.started,
                **{stage.value.replace(" ", "_"): hop.stages[stage] for stage in Stage},
            }
            for hop in path.hops
        ],
    }


def build_entry(ending: Ending, task: Task | None) -> dict[str, Any]:
    """Return the machine-readable outcome of one request."""
    missing = {"missing": ending.missing} if ending.missing else {}
    return {"fate": ending.fate.value, "cause": ending.cause.value, **missing, **_build_task_fields(task)}


def _build_task_fields(task: Task | None) -> dict[str, Any]:
    if task is None:
        return {}
    fields: dict[str, Any] = {"task": task.name, "queue": task.queue, "process": task.process, "why": task.why}
    if max(task.published, task.received, task.started) > 1:
        fields["runs"] = {
            **{name: getattr(task, name) for name in ("published", "received", "started", "finished", "requeued")},
            "continued": task.continued,
            "failed": max(0, min(task.failed + task.rejected, task.started - task.finished - task.continued)),
        }
    return fields


def render_junit(account: Account, made: datetime) -> str:
    """Return JUnit XML with one test case per invariant. The results agree with the exit code."""
    findings, notes = describe_findings(account), list_notes(account)
    unknown = group_by_reason(account, Outcome.UNDER_WAY, Outcome.INCOMPLETE)
    if account.is_partial or not account.endings:
        unknown.append(("; ".join(notes), []))

    def make_case(name: str, groups: Sequence[tuple[str, list[str]]], *outcomes: str) -> junit.Case:
        if not groups:
            return junit.Case(name)
        requests = sum(len(ids) for _text, ids in groups)
        message = f"{count(requests)}: {groups[0][0]}" if requests else groups[0][0]
        lines = [f"{text}: {to_plain(_list_ids(ids))}" for text, ids in groups if ids]
        lines += format_findings(finding for finding in findings if finding["outcome"] in outcomes)
        return junit.Case(name, "skipped" if groups is unknown else "error", message, "\n".join([*lines, *notes]))

    losses = make_case(_("nada se perdió"), group_by_reason(account, Outcome.LOST), "lost")
    if unknown and not losses.result:  # no loss was found, which is no proof that there is none
        losses = junit.Case(losses.name, "skipped", _("Aún no se sabe todo"))
    contradictions = group_by_reason(replace(account, endings=account.contradictions), Outcome.FAILED)
    cases = (
        losses,
        make_case(_("nada tuvo efecto dos veces"), group_by_reason(account, Outcome.EFFECT_TWICE), "effect_twice"),
        make_case(_("se conocen todos los resultados"), unknown, "under_way", "incomplete"),
        make_case(_("las fuentes concuerdan"), contradictions),
    )
    output = "\n".join([format_application(account), *format_findings(findings)])
    return junit.render("account", "experimento.account", cases, made, output=output)


def describe_ending(ending: Ending, task: Task | None) -> str:
    """Return a sentence that names the task at which a request ended, and the cause."""
    text = (_REASONS_WITH_SUCCESSOR.get(ending.cause) if ending.missing else None) or _REASONS.get(ending.cause, "")
    text = _UNPROVED.get(ending.cause, text) if ending.fate is Outcome.INCOMPLETE else text
    if task is None:  # its publisher keeps no journal
        text = N_("espera en una cola") if ending.cause is Stage.QUEUED else text
        return _(text, missing=clean(ending.missing), why="FAILURE", queue="?") if text else ""
    process = _("un proceso de {host}", host=clean(task.process.partition("/")[0]))
    error = clean(task.why, 200) or "FAILURE"
    sentence = _(text, queue=clean(task.queue), process=process, why=error, missing=clean(ending.missing))
    if task.publications > 1 and task.finished and ending.fate is not Outcome.STARTED_TWICE:
        counts_text = _(
            "(publicaciones: {n}; terminadas: {ends})", n=count(task.publications), ends=count(task.finished)
        )
        sentence = joined(sentence, " ", counts_text)
    return joined(f"{clean(task.name)}: ", sentence) if text else clean(task.name)


def stream_json(account: Account, path: TaskGraph) -> Iterator[str]:
    """Yield the text of `json.dumps(render.as_document(account, path), indent=1)`."""
    endings = get_loaded(account.endings)

    @lru_cache(_CACHED_ENTRIES)
    def encode_entry(model: str, process: str | None, why: str) -> str:
        entry = build_entry(endings[model], account.sample.get(endings[model].task))
        if process is not None:
            entry |= {"process": process, "why": why}
        return json.dumps(entry, indent=1).replace("\n", "\n  ")

    yield json.dumps({**build_overview(account, path), "endings": {}}, indent=1).removesuffix("}\n}")
    separator = ""
    for request, model, process, why in account.likenesses():
        yield f"{separator}\n  {json.dumps(request)}: {encode_entry(model, process, why)}"
        separator = ","
    yield "\n }\n}" if separator else "}\n}"
