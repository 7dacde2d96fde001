"""Put the ranked findings into words: what each does, at which lines, and its remedy."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import takewhile
from textwrap import dedent

from celery_accounting.effects.record import EffectKind
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Diagnosis, Remedy, respell_settings
from experimento.causes.findings import format_count, format_fact
from experimento.causes.trials import Trial
from experimento.diagnosis.model import ENDED_EARLY, DiagnosisReport, Risk, RiskState
from experimento.diagnosis.ranking import RankedFinding
from experimento.diagnosis.report.acceptance_text import build_offers
from experimento.diagnosis.report.error_text import (
    describe_error_consequences,
    list_error_lines,
    list_error_notes,
    name_faults,
)
from experimento.diagnosis.report.risk_text import (
    STATES,
    explain_risk,
    format_task_names,
    is_patched,
    label_texts,
    quote,
    shorten_list,
)
from experimento.diagnosis.report.second_run import warn_before_finding
from experimento.diagnosis.report.story import describe_overlap_occasion, list_earlier_effects, tell_story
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
from experimento.proof.judge.order import rank_effects
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.points import Deviation, EffectDifference, RequestEffect, list_lines, name_effect
from experimento.proof.model.severity import Damage, Occasion, Rating, Severity
from experimento.proof.wording import (
    describe_difference,
    describe_effect,
    describe_expired_key,
    describe_kept_key,
    format_difference,
    list_overlap_notes,
    suggest_ignoring,
)

_MAX_NAMES = 2  # of tasks or effects in a finding's summary
_MAX_TRIGGERS = 4
_MAX_EFFECTS = 6  # that get a line each in a terminal
_CONSEQUENCES = (Diagnosis.STALE_LOCK, Diagnosis.BREAKS_LATER_REQUESTS)  # a story of stuck work also tells these
_ERROR_FACTS = ("row_missing", "rerun_failed", "later_failed", "expired_in_hold")  # they say why a task ended


def build_findings(report: DiagnosisReport, findings: Sequence[RankedFinding], *, is_brief: bool) -> Document:
    """Return the findings and the notes. With `is_brief`, the text formats end with the findings."""
    writer = _FindingWriter(report)
    numbered = list(enumerate(findings, start=1))
    own = [(number, finding) for number, finding in numbered if not finding.is_outside_request]
    predictions = numbered[len(own) :]

    def build_list(title: Text, listed: Sequence[tuple[int, RankedFinding]], notes: Sequence[Item]) -> Section:
        sections = [writer.build_section(number, finding) for number, finding in listed]
        sections += [Section(note.text, [Bullets(note.children)], note.tone) for note in notes]
        items = [writer.build_item(number, finding, is_brief=is_brief) for number, finding in listed]
        return Section(title, [OnPage(sections, [Bullets([*items, *notes])])])

    notes = [*_list_harmless_items(report, is_brief=is_brief), *list_error_notes(report, is_brief=is_brief)]
    leading_notes, trailing_notes = (notes, []) if is_brief and findings else ([], notes)
    title: list[Text] = [_("Qué puede salir mal")]
    if report.is_proved and len(own) > 1:  # the headline counts causes
        title += [" · ", _("{n} hallazgos, el peor primero", n=count(len(own)))]
    return [
        OnPage([], [Bullets(leading_notes)]),
        build_list(title, own, trailing_notes),
        build_list(_("Predicciones para tareas que esta petición no ejecuta"), predictions, []),
    ]


class _FindingWriter:
    def __init__(self, report: DiagnosisReport) -> None:
        self._report = report
        self._excerpts = {excerpt.where: excerpt for excerpt in report.sources}

    def build_section(self, number: int, finding: RankedFinding) -> Section:
        """Return a finding for the page, with all its source lines, its price and its table."""
        lines_of_effects = [line for effect in finding.effects for line in list_lines(effect)]
        main_path = self._choose_main_path(finding) if finding.paths else []
        places = [*main_path, *finding.places]
        listings = self._list_source(places)
        unfolded = max(2, len(main_path))
        other_listings = self._list_source([line for line in lines_of_effects if line not in places])
        story = self._tell(finding)
        details: Document = [Paragraph(_explain(finding, self._report)), Bullets(_list_details(finding))]
        blocks: Document = [
            *([Paragraph(story)] if story else details),
            *listings[:unfolded],
            Paragraph(self._advise(number, finding, with_price=True)),
            Details(_("Cada efecto y cada fallo"), details if story else []),
            Details(_("Código de cada efecto"), [*listings[unfolded:], *other_listings]),
            Details(_("Aceptar solo este resultado"), build_offers(number, finding.offers)),
        ]
        return Section(self._make_title(number, finding), blocks, _choose_tone(finding, self._report))

    def build_item(self, number: int, finding: RankedFinding, *, is_brief: bool) -> Item:
        """Return a finding for the text formats. With `is_brief`, its lesser effects share a line.

        Only `--severity high` leaves out the bullets and gives a low finding one line, since scripts may read those.
        """
        is_story_only = self._report.is_high_only
        title = self._make_title(number, finding)
        if is_story_only and self._report.is_proved and finding.severity is Severity.LOW:
            return Item([title, " · ", quote(self._summarize(finding))], tone=_choose_tone(finding, self._report))
        children: list[Text | Item | Listing] = [*self._tell(finding, with_facts=is_story_only)]
        if not (is_story_only and children):
            children += _explain(finding, self._report)
            children += [Item(line, tone=Tone.NEUTRAL) for line in _list_details(finding, is_brief=is_brief)]
        children += self._list_main_source(finding)
        # If no crash showed the harm, the remedy may cost more than it saves, as accepting pickle does.
        with_price = is_brief and bool(self._report.crashes) and not finding.harms
        children += self._advise(number, finding, with_price=with_price and not finding.is_shown)
        return Item(title, children, _choose_tone(finding, self._report))

    def _summarize(self, finding: RankedFinding) -> str:
        """Return a finding's first effect and its severity, for a single line."""
        effects = finding.main_harm.effects[:1] if finding.main_harm else ()
        occasions = dict.fromkeys(describe_overlap_occasion(harm) for harm in finding.harms if harm.is_overlap)
        parts = [
            *map(format_difference, effects),
            *occasions,
            *(explain_risk(risk) for risk in finding.risks if risk.diagnosis is Diagnosis.IGNORED_SETTING),
            _explain_rating(finding.rating),
            self._suggest_ignoring(finding),
        ]
        return " · ".join(part for part in parts if part)

    def _tell(self, finding: RankedFinding, *, with_facts: bool = True) -> list[Text]:
        """Return the story of a finding's main harm; nothing if it has none. `_explain` gives the same facts."""
        harm = finding.main_harm
        if not (harm and (story := tell_story(harm, self._report))):
            return []
        if not with_facts:
            return [quote(story)]
        if harm.severity is not finding.severity:  # only a risk makes it high, perhaps through other tasks
            story = _explain_remaining_risk(finding, harm)
        risk = finding.verdicts[0].risk
        cause = [explain_risk(risk)] if risk and not risk.is_tradeoff else []
        told = [harm, *(other for other in finding.harms if other.cause in _CONSEQUENCES)]
        facts = [*_list_namesake_lines(finding, harm), *_describe_keys(finding), *_list_evidence(finding, told)]
        return [quote(" ".join(filter(None, [*cause, story, *facts])))]

    def _advise(self, number: int, finding: RankedFinding, *, with_price: bool) -> list[Text]:
        """Return what triggers a finding, how severe it is, and its one remedy."""
        rows = [(_("Lo provoca"), _list_triggers(finding)), (_("Gravedad"), f"{_explain_rating(finding.rating)}.")]
        risk = finding.verdicts[0].risk
        is_only_predicted = self._report.is_proved and not finding.worst_harms
        if risk and is_only_predicted and self._is_patched(finding):  # see `_make_title`
            rows.insert(0, (_("Tareas expuestas"), format_task_names(self._order_exposed_tasks(risk))))
        remedy = _choose_remedy(finding)
        warning = warn_before_finding(self._report, finding.verdicts, finding.main_harm)
        if not self._is_patched(finding):
            rows.append((_("Remedio"), f"{warning} {respell_settings(remedy.text, self._report.names)}".lstrip()))
            rows.append((_("Precio"), remedy.price if with_price else ""))
        elif self._report.is_proved or with_price:
            advice = _("Pegue las líneas de «Qué cambiar».")
            rows.append((_("Remedio"), f"{warning} {advice}".lstrip()))
            rows.append((_("Precio"), remedy.price if self._report.is_high_only else ""))
        if self._needs_accept_command(finding):
            rows.append((_("Para aceptarlo"), _("`accept {number} --reason MOTIVO`", number=number)))
        rows.append((_("Nota"), self._suggest_ignoring(finding)))
        if self._may_be_swept(finding):
            rows.append((_("Nota"), _("Si una tarea periódica ya recupera este trabajo, vea «No se examinó».")))
        return label_texts((label, text) for label, text in rows if text)

    def _order_exposed_tasks(self, risk: Risk) -> Sequence[str]:
        """If a risk is high only for tasks that were not timed, name those before the request's own."""
        if not self._report.is_high_only or risk.rating.occasion is not Occasion.UNTIMED_CRASH:
            return risk.tasks
        timed_tasks = {row.point.task for row in self._report.crashes}
        return sorted(risk.tasks, key=lambda task: task in timed_tasks)

    def _may_be_swept(self, finding: RankedFinding) -> bool:
        is_abandoned = any(harm.is_dropped or harm.kind in (HarmKind.LOST, HarmKind.STUCK) for harm in finding.harms)
        return is_abandoned and any(fact.code == "late_sweepers" for fact in self._report.unexamined)

    def _needs_accept_command(self, finding: RankedFinding) -> bool:
        """Without a proof, the released title has no number. For an undecided finding, there may be nothing to fix."""
        if not finding.offers or self._report.has_note(*ENDED_EARLY):
            return False
        has_only_doubts = bool(finding.worst_harms) and not finding.is_shown
        return not self._report.is_proved or finding.state is RiskState.UNDECIDED or has_only_doubts

    def _suggest_ignoring(self, finding: RankedFinding) -> str:
        """Offer to ignore the bookkeeping that is all that a finding lost or repeated, or all that it left behind."""
        if not (harm := finding.main_harm):
            return ""
        left = list_earlier_effects(harm, self._report) if harm.is_loss and harm.is_in_code else []
        is_work_lost = harm.rating.damage is Damage.LOSS  # what it left may then be the lock that stops the work
        for effects, is_left in ((finding.effects, False), (() if is_work_lost else harm.left or left, True)):
            entries = list(dict.fromkeys(name_effect(effect.kind, effect.target) for effect in effects))
            if entries and set(entries) <= set(self._report.bookkeeping):
                leftovers = _("Solo deja {effects}.", effects=clean(", ".join(entries), 400)) + " " if is_left else ""
                return leftovers + suggest_ignoring(entries)
        return ""

    def _make_title(self, number: int, finding: RankedFinding) -> Text:
        state = _choose_state(finding, self._report)
        title: list[Text] = [Styled(_(STATES[state]), bold=True), " · ", quote(name_finding(finding))]
        risk = finding.verdicts[0].risk
        if self._report.is_proved and risk and risk.tasks and not (finding.harms or self._is_patched(finding)):
            title.append(quote(f": {format_task_names(self._order_exposed_tasks(risk))}"))
        return [f"{number}. ", title] if self._report.is_proved or self._report.is_high_only else title

    def _list_source(self, places: Sequence[str], context: int = 2) -> list[Listing]:
        excerpts = [self._excerpts[place] for place in dict.fromkeys(places) if place in self._excerpts]
        return [_to_listing(excerpt, context) for excerpt in excerpts]

    def _list_main_source(self, finding: RankedFinding) -> list[Text | Listing]:
        """Return the code around a finding's first line. If that only calls a helper, add each line up to the call.

        Lines of two files get their files' names.
        """
        if not finding.paths:
            return []
        *callers, line = self._choose_main_path(finding)
        listings = self._list_source(callers, context=0) + self._list_source([line], context=1)
        if len({listing.caption.rpartition(":")[0] for listing in listings}) < 2:
            return [*listings]
        return [part for listing in listings for part in (quote(f"`{clean(listing.caption, 200)}`"), listing)]

    def _choose_main_path(self, finding: RankedFinding) -> list[str]:
        """Return the first call that is no progress message or other bookkeeping. A lock file may be the cause."""
        bookkeeping_paths = [
            list_lines(effect)
            for effect in self._report.request_effects
            if effect.kind is not EffectKind.FILE
            and name_effect(effect.kind, effect.target) in self._report.bookkeeping
        ]
        harm = finding.main_harm
        paths = finding.paths
        if harm and not harm.is_error:  # a line that fails is the one to fix, whatever it does
            paths += map(list_lines, harm.effects)
        elif harm and harm.gap and paths[0] == list_lines(harm.gap):
            return paths[0]
        return next((path for path in paths if path and path not in bookkeeping_paths), paths[0])

    def _is_patched(self, finding: RankedFinding) -> bool:
        return all(is_patched(self._report, verdict) for verdict in finding.verdicts)


