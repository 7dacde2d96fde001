"""Render the change points of a history of runs as terminal text, Markdown or JSON."""

import json
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from math import isfinite

from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.comparison.comparability import is_suite_tested
from experimento.comparison.conclusion import format_value, label_figure
from experimento.comparison.history import Stretch, get_latest_changes
from experimento.comparison.repetition import Key
from experimento.comparison.report import SIGNS, finite_or_none, format_points
from experimento.comparison.two_runs import Change
from experimento.judgement.wording import get_stage_title
from experimento.output import markup_renderers, terminal
from experimento.output.document import Document, Heading, Paragraph, Styled, Table, Untrusted, to_plain
from experimento.output.terminal import Paint, plain
from experimento.reports.provenance import describe_commit
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.run_folder import Run

_FIGURES = {
    "service": N_("la disponibilidad del servicio"),
    "reported": N_("lo que el receptor da por disponible"),
    GET: N_("el {rank} de {request}"),
    END_TO_END: N_("el {rank} de extremo a extremo"),
}
_CHANGES = {Change.WORSE: N_("{figure} es {amount} peor"), Change.BETTER: N_("{figure} es {amount} mejor")}


def render_text(runs: Sequence[Run], found: Sequence[Stretch], paint: Paint = plain, width: int = terminal.WIDE) -> str:
    """Return the table of stretches and one sentence per change, with the last sentence coloured."""
    *earlier, last = _describe_changes(runs, found)
    titles, *rows = _iter_rows(runs, found)
    sentences = Paragraph([_describe_scope(runs, found), *earlier, Styled(last, colour=_choose_colour(found))])
    return terminal.render([Table(titles, rows, "<<>"), sentences], paint, width)


def build_document(runs: Sequence[Run], found: Sequence[Stretch]) -> Document:
    """Return the history as a pull request comment, headed by the latest change."""
    *earlier, last = map(Untrusted, _describe_changes(runs, found))
    titles, *rows = ([Untrusted(cell) for cell in row] for row in _iter_rows(runs, found))
    return [Heading(last), Table(titles, rows, "<<>"), Paragraph([*earlier, _describe_scope(runs, found)])]


def render_json(runs: Sequence[Run], found: Sequence[Stretch]) -> str:
    """Return the history for programs: each stretch's runs, the mean of each figure and its change."""
    stretches = [
        {
            "runs": [run.name for run in runs[stretch.first : stretch.first + stretch.size]],
            "figures": [
                {
                    "subject": key[0],
                    "rank": key[1],
                    "mean": finite_or_none(mean),
                    "change": stretch.changes.get(key, Change.NONE).value,
                }
                for key, mean in stretch.means.items()
            ],
        }
        for stretch in found
    ]
    document = {
        "stretches": stretches,
        "conclusion": _describe_changes(runs, found)[-1],
        "scope": _describe_scope(runs, found),
    }
    return json.dumps({**document, "text": render_text(runs, found)}, indent=1) + "\n"


FORMATS: dict[str, Callable[..., str]] = {"text": render_text, **markup_renderers(build_document), "json": render_json}


def _iter_rows(runs: Sequence[Run], stretches: Sequence[Stretch]) -> Iterator[Sequence[str]]:
    keys = list(stretches[0].means)
    request = runs[-1].plan.get("request") or ""
    yield (
        _("Desde la ejecución"),
        _("Commit"),
        _("Ejecuciones"),
        *(to_plain(label_figure(key, request)) for key in keys),
    )
    for stretch in stretches:
        run = runs[stretch.first]
        signs = {key: f"{SIGNS[change]} " for key, change in stretch.changes.items()}
        figures = (signs.get(key, "") + format_value(key, stretch.means[key]) for key in keys)
        yield clean(run.name), _get_commit(run) or "—", count(stretch.size), *figures


def _describe_changes(runs: Sequence[Run], stretches: Sequence[Stretch]) -> list[str]:
    sentences = []
    request = get_stage_title(GET, runs[-1].plan.get("request") or "")
    for before, after in pairwise(stretches):
        changes = (
            _describe_change(key, change, before.means[key], after.means[key], request)
            for key, change in after.changes.items()
        )
        sentences.append(f"{_describe_start(runs[after.first - 1], runs[after.first])}, {'; '.join(changes)}.")
    return sentences or [_("Ningún cambio demostrado")]


def _describe_start(before: Run, after: Run) -> str:
    code = _get_commit(after)
    if code and code == _get_commit(before):
        return _("Desde la ejecución {run}, que es del mismo commit que la anterior", run=clean(after.name))
    return _("Desde el commit {commit}", commit=code) if code else _("Desde la ejecución {run}", run=clean(after.name))


def _get_commit(run: Run) -> str | None:
    made_with = run.plan.get("made_with") or {}
    return describe_commit(made_with) if made_with.get("commit") and is_suite_tested(run) else None


def _describe_change(key: Key, change: Change, before: float, after: float, request: str) -> str:
    subject, rank = key
    figure = _(_FIGURES[subject], rank=rank, request=request)
    if change not in _CHANGES or not (isfinite(before) and isfinite(after)):
        values = {"before": format_value(key, before), "after": format_value(key, after)}
        return _("{figure} pasa de {before} a {after}", figure=figure, **values)
    amount = (
        _("un {share}", share=percent(round(abs(after / before - 1), 2), 0)) if rank else format_points(after - before)
    )
    return _(_CHANGES[change], figure=figure, amount=amount)


def _choose_colour(stretches: Sequence[Stretch]) -> str:
    return "red" if Change.WORSE in get_latest_changes(stretches).values() else "green"


def _describe_scope(runs: Sequence[Run], stretches: Sequence[Stretch]) -> str:
    """Say how the runs were compared and, if nothing changed, how large a change their variation could hide."""
    method = _(
        "{n} ejecuciones, de {first} a {last}; cada una cuenta como una observación. Entre historiales de un mismo "
        "sistema, en 19 de cada 20 no aparece ningún cambio.",
        n=count(len(runs)),
        first=clean(runs[0].name),
        last=clean(runs[-1].name),
    )
    if len(stretches) > 1:
        return method
    request = _("Petición") if runs[-1].plan.get("request") else ""  # not the user's text, since this is not escaped
    ranges = [
        f"{to_plain(label_figure(key, request))} [{format_value(key, low)}; {format_value(key, high)}]"
        for key, (low, high) in stretches[0].ranges.items()
    ]
    missed = _("Pudo pasar inadvertido un cambio dentro de lo que varían: {ranges}.", ranges="; ".join(ranges))
    return f"{method} {missed}"
