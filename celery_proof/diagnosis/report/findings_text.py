"""Write "What can go wrong": each ranked finding with its title, its code and its advice, and the notes.

`ranking` makes the findings and defines their terms, and `render` places this section. A finding has these parts:

    1. Demonstrated · a retry repeats an effect: `store.charge`     `_make_title`
      `charge` calls `POST …` (store.py:78). … A retry follows. …   the *story* of one harm, from `story`
      a paragraph and bullets about all its harms                   `finding_facts`
      > 78 |     urlopen(…)                                         `_list_main_source`
      Triggers: …  Severity: …  Remedy: …                           `_list_advice`
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from textwrap import dedent

from celery_proof.diagnosis.model import ENDED_EARLY, DiagnosisReport, Risk, RiskState
from celery_proof.diagnosis.ranking import RankedFinding
from celery_proof.diagnosis.report import finding_facts
from celery_proof.diagnosis.report.acceptance_text import build_offers
from celery_proof.diagnosis.report.error_text import list_error_notes, name_faults
from celery_proof.diagnosis.report.fixes import choose_main_path, choose_remedy
from celery_proof.diagnosis.report.risk_text import (
    STATES,
    explain_risk,
    format_task_names,
    is_patched,
    label_texts,
    quote,
    shorten_list,
)
from celery_proof.diagnosis.report.second_run import warn_before_finding
from celery_proof.diagnosis.report.story import describe_overlap_occasion, list_earlier_effects, tell_story
from celery_proof.diagnosis.source import SourceExcerpt
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import EffectDifference, RequestEffect, list_lines, name_effect
from celery_proof.proof.model.severity import UNRATED, Damage, Severity
from celery_proof.proof.wording import describe_effect, format_difference, list_overlap_notes, suggest_ignoring
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext, repeat_option
from comun.text import clean
from experimento.causes.catalogue import Diagnosis, respell_settings
from experimento.causes.trials import Trial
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

_MAX_NAMES = 2  # of tasks or effects in a finding's summary
_MAX_TRIGGERS = 4
_MIN_OPEN_LISTINGS = 2  # that a page shows before it folds the rest


def build_findings(report: DiagnosisReport, findings: Sequence[RankedFinding], *, is_brief: bool) -> Document:
    """Return "What can go wrong" with the notes, and "Predictions for tasks that this request does not run"."""
    writers = [_FindingWriter(report, finding, number) for number, finding in enumerate(findings, start=1)]
    in_request = [writer for writer in writers if not writer.finding.is_outside_request]
    predictions = [writer for writer in writers if writer.finding.is_outside_request]

    notes = [*_list_harmless_items(report, is_brief=is_brief), *list_error_notes(report, is_brief=is_brief)]
    ends_with_findings = is_brief and bool(findings)  # a terminal's last lines stay on the screen
    leading_notes = notes if ends_with_findings else []
    trailing_notes = [] if ends_with_findings else notes

    title: list[Text] = [_("Qué puede salir mal")]
    if report.is_proved and len(in_request) > 1:  # "3 findings, the worst first", since the headline may count causes
        title += [" · ", _("{n} hallazgos, el peor primero", n=count(len(in_request)))]
    return [
        OnPage([], [Bullets(leading_notes)]),
        _build_list(title, in_request, trailing_notes),
        _build_list(_("Predicciones para tareas que esta petición no ejecuta"), predictions, []),
    ]


def _build_list(title: Text, writers: Sequence[_FindingWriter], notes: Sequence[Item]) -> Section:
    """Return findings and then notes under a title: as subsections on the page, and as bullets in the text formats."""
    sections = [writer.build_section() for writer in writers]
    sections += [Section(note.text, [Bullets(note.children)], note.tone) for note in notes]
    items = [writer.build_item() for writer in writers]
    return Section(title, [OnPage(sections, [Bullets([*items, *notes])])])


def name_finding(finding: RankedFinding) -> str:
    """Return a finding's name, such as "early acknowledgement" or "a retry repeats an effect: `store.charge`".

    Work that the code loses or repeats is named by its main harm and the task to change. The rest lists its causes.
    """
    harm = finding.main_harm
    all_causes = "; ".join(dict.fromkeys(verdict.title for verdict in finding.verdicts))
    if not harm or finding.main_verdict.diagnosis.cause.is_observed:
        return all_causes
    code_loses_or_repeats = harm.is_in_code and harm.is_crash_outcome
    if not code_loses_or_repeats:
        return all_causes
    if harm.trial is Trial.WEB_KILL or not harm.task:  # that cause's title already names the web server
        return harm.cause.title
    return f"{harm.cause.title}: `{clean(harm.task, 200)}`"


def summarize_finding(finding: RankedFinding) -> str:
    """Return a finding's name with its tasks, or else its effects: "early acknowledgement · charge, ship (+1)"."""
    tasks = [task for offer in finding.offers for task in offer.tasks]
    effects = [name_effect(effect.kind, effect.target) for effect in finding.effects]
    names = list(dict.fromkeys(tasks or effects))
    listed_names = ", ".join(names[:_MAX_NAMES])
    if len(names) > _MAX_NAMES:
        listed_names += f" (+{len(names) - _MAX_NAMES})"
    return " · ".join(part for part in (name_finding(finding), listed_names) if part)