def name_finding(finding: RankedFinding) -> str:
    """Name a finding's causes in the settings, or else the cause of its main harm and the task to change."""
    harm = finding.main_harm
    if not (harm and harm.is_in_code and harm.is_crash_outcome) or finding.verdicts[0].diagnosis.cause.is_observed:
        return "; ".join(dict.fromkeys(verdict.title for verdict in finding.verdicts))
    if harm.trial is Trial.WEB_KILL or not harm.task:  # that cause's title names the web server
        return harm.cause.title
    return f"{harm.cause.title}: `{clean(harm.task, 200)}`"


def summarize_finding(finding: RankedFinding) -> str:
    """Return a finding's title, with the effects or the tasks that tell it from others."""
    effects = [name_effect(effect.kind, effect.target) for effect in finding.effects]
    tasks = [task for offer in finding.offers for task in offer.tasks]
    names = list(dict.fromkeys(tasks or effects))
    more = f" (+{len(names) - _MAX_NAMES})" if len(names) > _MAX_NAMES else ""
    return " · ".join(filter(None, (name_finding(finding), ", ".join(names[:_MAX_NAMES]) + more)))


def _explain_remaining_risk(finding: RankedFinding, harm: Harm) -> str:
    """Say why a handler is not enough for a task that is acknowledged early; "" for any other."""
    risks = [verdict.risk for verdict in finding.verdicts if verdict.diagnosis is Diagnosis.EARLY_ACK]
    if harm.rating.damage is Damage.HANDLED and any(risk and harm.task in risk.tasks for risk in risks):
        return _("Un manejador registra la muerte de un proceso del pool, pero no la del trabajador entero.")
    return ""


