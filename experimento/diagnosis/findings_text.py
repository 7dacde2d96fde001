"""Put the ranked findings into words: what each does, at which lines, and its remedy."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import takewhile
from textwrap import dedent

from celery_accounting.effects.record import EffectKind
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Remedy, respell_settings
from experimento.causes.findings import format_count, format_fact
from experimento.causes.trials import Trial
from experimento.diagnosis.acceptance_text import build_offers
from experimento.diagnosis.error_text import describe_error_consequences, list_error_lines, list_error_notes
from experimento.diagnosis.model import DiagnosisReport, RiskState
from experimento.diagnosis.ranking import Priority, RankedFinding, list_leftovers, rank_effect
from experimento.diagnosis.risk_text import STATES, explain_risk, format_task_names, is_patched, label_texts, quote
from experimento.diagnosis.source import SourceExcerpt
from experimento.output.document import (
    Bullets,
    Details,
    Document,
    Item,
    Listing,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Text,
    Tone,
)
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.points import Deviation, EffectDifference, RequestEffect, list_lines
from experimento.proof.wording import describe_difference, describe_effect, describe_expired_key

# What fits on about one screen of a terminal.
_FULL_FINDINGS = 3  # the later ones have no explanation and no source
_EFFECTS_OF_FULL_FINDING = 6
_EFFECTS_OF_SHORT_FINDING = 2
_ERROR_FACTS = ("row_missing", "rerun_failed", "later_failed")  # they quote the application's error


def build_findings(report: DiagnosisReport, findings: Sequence[RankedFinding], *, is_brief: bool) -> Section:
    """Return the findings and then the leftovers. With `is_brief`, the text formats shorten all but the worst."""
    writer = _FindingWriter(report, findings)
    numbered = list(enumerate(findings, start=1))
    sections = [writer.build_section(number, finding) for number, finding in numbered]
    items = [writer.build_item(number, finding, is_brief=is_brief) for number, finding in numbered]
    for item in (*_list_harmless_items(report), *list_error_notes(report, is_brief=is_brief)):
        items.append(item)
        sections.append(Section(item.text, [Bullets(item.children)], item.tone))
    title: list[Text] = [_("Qué puede salir mal")]
    if report.is_proved and len(findings) > 1:  # the headline counts causes
        title += [" · ", _("{n} hallazgos, el peor primero", n=count(len(findings)))]
    return Section(title, [OnPage(sections, [Bullets(items)])])


class _FindingWriter:
    def __init__(self, report: DiagnosisReport, findings: Sequence[RankedFinding]) -> None:
        self._report = report
        self._findings = findings
        self._excerpts = {excerpt.where: excerpt for excerpt in report.sources}

    def build_section(self, number: int, finding: RankedFinding) -> Section:
        """Return a finding for the page, with all its source lines, its price and its table."""
        lines_of_effects = [line for effect in finding.effects for line in list_lines(effect)]
        listings = self._list_source(finding.places)
        other_listings = self._list_source([line for line in lines_of_effects if line not in finding.places])
        remedies = [(_("Remedio"), _("Pegue las líneas de «Qué cambiar»."))] if self._is_patched(finding) else []
        for remedy in self._list_remedies(finding):
            remedies += [(_("Remedio"), self._format_remedy(remedy)), (_("Precio"), remedy.price)]
        lines = [*map(_format_alike, _group_alike(finding.effects)), *list_error_lines(finding.harms, is_brief=False)]
        blocks: Document = [
            Paragraph(_explain(finding, self._report)),
            Bullets([*map(quote, lines)]),
            *listings[:2],
            Paragraph(label_texts(remedies)),
            Details(_("Código de cada efecto"), [*listings[2:], *other_listings]),
            Details(_("Aceptar solo este resultado"), build_offers(number, finding.offers)),
        ]
        return Section(self._make_title(number, finding), blocks, _choose_tone(finding))

    def build_item(self, number: int, finding: RankedFinding, *, is_brief: bool) -> Item:
        """Return a finding for the text formats."""
        is_short = is_brief and number > _FULL_FINDINGS and bool(finding.effects)
        children: list[Text | Item | Listing] = [] if is_short else [*_explain(finding, self._report)]
        first_alike = 1 + [set(other.effects) for other in self._findings].index(set(finding.effects))
        if is_brief and first_alike < number and len(finding.effects) > 1:
            effects = [_("los mismos efectos que en {n}", n=first_alike)]
        elif is_brief:
            limit = _EFFECTS_OF_SHORT_FINDING if is_short else _EFFECTS_OF_FULL_FINDING
            effects = _summarize_effects(finding, limit)
        else:
            effects = [_format_alike(group) for group in _group_alike(finding.effects)]
        lines = [*effects, *list_error_lines(finding.harms, is_brief=is_brief)]
        children += [Item(quote(line), tone=Tone.NEUTRAL) for line in lines]
        if not is_short:
            children += self._list_main_source(finding)
        children += label_texts(
            (_("Remedio"), text) for text in self._list_remedy_texts(number, finding, is_brief=is_brief)
        )
        if is_brief and self._report.crashes and finding.priority is Priority.PREDICTED:
            # No crash showed the harm, so the remedy may cost more than it saves, as accepting pickle does.
            children += label_texts((_("Precio"), remedy.price) for remedy in self._list_remedies(finding))
        return Item(self._make_title(number, finding), children, _choose_tone(finding))

    def _make_title(self, number: int, finding: RankedFinding) -> Text:
        causes = "; ".join(dict.fromkeys(verdict.title for verdict in finding.verdicts))
        title: list[Text] = [Styled(_(STATES[finding.state]), bold=True), " · ", causes]
        is_in_code = bool(finding.harms) and finding.harms[0].is_in_code and not finding.verdicts[0].risk
        if is_in_code and finding.harms[0].trial is not Trial.WEB_KILL:  # that cause's title names the web server
            title.append(quote(f": `{clean(finding.harms[0].task, 200)}`"))
        risk = finding.verdicts[0].risk
        if self._report.is_proved and risk and risk.tasks and not (finding.harms or self._is_patched(finding)):
            title.append(quote(f": {format_task_names(risk.tasks)}"))
        return [f"{number}. ", title] if self._report.is_proved else title

    def _list_source(self, places: Sequence[str], context: int = 2) -> list[Listing]:
        excerpts = [self._excerpts[place] for place in dict.fromkeys(places) if place in self._excerpts]
        return [_to_listing(excerpt, context) for excerpt in excerpts]

    def _list_main_source(self, finding: RankedFinding) -> list[Listing]:
        """Return the code around a finding's first line. If that only calls a helper, add the helper's line."""
        if not finding.paths:
            return []
        *callers, line = finding.paths[0]
        return self._list_source(callers[:1], context=0) + self._list_source([line], context=1)

    def _is_patched(self, finding: RankedFinding) -> bool:
        return all(is_patched(self._report, verdict) for verdict in finding.verdicts)

    def _list_remedies(self, finding: RankedFinding) -> list[Remedy]:
        """Return a finding's remedies; none if the text to paste removes it."""
        if self._is_patched(finding):
            return []
        verdict = finding.verdicts[0]
        if verdict.risk and (verdict.diagnosis.cause.is_observed or not finding.harms):
            return [verdict.risk.remedy]
        harms = [harm for harm in finding.main_harms if not _stores_name_of_file(harm, finding)]
        return list(dict.fromkeys(harm.remedy for harm in harms))

    def _list_remedy_texts(self, number: int, finding: RankedFinding, *, is_brief: bool) -> Iterator[str]:
        """Yield a finding's remedies. With `is_brief`, refer to an earlier finding that has the same one."""
        is_numbered = self._report.is_proved
        if is_numbered and self._is_patched(finding):
            yield _("Pegue las líneas de «Qué cambiar».")
        for remedy in self._list_remedies(finding):
            first = 1 + [remedy in self._list_remedies(other) for other in self._findings].index(True)
            if is_brief and is_numbered and first < number:
                yield _("El mismo que en {n}.", n=first)
            else:
                yield self._format_remedy(remedy)

    def _format_remedy(self, remedy: Remedy) -> str:
        return respell_settings(remedy.text, self._report.names)