class _FindingWriter:
    """Writes one numbered finding of a report."""

    def __init__(self, report: DiagnosisReport, finding: RankedFinding, number: int) -> None:
        self.finding = finding
        self._report = report
        self._number = number
        self._excerpts = {excerpt.where: excerpt for excerpt in report.sources}
        # Whether pasting the settings under "What to change" ends it.
        self._is_patched = all(is_patched(report, verdict) for verdict in finding.verdicts)
        # Whether `--severity high` lets it pass.
        self._is_tolerated = report.is_high_only and finding.severity is Severity.LOW

    def build_item(self) -> Item:
        """Return the finding for the text formats. Its lesser effects share a line.

        Only `--severity high` leaves out the bullets and gives a low finding one line.
        """
        finding = self.finding
        report = self._report
        title = self._make_title()
        if self._is_tolerated and report.is_proved:
            return Item([title, " · ", quote(self._summarize_in_one_line())], tone=self._choose_tone())

        story = self._build_story(with_facts=report.is_high_only)
        children: list[Text | Item | Listing] = [*story]
        is_story_enough = report.is_high_only and bool(story)
        if not is_story_enough:
            children += finding_facts.explain_finding(finding, report)
            bullets = finding_facts.list_bullets(finding, is_brief=True)
            children += [Item(line, tone=Tone.NEUTRAL) for line in bullets]
        children += self._list_main_source()

        # If no fault showed the harm, the remedy may cost more than it saves, as accepting pickle does.
        # A proof's brief report has no "Each risk in detail", so that price goes here.
        is_only_predicted = not finding.harms and not finding.is_shown
        children += self._list_advice(with_price=is_only_predicted and bool(report.crashes))
        return Item(title, children, self._choose_tone())

    def build_section(self) -> Section:
        """Return the finding for the page: its story, or else its facts, then its main code and its advice.

        "Every effect and fault", "The code of each effect" and "Accept only this outcome" are folded below them.
        """
        story = self._build_story(with_facts=True)
        facts: Document = [
            Paragraph(finding_facts.explain_finding(self.finding, self._report)),
            Bullets(finding_facts.list_bullets(self.finding)),
        ]
        opening = [Paragraph(story)] if story else facts
        folded_facts = facts if story else []
        open_listings, folded_listings = self._split_page_source()
        blocks: Document = [
            *opening,
            *open_listings,
            Paragraph(self._list_advice(with_price=True)),
            Details(_("Cada efecto y cada fallo"), folded_facts),
            Details(_("Código de cada efecto"), folded_listings),
            Details(_("Aceptar solo este resultado"), build_offers(self._number, self.finding.offers)),
        ]
        return Section(self._make_title(), blocks, self._choose_tone())

    def _make_title(self) -> Text:
        """Return "1. Demonstrated · early acknowledgement". Only a proof or `--severity high` adds the number."""
        state = _(STATES[self._choose_state()])
        title: list[Text] = [Styled(state, bold=True), " · ", quote(name_finding(self.finding))]
        # A harm names its own task, and a risk with a text to paste has the line "Tasks at risk".
        names_tasks_below = bool(self.finding.harms) or self._is_patched
        if self._report.is_proved and not names_tasks_below:
            risk = self.finding.main_verdict.risk
            if risk and risk.tasks:
                title.append(quote(f": {self._name_tasks_at_risk(risk)}"))
        is_numbered = self._report.is_proved or self._report.is_high_only
        return [f"{self._number}. ", title] if is_numbered else title

    def _choose_state(self) -> RiskState:
        """Return the state for the title. With `--severity high`, low harm does not demonstrate a high risk.

        A killed pool process whose failure was recorded does not demonstrate the silent loss of a whole worker.
        """
        state = self.finding.state
        is_only_low_shown = state is RiskState.DEMONSTRATED and not self.finding.worst_harms
        if self._report.is_high_only and is_only_low_shown:
            return RiskState.PREDICTED
        return state

    def _choose_tone(self) -> Tone:
        """Return the title's sign: "·" if the finding does not count, "✕" if it was seen to happen, otherwise "≈"."""
        if self._is_tolerated:
            return Tone.NEUTRAL
        return Tone.BAD if self._choose_state().is_seen else Tone.UNSURE

    def _name_tasks_at_risk(self, risk: Risk) -> str:
        """Return the tasks that give the finding its severity. A trade-off gives it none, so it names all its own."""
        return format_task_names(self.finding.worst_tasks or risk.tasks)

    def _summarize_in_one_line(self) -> str:
        """Return what follows a low finding's title: its first effect, what brings it about, and "low, because …"."""
        finding = self.finding
        main_harm = finding.main_harm
        parts = []
        if main_harm and main_harm.effects:
            parts.append(format_difference(main_harm.effects[0]))
        parts += dict.fromkeys(describe_overlap_occasion(harm) for harm in finding.harms if harm.is_overlap)
        parts += [explain_risk(risk) for risk in finding.risks if risk.diagnosis is Diagnosis.IGNORED_SETTING]
        parts.append(_explain_severity(finding))
        parts.append(self._suggest_ignoring())
        return " · ".join(part for part in parts if part)

    def _build_story(self, *, with_facts: bool) -> list[Text]:
        """Return the paragraph that follows the main harm step by step; nothing if there is no such story.

        `with_facts` is for a story that stands alone. It adds the setting behind the harm, and the evidence.
        """
        harm = self.finding.main_harm
        if not harm:
            return []
        story = tell_story(harm, self._report)
        if not story:
            return []
        if with_facts:
            story = finding_facts.add_facts_to_story(story, self.finding, harm)
        return [quote(story)]

    def _list_advice(self, *, with_price: bool) -> list[Text]:
        """Return the labelled lines that end the finding. A line without a text is left out."""
        finding = self.finding
        rows = []
        risk = finding.main_verdict.risk
        is_unshown_by_proof = self._report.is_proved and not finding.worst_harms
        needs_task_names = is_unshown_by_proof and self._is_patched  # without a text to paste, see `_make_title`
        if risk and needs_task_names:
            rows.append((_("Tareas expuestas"), self._name_tasks_at_risk(risk)))  # "Tasks at risk"
        rows.append((_("Lo provoca"), _describe_triggers(finding)))  # "Triggers"
        rows.append((_("Gravedad"), f"{_explain_severity(finding)}."))  # "Severity"
        rows += self._list_remedy_rows(with_price=with_price)
        if self._needs_accept_command():  # "To accept it: `accept 2 --reason TEXT`"
            rows.append(
                (
                    _("Para aceptarlo"),
                    _("`accept {number} --reason MOTIVO{lang}`", number=self._number, lang=repeat_option()),
                )
            )
        rows.append((_("Nota"), self._suggest_ignoring()))
        if self._may_be_swept():  # "Note: If a periodic task already recovers this work, see “Not examined”."
            rows.append((_("Nota"), _("Si una tarea periódica ya recupera este trabajo, vea «No se examinó».")))
        return label_texts((label, text) for label, text in rows if text)

    def _list_remedy_rows(self, *, with_price: bool) -> Iterator[tuple[str, str]]:
        """Yield the labels and texts of "Remedy" and "Price". A warning opens a remedy that may repeat effects."""
        report = self._report
        remedy = choose_remedy(self.finding)
        if not self._is_patched:
            advice = respell_settings(remedy.text, report.names)
            shows_price = with_price
        elif report.is_proved or with_price:
            advice = _("Pegue las líneas de «Qué cambiar».")  # 'Paste the lines under "What to change".'
            shows_price = report.is_high_only
        else:  # without a proof, the text to paste comes right after the findings
            return
        warning = warn_before_finding(report, self.finding.verdicts, self.finding.main_harm)
        yield _("Remedio"), f"{warning} {advice}".lstrip()
        if shows_price:
            yield _("Precio"), remedy.price

    def _needs_accept_command(self) -> bool:
        """Return whether the finding gets its own line "To accept it"."""
        finding = self.finding
        can_be_accepted = bool(finding.offers) and not self._report.has_note(*ENDED_EARLY)
        if not can_be_accepted:
            return False
        if not self._report.is_proved:  # the title may then lack the number that `accept` needs
            return True
        # An undecided finding may have nothing to fix.
        has_only_doubts = bool(finding.worst_harms) and not finding.is_shown
        return finding.state is RiskState.UNDECIDED or has_only_doubts

    def _may_be_swept(self) -> bool:
        """Return whether work was lost or stuck, and a periodic task that the proof did not await may recover it."""
        if not any(fact.code == "late_sweepers" for fact in self._report.unexamined):
            return False
        return any(harm.is_dropped or harm.kind in (HarmKind.LOST, HarmKind.STUCK) for harm in self.finding.harms)

    def _suggest_ignoring(self) -> str:
        """Return advice to use `ignore_effects` if the finding harms, or leaves behind, only bookkeeping; else ""."""
        harm = self.finding.main_harm
        if not harm:
            return ""
        # A retry repeats only a progress message.
        if harmed_names := self._name_if_all_bookkeeping(self.finding.effects):
            return suggest_ignoring(harmed_names)

        if harm.rating.damage is Damage.LOSS:  # what it left may then be the lock that stops the work
            return ""
        # A request fails visibly after writing to its log: "All that it leaves behind is sql job_log."
        if left_names := self._name_if_all_bookkeeping(self._list_left_effects(harm)):
            leftovers = _("Solo deja {effects}.", effects=clean(", ".join(left_names), 400))
            return f"{leftovers} {suggest_ignoring(left_names)}"
        return ""

    def _list_left_effects(self, harm: Harm) -> Sequence[RequestEffect]:
        """Return what stays of unfinished work: what an error is known to have left, or else what came before it."""
        if harm.left:
            return harm.left
        if harm.is_loss and harm.is_in_code:
            return list_earlier_effects(harm, self._report)
        return []

    def _name_if_all_bookkeeping(self, effects: Sequence[EffectDifference | RequestEffect]) -> list[str]:
        """Return the distinct names of some effects, such as "sql job_log"; nothing if any of them is real work."""
        names = list(dict.fromkeys(name_effect(effect.kind, effect.target) for effect in effects))
        return names if all(name in self._report.bookkeeping for name in names) else []

    def _list_main_source(self) -> list[Text | Listing]:
        """Return the code for the text formats: each line that leads to the main call, and the code around that call.

        If those lines are in several files, each listing follows its `file:line`.
        """
        path = choose_main_path(self._report, self.finding)
        if not path:
            return []
        *callers, call = path
        listings = self._list_source(callers, context=0) + self._list_source([call], context=1)
        files = {listing.caption.rpartition(":")[0] for listing in listings}
        parts: list[Text | Listing] = []
        for listing in listings:
            if len(files) > 1:
                parts.append(quote(f"`{clean(listing.caption, 200)}`"))
            parts.append(listing)
        return parts

    def _split_page_source(self) -> tuple[list[Listing], list[Listing]]:
        """Return the listings that the page shows at once, which cover the main call, and those that it folds."""
        main_path = choose_main_path(self._report, self.finding)
        places = [*main_path, *self.finding.places]
        listings = self._list_source(places)
        effect_lines = [line for effect in self.finding.effects for line in list_lines(effect)]
        other_listings = self._list_source([line for line in effect_lines if line not in places])
        open_count = max(_MIN_OPEN_LISTINGS, len(main_path))
        return listings[:open_count], listings[open_count:] + other_listings

    def _list_source(self, places: Sequence[str], context: int = 2) -> list[Listing]:
        """Return a listing for each distinct `file:line` whose code the report has stored."""
        excerpts = [self._excerpts[place] for place in dict.fromkeys(places) if place in self._excerpts]
        return [_to_listing(excerpt, context) for excerpt in excerpts]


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


