"""Render an account as terminal text, Markdown, JSON and JUnit XML."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any
from xml.etree import ElementTree as ET

from rich import box
from rich.table import Table

from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean, markdown
from experimento.account.accounting import Account, Ending, Fate
from experimento.account.causes import where as where  # noqa: PLC0414 - re-exported
from experimento.account.diagnosis import diagnose
from experimento.account.gaps import Damage, Gap
from experimento.account.hops import Hop, Path
from experimento.account.tasks import Stage, Task
from experimento.exits import Exit
from experimento.findings import render as finding_texts
from experimento.findings.similar import pattern
from experimento.findings.worker import current, versions
from experimento.output.junit import serialise_suite

SHOWN = 10  # ids listed per cause
FATES = {  # singular and plural labels, worst outcome first
    **{Fate(outcome): titles for outcome, titles in finding_texts.OUTCOME_TITLES.items()},
    Fate.DONE: (N_("{n} hecha"), N_("{n} hechas")),
}
_GAPS = {
    Damage.CORRUPT: N_("los diarios de {names} tienen líneas ilegibles o que no concuerdan entre sí"),
    Damage.TRUNCATED: N_("el diario de {names} está truncado o le falta un archivo"),
    Damage.PARENT: N_("falta el diario del trabajador que publicó {names}"),
    Damage.PUBLISHER: N_("falta la publicación de {names} en los diarios: ¿están los de todas las máquinas?"),
    Damage.WORKER: N_("falta el diario del trabajador {names}: lo que pudo tomar no se da por perdido"),
}
VERDICTS = {Exit.MET: "met", Exit.BROKEN: "broken", Exit.INCONCLUSIVE: "inconclusive"}


def said(fate: Fate, n: int) -> str:
    """Format the number of requests with one outcome."""
    return _(FATES[fate][n != 1], n=count(n))


def counted(account: Account) -> str:
    """Return one line that breaks the total number of requests down by outcome."""
    numbers = {fate: len(account.of(fate)) for fate in FATES}
    parts = [said(fate, n) for fate, n in reversed(numbers.items()) if n or fate is Fate.DONE]
    return _("Peticiones: {n} = {parts}", n=count(len(account.endings)), parts=" + ".join(parts))


def headline(account: Account) -> str:
    """Return a short summary of the worst outcome."""
    if n := len(account.of(Fate.LOST)):
        return ngettext("Se perdió {n} petición", "Se perdieron {n} peticiones", n, n=count(n))
    if n := len(account.of(Fate.EFFECT_TWICE)):
        return ngettext("{n} petición tuvo efecto dos veces", "{n} peticiones tuvieron efecto dos veces", n, n=count(n))
    if n := len(account.contradictions):
        return ngettext(
            "Las fuentes se contradicen en {n} petición", "Las fuentes se contradicen en {n} peticiones", n, n=count(n)
        )
    if exit_of(account) is Exit.INCONCLUSIVE:
        return _("Aún no se sabe todo")
    if n := len(account.of(Fate.FAILED)):
        return ngettext(
            "No se perdió nada, pero falló {n} petición",
            "No se perdió nada, pero fallaron {n} peticiones",
            n,
            n=count(n),
        )
    return _("No se perdió nada")


def notes(account: Account, gaps: Sequence[Gap] = (), unreadable: int = 0) -> list[str]:
    """Return the caveats of an account: doubts, journal gaps, and requests known only to the witness."""
    gaps = gaps or account.gaps
    caveats = list(dict.fromkeys(clean(doubt.reason, 500) for doubt in account.doubts))
    if not account.endings:
        caveats.append(_("no hay ninguna petición de la que dar cuenta"))
    if account.is_partial:
        caveats.append(_("los diarios no están completos: puede haber peticiones o ejecuciones que no aparecen aquí"))
    for damage, text in _GAPS.items():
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
    if shortened := sorted({gap.host for gap in gaps if gap.made_way}):
        caveats.append(
            _(
                "en {hosts} lo más antiguo del diario ya dejó sitio a lo nuevo: lo que dijera no se da por perdido",
                hosts=clean(", ".join(shortened)),
            )
        )
    if silent := sorted({gap.host for gap in gaps if not gap.first and not gap.made_way}):
        caveats.append(
            _(
                "en {hosts} hubo un momento en que no se pudo escribir el diario (disco lleno o sin permiso), o está "
                "cortado",
                hosts=clean(", ".join(silent)),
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


def exit_of(account: Account) -> Exit:
    """Return the exit code: BROKEN for a loss, duplicate or contradiction, else MET if every outcome is known."""
    if account.of(Fate.LOST, Fate.EFFECT_TWICE) or account.contradictions:
        return Exit.BROKEN
    is_open = account.is_partial or not account.endings or account.of(Fate.UNDER_WAY, Fate.INCOMPLETE)
    return Exit.INCONCLUSIVE if is_open else Exit.MET


def places(account: Account, *fates: Fate) -> list[tuple[str, list[str]]]:
    """Group the ids of requests with these outcomes by the description of their cause, largest group first.

    Errors that differ only in addresses, ids or numbers form one group, which has the text of the first.
    """
    by_cause: dict[str, list[str]] = defaultdict(list)
    first_errors: dict[tuple[str, str], str] = {}
    texts: dict[tuple[object, ...], str] = {}  # a large account has the same few sentences many times
    for request, ending in account.of(*fates).items():
        task = account.tasks.get(ending.task)
        why = task and task.why and first_errors.setdefault((task.name, pattern(task.why)), task.why)
        about = task and (task.name, task.queue, task.process.partition("/")[0], task.publications, task.finished)
        if (key := (ending.fate, ending.cause, ending.missing, why, about)) not in texts:
            texts[key] = where(ending, task and replace(task, why=why or ""))
        by_cause[texts[key]].append(request)
    return sorted(by_cause.items(), key=lambda place: -len(place[1]))


def troubles(account: Account) -> list[tuple[Fate, list[tuple[str, list[str]]]]]:
    """Return the groups from `places` for each outcome other than DONE, worst first."""
    return [(fate, groups) for fate in FATES if fate is not Fate.DONE and (groups := places(account, fate))]


def findings(account: Account) -> list[dict[str, Any]]:
    """Return the account's findings with their translated texts."""
    return [finding_texts.describe(finding) for finding in diagnose(account)]


