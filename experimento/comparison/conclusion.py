"""Word what a comparison saw, and what it cannot tell. The terminal, the page and the panel all show these sentences.

None says that there is no difference, because every interval leaves room for one.
"""

from collections.abc import Iterator, Sequence
from math import ceil, isfinite

from comun.i18n.figures import count, percent, round_share
from comun.i18n.language import N_, _
from experimento.comparison.repetition import Key
from experimento.comparison.two_runs import Change, Figure, find_undecided, get_measure_name, list_main_figures
from experimento.judgement.wording import get_stage_title
from experimento.output.document import Text, Untrusted, interpolate, join
from experimento.runs.models import RunPlan
from experimento.stats.formatting import format_duration

_TITLES = {"service": N_("Disponibilidad del servicio"), "reported": N_("Disponible, según el receptor")}
_PROVED = {
    Change.WORSE: N_("Empeora: {figures}"),
    Change.BETTER: N_("Mejora: {figures}"),
    Change.SHIFTED: N_("Difiere más de lo que explica el muestreo: {figures}"),
}


def state_conclusion(figures: Sequence[Figure], plan: RunPlan | None = None) -> list[Text]:
    """Return the sentences, without their periods. The first can stand alone. `plan` is that of the later run."""
    if not figures:
        return [_("Nada que comparar: las dos ejecuciones no tienen ninguna cifra en común")]
    undecided = find_undecided(figures)
    proved = join("; ", _iter_proved_changes(figures))
    doubts: list[Text] = []
    if undecided:
        doubts.append(interpolate(_("No se puede decir, por falta de datos: {figures}"), figures=_name_all(undecided)))
    main_figures = list_main_figures(figures)
    if largest := _pick_largest_changes([figure for figure in main_figures if not figure.change.is_real]):
        template = _("El mayor cambio observado sin demostrar: {changes}")
        doubts.append(interpolate(template, changes=join("; ", map(_describe_change, largest))))

    has_answer = has_worsened(figures) or any(figure.change.is_real for figure in main_figures)
    if undecided and not has_answer:  # a hop that gained 1 ms must not hide an undecided p99 that rose by 7 s
        return [*doubts, *([proved] if proved else []), *_iter_advice(undecided, plan or {})]
    return [proved or _("Ningún cambio demostrado"), *doubts]


def has_worsened(figures: Sequence[Figure]) -> bool:
    return any(figure.change is Change.WORSE for figure in figures)


def _iter_proved_changes(figures: Sequence[Figure]) -> Iterator[Text]:
    for change, sentence in _PROVED.items():
        if changed := [figure for figure in figures if figure.change is change]:
            names = join("; ", _iter_directions(changed)) if change is Change.SHIFTED else _name_all(changed)
            yield interpolate(_(sentence), figures=names)


def _iter_directions(figures: Sequence[Figure]) -> Iterator[Text]:
    """Yield each share with its values, and then the times that rose, and those that fell."""
    yield from (_describe_change(figure) for figure in figures if figure.rank is None)
    times = [figure for figure in figures if figure.rank]
    if slower := [figure for figure in times if figure.after > figure.before]:
        yield interpolate(_("B es más lento en {figures}"), figures=_name_all(slower))
    if faster := [figure for figure in times if figure.after <= figure.before]:
        yield interpolate(_("B es más rápido en {figures}"), figures=_name_all(faster))


def _name_all(figures: Sequence[Figure]) -> Text:
    """List figures with the percentiles of each stage together, as in "GET / (p50, p90)"."""
    ranks_by_name: dict[Text, list[str]] = {}
    for figure in figures:
        ranks = ranks_by_name.setdefault(label_figure((figure.subject, None), figure.request), [])
        ranks += [figure.rank] if figure.rank else []
    return join(", ", ([name, f" ({', '.join(ranks)})"] if ranks else name for name, ranks in ranks_by_name.items()))


def _pick_largest_changes(figures: Sequence[Figure]) -> list[Figure]:
    """Return the share and the time that moved most. Points and milliseconds have no common scale."""
    moved = [figure for figure in figures if figure.before != figure.after]
    shares = [figure for figure in moved if figure.rank is None]
    times = [figure for figure in moved if figure.rank]
    largest = [max(kind, key=lambda figure: abs(figure.after - figure.before)) for kind in (shares, times) if kind]
    return sorted(largest, key=lambda figure: figure.subject == "reported")  # the receptor's draw matters least


def _describe_change(figure: Figure) -> Text:
    key = (figure.subject, figure.rank)
    sentence = N_("sube de {before} a {after}") if figure.after > figure.before else N_("baja de {before} a {after}")
    values = _(sentence, before=format_value(key, figure.before), after=format_value(key, figure.after))
    return [label_figure(key, figure.request), f" ({values})"]


def _iter_advice(undecided: Sequence[Figure], plan: RunPlan) -> Iterator[Text]:
    """Yield the size of the runs that would give these figures an interval."""
    needed_by_measure: dict[str, int] = {}  # "" stands for the requests
    for figure in undecided:
        name = get_measure_name(figure.subject)
        if figure.needed:
            needed_by_measure[name] = max(needed_by_measure.get(name, 0), figure.needed)
    for name, needed in needed_by_measure.items():
        if name:
            yield Untrusted(_("Hacen falta unos {n} valores de «{name}» por ejecución", n=count(needed), name=name))
        elif option := _spell_length(plan, needed):
            yield _("Hacen falta unas {n} peticiones por ejecución: use {option}", n=count(needed), option=option)
        else:
            yield _("Hacen falta unas {n} peticiones por ejecución", n=count(needed))


def _spell_length(plan: RunPlan, requests: int) -> str:
    """Return the option that makes a load so long; "" for a shape or a replay."""
    if plan.get("model") == "closed" and (threads := plan.get("threads")):
        return f"--requests {ceil(requests / threads)}"
    rate = plan.get("rate")
    return f"--duration {ceil(requests / rate)}s" if rate and not (plan.get("shape") or plan.get("replay")) else ""


def label_figure(key: Key, request: str = "") -> Text:
    """Return a figure's title. `request` names the request when the system under test is not the suite."""
    subject, rank = key
    name: Text = _(_TITLES[subject]) if subject in _TITLES else Untrusted(get_stage_title(subject, request))
    if measure := get_measure_name(subject):
        name = Untrusted(_("«{name}», según el sistema", name=measure))
    return (name, f", {rank}") if rank else name


def format_value(key: Key, figure: float) -> str:
    subject, rank = key
    if rank is None:
        return percent(round_share(figure, 1) if subject == "service" else figure)
    return format_duration(figure) if isfinite(figure) else "∞"
