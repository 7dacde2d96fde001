"""Render findings for a terminal, Markdown and JSON. `findings.html` renders them in a page."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean, markdown
from experimento.findings.facts import sentence
from experimento.findings.finding import Finding, to_document

OUTCOME_TITLES = {  # singular and plural, the worst outcome first
    "lost": (N_("{n} perdida"), N_("{n} perdidas")),
    "effect_twice": (N_("{n} con efecto repetido"), N_("{n} con efecto repetido")),
    "incomplete": (N_("{n} sin saberse"), N_("{n} sin saberse")),
    "under_way": (N_("{n} en curso"), N_("{n} en curso")),
    "failed": (N_("{n} fallida"), N_("{n} fallidas")),
    "started_twice": (N_("{n} hecha y empezada de nuevo"), N_("{n} hechas y empezadas de nuevo")),
}
_NAMES = {"celery": "Celery", "python": "Python"}
_LONGEST = 2_000  # characters of a line

Described = Mapping[str, Any]
"""A stored finding with its translated `text`, as `describe` returns it."""


def describe(finding: Finding) -> dict[str, Any]:
    """Return a finding's codes and values, with `link` and the translated `text`."""
    titles = OUTCOME_TITLES.get(finding.outcome)
    outcome = _(titles[finding.count != 1], n=count(finding.count)) if titles else count(finding.count)
    evidence = [text for fact in finding.evidence if (text := sentence(fact))]
    if finding.candidates:
        names = "; ".join(candidate.title for candidate in finding.candidates)
        evidence.append(_("Causas posibles: {names}.", names=names))
    subject = f"`{clean(finding.task, 200)}`: " if finding.task else ""
    return {
        **to_document(finding),
        "link": finding.diagnosis.link,
        "text": {
            "headline": f"{outcome} · {subject}{finding.diagnosis.title}",
            "evidence": " ".join(evidence),
            "remedy": finding.remedy.text,
            "price": finding.remedy.price,
        },
    }


def details(finding: Described) -> list[tuple[str, str]]:
    """Return the labels and texts that follow a finding's headline. Backticks in the texts enclose code."""
    text = finding["text"]
    rows = [
        (_("Evidencia"), text["evidence"]),
        (_("Remedio"), text["remedy"]),
        (_("Precio"), text["price"]),
    ]
    return [row for row in rows if row[1]]


def lines(findings: Iterable[Described]) -> Iterator[str]:
    """Yield plain text: each headline, followed by indented details."""
    for finding in findings:
        yield finding["text"]["headline"]
        yield from (f"  {label}: {text}" for label, text in details(finding))
        if finding["link"]:
            yield f"  {finding['link']}"


def markdown_lines(findings: Iterable[Described]) -> Iterator[str]:
    """Yield a nested Markdown list."""
    for finding in findings:
        link = f" ([Celery]({finding['link']}))" if finding["link"] else ""
        yield f"- **{_markdown(finding['text']['headline'])}**{link}"
        yield from (f"  - {label}: {_markdown(text)}" for label, text in details(finding))


def versions_text(numbers: Mapping[str, str | None]) -> str:
    """Format versions by package name."""
    known = [f"{_NAMES.get(name, clean(name, 40))} {clean(number, 80)}" for name, number in numbers.items() if number]
    return ", ".join(known) or _(
        "no se registraron los ajustes ni las versiones de los trabajadores (hace falta celery_accounting 1.4 o "
        "posterior)"
    )


def _markdown(text: str) -> str:
    """Escape everything but code spans that hold a plain name. The application's texts may have backticks too."""
    parts = text.split("`")
    is_code = [place % 2 == 1 and place < len(parts) - 1 and _is_name(part) for place, part in enumerate(parts)]
    return "".join(f"`{part}`" if code else markdown(part, _LONGEST) for part, code in zip(parts, is_code, strict=True))


def _is_name(text: str) -> bool:
    return bool(text.strip()) and all(letter.isalnum() or letter in "_.-=' {}:\"" for letter in text)


def of_summary(summary: Mapping[str, Any]) -> list[Described]:
    """Return the findings in a run's summary. Only runs on a Celery application with journals have any."""
    return list((summary.get("accounting") or {}).get("diagnoses", ()))