def application(account: Account) -> str:
    """Return a line with the versions of the application's workers."""
    return _("Aplicación: {versions}", versions=finding_texts.versions_text(versions(current(account.workers))))


def diagnosis_lines(account: Account) -> list[str]:
    """Return the findings and the application's versions for a terminal."""
    lines = list(finding_texts.lines(findings(account)))
    heading = ["", _("Causas y remedios") + ":"]
    return [*([*heading, *lines, ""] if lines else []), application(account)]


def titles() -> tuple[str, ...]:
    """Return the column headers of the hop table."""
    return (
        *(_("Tarea"), _("Cola"), _("Enviadas"), _("Empezadas"), _("Terminadas"), _("Fallidas")),
        *(_("Pendientes"), _("Perdidas")),
    )


def row(hop: Hop) -> tuple[str, ...]:
    """Return a hop's cells: name, queues, messages, runs, tasks by outcome, and requests lost there."""
    pending = sum(times for stage, times in hop.stages.items() if stage.is_pending)
    ends = hop.stages[Stage.FINISHED], hop.stages[Stage.FAILED], pending, hop.vanished.total()
    queues = ", ".join(sorted(hop.queues))
    return clean(hop.name), clean(queues), *(count(n) for n in (hop.published, hop.started, *ends))


def table(path: Path) -> Table:
    """Return the hop table for a terminal."""
    shown = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False)
    for place, title in enumerate(titles()):
        shown.add_column(title, justify="left" if place < 2 else "right")
    for hop in path.hops:
        shown.add_row(*row(hop))
    return shown