def _choose_remedy(finding: RankedFinding) -> Remedy:
    verdict = finding.verdicts[0]
    if finding.main_harm and not (verdict.risk and verdict.diagnosis.cause.is_observed):
        return finding.main_harm.remedy
    return verdict.risk.remedy if verdict.risk else verdict.diagnosis.remedy


def _explain_rating(rating: Rating) -> str:
    """Give a severity with the reason that decides it."""
    takes = _(rating.occasion.phrase)
    leaves = _(rating.damage.phrase)
    if rating.severity is Severity.LOW:
        return _("baja, porque {reason}", reason=leaves if rating.damage.severity is Severity.LOW else takes)
    if rating.damage.is_always_high:
        return _("alta, porque {reason}", reason=leaves)
    return _("alta, porque {leaves}, y {takes}", leaves=leaves, takes=takes)


def _list_triggers(finding: RankedFinding) -> str:
    """Name the errors and count the crashes that lead to a finding; "" if there is only the one of its story."""
    points = dict.fromkeys(harm.trigger for harm in (*finding.worst_harms, *finding.harms) if harm.row)
    errors = defaultdict(list)
    for point in points:
        if point.fault and point.effect:
            errors[describe_effect(point.effect.kind, point.effect.target)].append(point)
    triggers = [f"{effect} ({name_faults(faults)})" for effect, faults in errors.items()]
    triggers = shorten_list(triggers, _MAX_TRIGGERS)
    if crashes := [point for point in points if point.trial.is_crash]:
        victims = ", ".join(dict.fromkeys(_(point.trial.spec.title) for point in crashes))
        total = ngettext("{n} caída", "{n} caídas", len(crashes), n=count(len(crashes)))
        triggers.append(f"{total} ({victims})")
    return f"{'; '.join(triggers)}." if len(points) > 1 and triggers else ""