def _explain_severity(finding: RankedFinding) -> str:
    """Return the text after "Severity:", such as "low, because the client sees the failure".

    It gives only the reasons that decide. Their phrases are in `proof.model.severity`.
    """
    rating = finding.rating
    what_it_takes = _(rating.occasion.phrase)
    what_it_leaves = _(rating.damage.phrase)
    if rating.severity is Severity.LOW:
        is_damage_slight = rating.damage.severity is Severity.LOW
        return _("baja, porque {reason}", reason=what_it_leaves if is_damage_slight else what_it_takes)
    is_only_a_doubt = finding.is_undecided and not finding.is_shown
    names_damage = rating.damage is not UNRATED.damage  # that one only says "work may be lost or repeated"
    if is_only_a_doubt and names_damage:  # "high, in case a payment is repeated or left unrecorded"
        return _("alta, por si {reason}", reason=what_it_leaves)
    if rating.damage.is_always_high:  # a repeated payment is high however rare its fault is
        return _("alta, porque {reason}", reason=what_it_leaves)
    return _("alta, porque {leaves}, y {takes}", leaves=what_it_leaves, takes=what_it_takes)


def _describe_triggers(finding: RankedFinding) -> str:
    """Return the text after "Triggers:", such as "publication of store.charge (answer lost once); 2 crashes (…)".

    Return "" for a single fault, which the story already names.
    """
    harms_worst_first = [*finding.worst_harms, *finding.harms]
    points = dict.fromkeys(harm.trigger for harm in harms_worst_first if harm.row)
    if len(points) <= 1:
        return ""

    errors_by_effect = defaultdict(list)
    for point in points:
        if point.fault and point.effect:
            errors_by_effect[describe_effect(point.effect.kind, point.effect.target)].append(point)
    triggers = [f"{effect} ({name_faults(errors)})" for effect, errors in errors_by_effect.items()]
    triggers = shorten_list(triggers, _MAX_TRIGGERS)

    if crashes := [point for point in points if point.trial.is_crash]:
        victims = ", ".join(dict.fromkeys(_(point.trial.spec.title) for point in crashes))
        total = ngettext("{n} caída", "{n} caídas", len(crashes), n=count(len(crashes)))
        triggers.append(f"{total} ({victims})")
    if overlaps := sum(point.trial.spec.is_overlap for point in points):
        triggers.append(ngettext("{n} solape", "{n} solapes", overlaps, n=count(overlaps)))
    return f"{'; '.join(triggers)}." if triggers else ""


