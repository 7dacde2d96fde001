"""Render an account as terminal text, Markdown, HTML, JSON and JUnit XML."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from typing import Any

from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.text import clean
from experimento.account.graph import BOX_HEIGHT, BOX_WIDTH, Hop, TaskGraph, lay_out_graph
from experimento.account.outcomes import Account, Ending, Outcome
from experimento.causes.endings import (
    OUTCOME_LABELS,
    format_outcome,
    group_by_reason,
    list_notes,
)
from experimento.causes.findings import (
    describe_finding,
    diagnose,
    diagnose_retries,
    format_findings,
    format_versions,
    list_finding_items,
)
from experimento.exits import Exit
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
VERDICTS = {Exit.MET: "met", Exit.BROKEN: "broken", Exit.INCONCLUSIVE: "inconclusive"}
_MAX_PAGE_IDS = 200  # ids listed per cause; account.json has them all
_CACHED_ENTRIES = 20_000  # encoded entries to remember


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


def choose_exit_code(account: Account) -> Exit:
    """Return the exit code: BROKEN for a loss, duplicate or contradiction, else MET if every outcome is known."""
    if account.of(Outcome.LOST, Outcome.EFFECT_TWICE) or account.contradictions:
        return Exit.BROKEN
    is_open = account.is_partial or not account.endings or account.of(Outcome.UNDER_WAY, Outcome.INCOMPLETE)
    return Exit.INCONCLUSIVE if is_open else Exit.MET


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
    findings = describe_findings(account)
    notes = list_notes(account)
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