def as_markdown(account: Account, path: Path) -> str:
    """Return the account as Markdown, for a pull request or a CI summary."""
    rows = [titles(), ["---", "---", *["---:"] * 6], *([markdown(cell) for cell in row(hop)] for hop in path.hops)]
    lines = [f"### {markdown(headline(account))}", "", f"**{markdown(counted(account))}**", ""]
    lines += [*(f"| {' | '.join(cells)} |" for cells in rows), ""]
    for text, ids in (place for _fate, groups in troubles(account) for place in groups):
        lines.append(
            f"- **{count(len(ids))}** {markdown(text)}: {', '.join(markdown(request, 64) for request in ids[:SHOWN])}"
        )
    lines += [f"- {markdown(_('Nota: {note}', note=note), 600)}" for note in notes(account)]
    lines.append(f"- {markdown(application(account))}")
    if described := findings(account):
        lines += ["", f"#### {_('Causas y remedios')}", "", *finding_texts.markdown_lines(described)]
    return "\n".join([*lines, ""])


def as_document(account: Account, path: Path) -> dict[str, Any]:
    """Return the machine-readable account, with the outcome of every request by id."""
    endings = {name: as_entry(ending, account.tasks.get(ending.task)) for name, ending in account.endings.items()}
    return {**as_overview(account, path), "endings": endings}


def as_overview(account: Account, path: Path) -> dict[str, Any]:
    """Return the machine-readable account without its list of requests."""
    return {
        "version": 1,
        "verdict": VERDICTS[exit_of(account)],
        "exit_code": int(exit_of(account)),
        "headline": headline(account),
        "partial": account.is_partial,
        "contradictions": len(account.contradictions),
        "notes": notes(account),
        "requests": len(account.endings),
        "fates": {fate.value: len(account.of(fate)) for fate in Fate},
        "strangers": account.strangers,
        "versions": versions(current(account.workers)),
        "findings": findings(account),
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


def as_entry(ending: Ending, task: Task | None) -> dict[str, Any]:
    """Return the machine-readable outcome of one request."""
    missing = {"missing": ending.missing} if ending.missing else {}
    return {"fate": ending.fate.value, "cause": ending.cause.value, **missing, **_task_fields(task)}


def _task_fields(task: Task | None) -> dict[str, Any]:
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


def as_junit(account: Account, made: datetime) -> str:
    """Return JUnit XML with one test case per invariant. The results agree with the exit code."""
    suite = ET.Element("testsuite", name="account", timestamp=f"{made:%Y-%m-%dT%H:%M:%S}", time="0")
    unknown = places(account, Fate.UNDER_WAY, Fate.INCOMPLETE)
    if account.is_partial or not account.endings:
        unknown.append(("; ".join(notes(account)), []))
    described, contradicted = findings(account), replace(account, endings=account.contradictions)
    for name, element, groups, outcomes in (
        (_("nada se perdió"), "error", places(account, Fate.LOST), ["lost"]),
        (_("nada tuvo efecto dos veces"), "error", places(account, Fate.EFFECT_TWICE), ["effect_twice"]),
        (_("se conocen todos los resultados"), "skipped", unknown, ["under_way", "incomplete"]),
        (_("las fuentes concuerdan"), "error", places(contradicted, Fate.FAILED), []),
    ):
        case = ET.SubElement(suite, "testcase", classname="experimento.account", name=name)
        if groups:
            requests = sum(len(ids) for _text, ids in groups)
            result = ET.SubElement(
                case, element, message=f"{count(requests)}: {groups[0][0]}" if requests else groups[0][0]
            )
            lines = (
                f"{text}: {', '.join(clean(request, 64) for request in ids[:SHOWN])}" for text, ids in groups if ids
            )
            causes = finding_texts.lines(finding for finding in described if finding["outcome"] in outcomes)
            result.text = "\n".join([*lines, *causes, *notes(account)])
        elif unknown and name == _("nada se perdió"):  # no loss was found, which is no proof that there is none
            ET.SubElement(case, "skipped", message=_("Aún no se sabe todo"))
    ET.SubElement(suite, "system-out").text = "\n".join([application(account), *finding_texts.lines(described)])
    return serialise_suite(suite)