def _list_harmless_items(report: DiagnosisReport, *, is_brief: bool) -> Iterator[Item]:
    """Yield what is worth knowing and fails nothing: "Wait · …", "Note · …" about overlaps, and "Leftover · …"."""
    if waits := sum(row.needed_later_request for row in report.crashes):
        yield _describe_waits(waits)

    overlaps = report.overlap_rows
    if is_brief:
        overlaps = [row for row in overlaps if not row.is_handled_well]
    overlap_notes = [(row.point.task, note) for row in overlaps for note in list_overlap_notes(row)]
    for task, note in dict.fromkeys(overlap_notes):
        yield Item([Styled(_("Nota"), bold=True), " · ", quote(note)], [quote(f"`{clean(task, 200)}`")], Tone.NEUTRAL)

    if files_by_site := {file.site: file for row in report.crashes for file in row.leftovers}:
        yield _describe_leftovers(list(files_by_site.values()))


def _describe_waits(trials: int) -> Item:
    """Return "Wait · work waits for the next request", for trials whose work another request's task finished."""
    title: Text = [Styled(_("Espera"), bold=True), " · ", _("el trabajo espera a la petición siguiente")]
    advice = _(
        "Casos en que lo terminó la tarea de otra petición: {n}. La prueba no falla por esto. Si hay poco "
        "tráfico, ejecute esa tarea también de forma periódica.",
        n=count(trials),
    )
    return Item(title, [advice], Tone.NEUTRAL)


def _describe_leftovers(files: Sequence[RequestEffect]) -> Item:
    """Return "Leftover · a crash leaves a stray file", with each file and the lines that write it."""
    title: Text = [Styled(_("Resto"), bold=True), " · ", _("una caída deja un archivo suelto")]
    advice = _(
        "El cliente recibe un error y no se pierde trabajo, así que la prueba no falla por esto. Si ocupan demasiado, "
        "borre de vez en cuando los archivos que ninguna fila nombra."
    )
    lines = [quote(f"`{clean(file.target, 200)}`, {finding_facts.format_lines(file)}") for file in files]
    return Item(title, [*lines, advice], Tone.NEUTRAL)