def _stores_name_of_file(harm: Harm, finding: RankedFinding) -> bool:
    """Return whether a repeated SQL write comes from the line that repeats a file, as with Django's `FileField`."""
    file_lines = {effect.where for effect in finding.effects if effect.kind is EffectKind.FILE}
    writes = [effect for effect in harm.effects if effect.kind is EffectKind.SQL]
    return harm.is_repeat and any(write.where in file_lines for write in writes)


def _choose_tone(finding: RankedFinding) -> Tone:
    return Tone.BAD if finding.state in (RiskState.DEMONSTRATED, RiskState.OBSERVED) else Tone.UNSURE


def _explain(finding: RankedFinding, report: DiagnosisReport) -> list[Text]:
    """Say in one paragraph why a finding happens, and what it did to the requests."""
    uncrashed = [harm for harm in finding.harms if not harm.trial.is_fault]
    crashed = [harm for harm in finding.harms if harm.trial.is_crash]
    failed = [harm for harm in finding.harms if harm.is_error]
    sentences = [_describe_failure_without_fault(harm, report) for harm in uncrashed]
    sentences += _list_evidence(finding, uncrashed)
    risk = finding.verdicts[0].risk
    if risk and not (risk.is_tradeoff and finding.effects):
        sentences.append(explain_risk(risk))
    sentences += _describe_consequences(crashed)
    sentences += describe_error_consequences(failed)
    sentences += [] if failed else _describe_gaps(finding)
    expired_keys = {key.name: key for harm in finding.harms if harm.row for key in harm.row.expired_keys}
    sentences += [f"{describe_expired_key(key)}." for key in expired_keys.values()]
    if lock := finding.lock:
        sentences.append(
            _("Queda puesta la clave de `{target}`, {lines}.", target=lock.target, lines=_format_lines(lock))
        )
    sentences += _list_evidence(finding, crashed + failed)
    return [quote(" ".join(dict.fromkeys(sentences)))] if sentences else []


