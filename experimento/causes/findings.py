"""Explain the requests of an account that did not simply finish. A finding is stored as codes and values."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from comun.config.durations import spoken
from comun.i18n.figures import count, figure
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.account.outcomes import Account, Ending, Outcome
from experimento.causes.catalogue import DIAGNOSES, FACTS, Diagnosis, Remedy, respell_settings
from experimento.causes.model import GATHER_EVIDENCE, Case, Context, Fact
from experimento.causes.uncommitted import explain_missing_row
from experimento.journal.tasks import find_request
from experimento.journal.workers import collect_names, select_current_workers
from experimento.output.document import Item, Styled, Text, Untrusted

SAMPLES = 20  # request ids stored per finding
OUTCOME_TITLES = {  # singular and plural, the worst outcome first
    "lost": (N_("{n} perdida"), N_("{n} perdidas")),
    "effect_twice": (N_("{n} con efecto repetido"), N_("{n} con efecto repetido")),
    "incomplete": (N_("{n} sin saberse"), N_("{n} sin saberse")),
    "under_way": (N_("{n} en curso"), N_("{n} en curso")),
    "failed": (N_("{n} fallida"), N_("{n} fallidas")),
    "started_twice": (N_("{n} hecha y empezada de nuevo"), N_("{n} hechas y empezadas de nuevo")),
}
OUTCOMES = tuple(OUTCOME_TITLES)
RETRIED = "retried"  # the outcome of a finding about requests that were done, and so did no harm
_TITLES = {**OUTCOME_TITLES, RETRIED: (N_("{n} hecha tras reintentar"), N_("{n} hechas tras reintentar"))}
_NAMES = {"celery": "Celery", "python": "Python"}
_LONGEST = 2_000  # characters of a line
_TIMES = ("at", "until")  # names of values in epoch seconds
_DURATIONS = ("seconds", "limit")  # in seconds
_VARIABLE = re.compile(
    r"""
    \w+://[^\s'"]+              # a URL
    | [\w.+-]+@[\w.-]+          # an email address or a node name
    | (?<=host=['"])[^'"]+      # a host, as urllib3 quotes it
    | (?<![\w/])/[\w./~%+-]+    # a path
    | [\w.:-]*\d[\w.:-]*        # a number, an id, an IP address, or a host with its port
    | \b[0-9a-f]{8,}\b          # a hexadecimal id that happens to have no digit
    """,
    re.VERBOSE,
)
_TRUNCATED = 200  # the length at which journals cut a message
_COMPARED = 80  # characters of a truncated message's pattern: longer ids move the cut to the left
_RANKED = sorted((row for diagnosis in Diagnosis for row in diagnosis.cause.rules), key=lambda row: row[0])
_RULES = {outcome: [rule for _rank, own, rule in _RANKED if own is outcome] for outcome in Outcome}
_UNRECORDED_RULES = [rule for diagnosis in Diagnosis for rule in diagnosis.cause.unrecorded_rules]
_REMEDY_CODES = {remedy.value for remedy in Remedy}

FindingDescription = Mapping[str, Any]
"""A stored finding with its translated `text`, as `describe_finding` returns it."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The requests that had one outcome at one task, for one cause."""

    diagnosis: Diagnosis
    outcome: str  # one of OUTCOMES, which are values of the account's `Outcome`, or RETRIED
    count: int
    remedy: Remedy
    task: str = ""  # its name; empty if no journal has the requests
    queue: str = ""
    evidence: tuple[Fact, ...] = ()  # of one of the requests
    candidates: tuple[Diagnosis, ...] = ()  # the possible causes of an UNDECIDED finding
    requests: tuple[str, ...] = ()  # all ids; at most SAMPLES once stored
    names: Mapping[str, str] = field(default_factory=dict)  # the application's spelling of the remedy's settings


def diagnose(account: Account) -> list[Finding]:
    """Return the findings of an account, the worst outcome first and then the largest.

    A request that is making progress has none, nor has one that ran again after a kill and had a single effect. One
    whose outcome is unknown has none unless the evidence suggests a cause; the account's notes say what is missing.
    """
    endings = account.of(*map(Outcome, OUTCOMES))
    context = Context(account, endings)
    groups: dict[tuple[object, ...], dict[str, Case]] = defaultdict(dict)
    for request, ending in endings.items():
        if case := _apply_rules(context, ending):
            task = account.tasks.get(ending.task)
            location = (task.name, task.queue) if task else ("", "")
            cause = (case.cause, case.remedy.code, case.candidates, generalize_error(case.error))
            groups[ending.fate, *location, *cause][request] = case
    findings = [_merge_cases(account, cases) for cases in groups.values()]
    return sorted(findings, key=lambda finding: (OUTCOMES.index(finding.outcome), -finding.count, finding.task))


def diagnose_retries(account: Account) -> list[Finding]:
    """Return findings for the requests that succeeded after a task retried because a row was missing.

    A large account keeps only a sample of its tasks, so each task counts `copies` times.
    """
    context = Context(account, {})
    tasks = account.sample
    groups: dict[tuple[object, ...], dict[str, tuple[str, Case]]] = defaultdict(dict)
    for task_id, task in tasks.items():
        if task.retried and task.finished and (case := explain_missing_row(context, task)):
            request = find_request(task_id, tasks)
            if (ending := account.endings.get(request)) and ending.fate is Outcome.DONE:
                groups[task.name, task.queue, case.cause, generalize_error(case.error)][request] = task_id, case
    findings = []
    for group in groups.values():
        members = [tasks[task_id] for task_id, _case in group.values()]
        finding = _merge_cases(account, {request: case for request, (_id, case) in group.items()})
        total = sum(member.copies for member in members)
        findings.append(replace(finding, outcome=RETRIED, count=total, task=members[0].name, queue=members[0].queue))
    return findings


def _apply_rules(context: Context, ending: Ending) -> Case | None:
    if (task := context.account.tasks.get(ending.task)) is None:
        return next(filter(None, (rule(context, ending) for rule in _UNRECORDED_RULES)), None)
    return next(filter(None, (rule(context, ending, task) for rule in _RULES[ending.fate])), None)


def _merge_cases(account: Account, cases: dict[str, Case]) -> Finding:
    request, case = max(cases.items(), key=lambda item: item[1].weight)
    ending = account.endings[request]
    task = account.tasks.get(ending.task)
    names = collect_names(select_current_workers(account.workers))
    remedy = case.remedy.text
    errors = len({other.error for other in cases.values()})
    return Finding(
        DIAGNOSES[case.cause.code],
        ending.fate.value,
        len(cases),
        Remedy(case.remedy.code),
        task.name if task else "",
        task.queue if task else "",
        (*case.evidence, Fact.of("similar_errors", n=errors)) if errors > 1 else case.evidence,
        tuple(DIAGNOSES[cause.code] for cause in case.candidates),
        tuple(cases),
        {setting: name for setting, name in names.items() if f"`{setting}" in remedy},
    )


@lru_cache(maxsize=1024)
def generalize_error(error: str) -> str:
    """Return `Type: message` with each variable part of the message replaced by `#`."""
    kind, separator, text = error.partition(": ")
    masked = _VARIABLE.sub("#", text)
    return kind + separator + (masked[:_COMPARED] if len(error) >= _TRUNCATED else masked)


def to_document(finding: Finding) -> dict[str, Any]:
    """Return a finding as JSON, without any translated text."""
    return {
        "diagnosis": finding.diagnosis.value,
        "outcome": finding.outcome,
        "count": finding.count,
        "remedy": finding.remedy.value,
        "task": finding.task,
        "queue": finding.queue,
        "evidence": [{"code": fact.code, "values": dict(fact.values)} for fact in finding.evidence],
        "candidates": [candidate.value for candidate in finding.candidates],
        "requests": list(finding.requests[:SAMPLES]),
        **({"names": dict(finding.names)} if finding.names else {}),
    }


def from_documents(documents: Iterable[Mapping[str, Any]] | None) -> list[Finding]:
    """Read stored findings. A cause or remedy that only a later release knows is read as undecided."""
    return [
        Finding(
            DIAGNOSES.get(document["diagnosis"], Diagnosis.UNDECIDED),
            document["outcome"],
            document["count"],
            Remedy(document["remedy"] if document["remedy"] in _REMEDY_CODES else GATHER_EVIDENCE.code),
            document.get("task", ""),
            document.get("queue", ""),
            tuple(Fact(fact["code"], fact["values"]) for fact in document.get("evidence", ())),
            tuple(DIAGNOSES[code] for code in document.get("candidates", ()) if code in DIAGNOSES),
            tuple(document.get("requests", ())),
            dict(document.get("names", {})),
        )
        for document in documents or ()
    ]


def format_fact(fact: Fact) -> str:
    """Return the translated sentence; empty for a fact that this release does not know or that lacks a value."""
    with suppress(KeyError, TypeError, ValueError, OverflowError, OSError):
        return _(FACTS[fact.code], **{name: _format_value(name, value) for name, value in fact.values.items()})
    return ""


def _format_value(name: str, value: str | float) -> str:
    if isinstance(value, str):
        return clean(value, 300)
    if name in _TIMES:
        return f"{datetime.fromtimestamp(value, UTC):%Y-%m-%d %H:%M:%S} UTC"
    if name in _DURATIONS:
        return spoken(value) if value >= 60 else f"{figure(round(value, 1))} s"
    return count(value)


def format_count(finding: Finding) -> str:
    """Format the number of a finding's requests with their outcome."""
    titles = _TITLES.get(finding.outcome)
    return _(titles[finding.count != 1], n=count(finding.count)) if titles else count(finding.count)


def format_evidence(finding: Finding) -> str:
    """Join the sentences of a finding's evidence and candidates."""
    sentences = [text for fact in finding.evidence if (text := format_fact(fact))]
    if finding.candidates:
        names = "; ".join(candidate.title for candidate in finding.candidates)
        sentences.append(_("Causas posibles: {names}.", names=names))
    return " ".join(sentences)


def warn_of_untried_run(tasks: str) -> str:
    """Return the sentence that precedes a remedy which runs these tasks again."""
    return _(
        "Una segunda ejecución no se probó o quedó sin decidir, así que compruebe primero que no repite efectos: "
        "{tasks}.",
        tasks=tasks,
    )


def describe_finding(finding: Finding) -> dict[str, Any]:
    """Return a finding's codes and values, with `link` and the translated `text`."""
    subject = f"`{clean(finding.task, 200)}`: " if finding.task else ""
    remedy = respell_settings(finding.remedy.text, finding.names)
    if finding.task and finding.remedy.runs_task_again:  # only a proof tries a second run
        remedy = f"{warn_of_untried_run(f'`{clean(finding.task, 200)}`')} {remedy}"
    return {
        **to_document(finding),
        "link": finding.diagnosis.link,
        "text": {
            "headline": f"{format_count(finding)} · {subject}{finding.diagnosis.title}",
            "evidence": format_evidence(finding),
            "remedy": remedy,
            "price": finding.remedy.price,
        },
    }


def list_details(finding: FindingDescription) -> list[tuple[str, str]]:
    """Return the labels and texts that follow a finding's headline. Backticks in the texts enclose code."""
    text = finding["text"]
    rows = [(_("Evidencia"), text["evidence"]), (_("Remedio"), text["remedy"]), (_("Precio"), text["price"])]
    return [row for row in rows if row[1]]


def format_findings(findings: Iterable[FindingDescription]) -> Iterator[str]:
    """Yield plain text: each headline, followed by indented details."""
    for finding in findings:
        yield finding["text"]["headline"]
        yield from (f"  {label}: {text}" for label, text in list_details(finding))
        if finding["link"]:
            yield f"  {finding['link']}"


def list_finding_items(findings: Iterable[FindingDescription]) -> list[Item]:
    """Return each finding as a list item, with its evidence, remedy, price and link under it."""
    return [
        Item(
            Styled(_mark_code(finding["text"]["headline"]), bold=True),
            [
                *([f"{label}: ", _mark_code(text)] for label, text in list_details(finding)),
                *([Styled(finding["link"], link=finding["link"])] if finding["link"] else []),
            ],
        )
        for finding in findings
    ]


def format_versions(numbers: Mapping[str, str | None]) -> str:
    """Format versions by package name."""
    known = [f"{_NAMES.get(name, clean(name, 40))} {clean(number, 80)}" for name, number in numbers.items() if number]
    return ", ".join(known) or _(
        "no se registraron los ajustes ni las versiones de los trabajadores (actualice celery_accounting)"
    )


def _mark_code(text: str) -> Text:
    """Trust only code spans that hold a plain name. The application's texts may have backticks too."""
    parts = text.split("`")
    return [
        Styled(part, code=True)
        if index % 2 and index < len(parts) - 1 and _is_name(part)
        else Untrusted(part, _LONGEST)
        for index, part in enumerate(parts)
    ]


def _is_name(text: str) -> bool:
    return bool(text.strip()) and all(letter.isalnum() or letter in "_.-=' {}:\"" for letter in text)


def get_run_findings(summary: Mapping[str, Any]) -> list[FindingDescription]:
    """Return the findings in a run's summary. Only runs on a Celery application with journals have any."""
    return list((summary.get("accounting") or {}).get("diagnoses", ()))