def _list_details(finding: RankedFinding, *, is_brief: bool = False) -> list[Text]:
    effects = _summarize_effects(finding) if is_brief else map(_format_alike, _group_alike(finding.effects))
    return [*map(quote, (*effects, *list_error_lines(finding.harms)))]


def _list_namesake_lines(finding: RankedFinding, harm: Harm) -> list[str]:
    """Name each line if several send the story's mail or make its call. One of them may be new, and the rest old."""
    told = {(effect.kind, effect.target) for effect in harm.effects if not effect.kind.is_store}
    effects = [effect for effect in finding.effects if (effect.kind, effect.target) in told]
    lines = dict.fromkeys(line for effect in effects for line in list_lines(effect)[:1])
    return [_("Afecta a estas líneas: {lines}.", lines=clean(", ".join(lines), 300))] if len(lines) > len(told) else []


def _describe_keys(finding: RankedFinding) -> Iterator[str]:
    """Name the keys in Redis that expired too soon, or that stayed."""
    expired_keys = {key.name: key for harm in finding.harms if harm.row for key in harm.row.expired_keys}
    locks = {lock.name for harm in finding.harms if harm.row for lock in harm.row.stale_locks}
    yield from (f"{describe_expired_key(key)}." for key in expired_keys.values() if key.name not in locks)
    kept_keys = {key.name: key for harm in finding.harms if harm.row for key in harm.row.kept_keys}
    yield from (f"{describe_kept_key(key)}." for key in kept_keys.values())
    if lock := finding.lock:
        yield _("Queda puesta la clave de `{target}`, {lines}.", target=lock.target, lines=_format_lines(lock))