def _describe_failure_without_fault(harm: Harm, report: DiagnosisReport) -> str:
    outcome = format_count(harm.finding)
    total = harm.row.uncrashed_requests if harm.row else 0
    if report.is_errors_only and total > 1:
        return _("Sin provocar ningún error, de {n} peticiones: {outcome}.", n=count(total), outcome=outcome)
    if report.is_errors_only:
        return _("Sin provocar ningún error: {outcome}.", outcome=outcome)
    if total > 1:
        return _("Sin ninguna caída, de {n} peticiones: {outcome}.", n=count(total), outcome=outcome)
    return _("Sin ninguna caída: {outcome}.", outcome=outcome)


def _describe_consequences(harms: Sequence[Harm]) -> Iterator[str]:
    """Say what some faults did to the request, as its customer would see it."""
    crashes = defaultdict(set)
    requests_under_load = Counter[str]()
    for harm in harms:
        consequence = _(_choose_consequence(harm))
        if harm.row:
            crashes[consequence].add(harm.trigger)
        else:
            requests_under_load[consequence] += harm.finding.count
    for text, points in crashes.items():
        yield ngettext("{harm} en {n} caída.", "{harm} en {n} caídas.", len(points), harm=text, n=count(len(points)))
    for text, number in requests_under_load.items():
        yield ngettext("{harm} {n} vez bajo carga.", "{harm} {n} veces bajo carga.", number, harm=text, n=count(number))


def _choose_consequence(harm: Harm) -> str:
    if harm.is_loss and harm.row and harm.row.is_only_in_records:
        return N_("Todos los efectos ocurren, pero Celery no registra el éxito de la tarea")
    if harm.is_loss:
        return N_("La petición queda sin terminar")
    if harm.is_repeat:
        return N_("Un efecto ocurre dos veces")
    return N_("La petición termina tarde") if harm.kind is HarmKind.DELAYED else N_("El resultado queda sin decidir")


def _describe_gaps(finding: RankedFinding) -> Iterator[str]:
    """Say where a task has to die for a repeat, if only one moment causes it."""
    gaps = {harm.gap for harm in finding.harms}
    if len(gaps) == 1 and finding.harms[0].is_repeat and (gap := gaps.pop()):
        yield _("Solo ocurre si la caída llega justo antes de: {effect}.", effect=describe_effect(gap.kind, gap.target))


def _list_evidence(finding: RankedFinding, harms: Sequence[Harm]) -> list[str]:
    """Return one example of each fact that the settings and the effects do not already give."""
    has_risk = finding.verdicts[0].risk is not None
    sentences: dict[str, str] = {}
    for harm in harms:
        for fact in harm.finding.evidence:
            is_listed = fact.code == "error_injected" or (fact.code.startswith("effect_") and bool(harm.effects))
            if fact.code in _ERROR_FACTS or not (has_risk or is_listed):
                sentences.setdefault(fact.code, format_fact(fact))
    return [sentence for sentence in sentences.values() if sentence]


def _summarize_effects(finding: RankedFinding, limit: int) -> list[str]:
    """Give a line to each of the `limit` worst targets of a task, and name the others without their source lines."""
    direct = [effect for effect in finding.effects if not _is_only_a_consequence(effect, finding.harms)]
    groups = _group_alike(direct or finding.effects)
    worst = sorted(groups, key=lambda group: rank_effect(group[0]))[:limit]
    lines = [_format_alike(group) for group in groups if group in worst]
    others = [effect for effect in finding.effects if not any(effect in group for group in worst)]
    if names := dict.fromkeys(describe_effect(effect.kind, effect.target) for effect in others):
        lines.append(_("también: {effects}", effects="; ".join(names)))
    return lines


def _group_alike(effects: Sequence[EffectDifference]) -> list[list[EffectDifference]]:
    """Group the effects of one task that differ only in their source lines."""
    groups = defaultdict(list)
    for effect in effects:
        groups[effect.task, _describe_with_columns(effect)].append(effect)
    return list(groups.values())


def _format_alike(effects: Sequence[EffectDifference]) -> str:
    """Name an effect that several lines have, as in "missing write to jobs, tasks.py:9 → jobs.py:51, 73, 95"."""
    text = _describe_with_columns(effects[0])
    paths = [list_lines(effect) for effect in effects]
    if all(path == paths[0] for path in paths) or not all(paths):
        return f"{text}, {_format_lines(effects[0])}"
    shared = list(takewhile(lambda line: all(line in path[:-1] for path in paths), paths[0]))
    numbers_by_file = defaultdict(list)
    for place in dict.fromkeys(path[len(shared)] for path in paths):
        file, _colon, number = place.rpartition(":")
        numbers_by_file[file].append(number)
    places = "; ".join(f"{file}:{', '.join(numbers)}" for file, numbers in numbers_by_file.items())
    return f"{text}, {' → '.join([*shared, places])}"


def _is_only_a_consequence(effect: EffectDifference, harms: Sequence[Harm]) -> bool:
    """Return whether an effect is missing only in crashes after which its task was never published."""
    if effect.deviation is not Deviation.MISSING:
        return False
    for harm in harms:
        unpublished = {other.target for other in harm.effects if other.kind is EffectKind.PUBLISH and not other.count}
        if effect in harm.effects and effect.task not in unpublished:
            return False
    return True


def _describe_with_columns(difference: EffectDifference) -> str:
    text = describe_difference(difference)
    if difference.changed not in ((), (difference.target,)):
        text += f" ({clean(', '.join(difference.changed), 300)})"
    return text


def _format_lines(effect: EffectDifference | RequestEffect) -> str:
    return clean(" → ".join(list_lines(effect)) or effect.task, 300)


def _list_harmless_items(report: DiagnosisReport) -> Iterator[Item]:
    """Yield what is worth knowing and fails nothing."""
    if waits := sum(row.needed_later_request for row in report.crashes):
        title: Text = [Styled(_("Espera"), bold=True), " · ", _("el trabajo espera a la petición siguiente")]
        advice = _(
            "Casos en que lo terminó la tarea de otra petición: {n}. La prueba no falla por esto. Si hay poco "
            "tráfico, ejecute esa tarea también de forma periódica.",
            n=count(waits),
        )
        yield Item(title, [advice], Tone.NEUTRAL)
    if leftovers := list_leftovers(report):
        yield _describe_leftovers(leftovers)


def _describe_leftovers(files: Sequence[RequestEffect]) -> Item:
    title: Text = [Styled(_("Resto"), bold=True), " · ", _("una caída deja un archivo suelto")]
    advice = _(
        "El cliente recibe un error y no se pierde trabajo, así que la prueba no falla por esto. Si ocupan demasiado, "
        "borre de vez en cuando los archivos que ninguna fila nombra."
    )
    lines = [quote(f"`{clean(file.target, 200)}`, {_format_lines(file)}") for file in files]
    return Item(title, [*lines, advice], Tone.NEUTRAL)


def _to_listing(excerpt: SourceExcerpt, context: int) -> Listing:
    """Return a line of code with up to `context` lines on each side, without blank lines and common indentation."""
    marked = int(excerpt.where.rpartition(":")[2])
    lines = {
        number: line
        for number, line in enumerate(excerpt.lines, start=excerpt.first_line)
        if abs(number - marked) <= context and line.strip()
    }
    texts = dedent("\n".join(lines.values())).split("\n")
    return Listing(excerpt.where, dict(zip(lines, texts, strict=False)), marked)