def _choose_state(finding: RankedFinding, report: DiagnosisReport) -> RiskState:
    """A killed pool process whose failure was recorded does not demonstrate the silent loss of a whole worker."""
    is_only_low_shown = finding.state is RiskState.DEMONSTRATED and not finding.worst_harms
    return RiskState.PREDICTED if report.is_high_only and is_only_low_shown else finding.state


def _choose_tone(finding: RankedFinding, report: DiagnosisReport) -> Tone:
    if report.is_high_only and finding.severity is Severity.LOW:
        return Tone.NEUTRAL
    return Tone.BAD if _choose_state(finding, report) in (RiskState.DEMONSTRATED, RiskState.OBSERVED) else Tone.UNSURE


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
    sentences += _describe_gaps(finding) if crashed and not failed else []
    sentences += _describe_keys(finding)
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
    if harm.is_loss or (harm.kind is HarmKind.DELAYED and harm.effects):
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


def _summarize_effects(finding: RankedFinding) -> list[str]:
    """Give a line to each of the worst targets of a task, and name the others without their source lines."""
    direct = [effect for effect in finding.effects if not _is_only_a_consequence(effect, finding.harms)]
    groups = _group_alike(direct or finding.effects)
    worst = sorted(groups, key=lambda group: rank_effects(group, finding.rating))[:_MAX_EFFECTS]
    lines = [_format_alike(group) for group in groups if group in worst]
    others = [effect for effect in finding.effects if not any(effect in group for group in worst)]
    if names := dict.fromkeys(describe_effect(effect.kind, effect.target) for effect in others):
        lines.append(_("también: {effects}", effects="; ".join(names)))
    return lines


def _is_only_a_consequence(effect: EffectDifference, harms: Sequence[Harm]) -> bool:
    """Return whether an effect is missing only in crashes after which its task was never published."""
    if effect.deviation is not Deviation.MISSING:
        return False
    for harm in harms:
        unpublished = {other.target for other in harm.effects if other.kind is EffectKind.PUBLISH and not other.count}
        if effect in harm.effects and effect.task not in unpublished:
            return False
    return True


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


def _describe_with_columns(difference: EffectDifference) -> str:
    text = describe_difference(difference)
    if difference.changed not in ((), (difference.target,)):
        text += f" ({clean(', '.join(difference.changed), 300)})"
    return text


def _format_lines(effect: EffectDifference | RequestEffect) -> str:
    return clean(" → ".join(list_lines(effect)) or effect.task, 300)


def _list_harmless_items(report: DiagnosisReport, *, is_brief: bool) -> Iterator[Item]:
    """Yield what is worth knowing and fails nothing."""
    if waits := sum(row.needed_later_request for row in report.crashes):
        title: Text = [Styled(_("Espera"), bold=True), " · ", _("el trabajo espera a la petición siguiente")]
        advice = _(
            "Casos en que lo terminó la tarea de otra petición: {n}. La prueba no falla por esto. Si hay poco "
            "tráfico, ejecute esa tarea también de forma periódica.",
            n=count(waits),
        )
        yield Item(title, [advice], Tone.NEUTRAL)
    overlaps = [row for row in report.overlap_rows if not (is_brief and row.is_handled_well)]
    overlap_notes = [(row.point.task, note) for row in overlaps for note in list_overlap_notes(row)]
    for task, note in dict.fromkeys(overlap_notes):
        yield Item([Styled(_("Nota"), bold=True), " · ", quote(note)], [quote(f"`{clean(task, 200)}`")], Tone.NEUTRAL)
    if files_by_site := {file.site: file for row in report.crashes for file in row.leftovers}:
        yield _describe_leftovers(list(files_by_site.values()))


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
