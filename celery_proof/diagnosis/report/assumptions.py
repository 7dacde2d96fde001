"""List what a proof measured or guessed, with the entries of `[app]` that would settle it."""

from collections.abc import Iterator, Sequence

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.report.risk_text import format_setting, format_task_names, quote
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.occasion import is_long_task, measure_task
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import name_effect
from celery_proof.proof.model.recording import list_effects
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes.model import Fact
from experimento.journal.deliveries import LONG_RUN
from experimento.output.document import Code, Paragraph, Section
from experimento.system.file.scaffold import format_toml_value

MEASURED = "measured_tasks"
_SENTENCES = {
    MEASURED: N_("Medido en esta máquina. Para fijar la gravedad, ponga en `[app]`:"),
    "ran_long": N_("En `brief_tasks`, pero tardó 1 s o más: {tasks}."),
    "quick_mocks": N_("Breve aquí, pero llama al exterior: {tasks}. Si es lenta en producción, va en `long_tasks`."),
    "guessed_payment": N_("Parecen pagos. Si alguno no lo es, ponga en `[app]`:"),
    "guessed_bookkeeping": N_("Parecen registros auxiliares. Si alguno no lo es, ponga en `[app]`:"),
    "guessed_work": N_("No parecen pagos. Si alguno lo es, ponga en `[app]`:"),
    "guessed_column": N_("Estas columnas parecen guardar un fallo o una hora. Si alguna no, ponga en `[app]`:"),
}
_COLUMN_GUESSES = (Guess.FAILURE, Guess.RETRY_TIME, Guess.LAST_WRITE)


def build_assumptions(facts: Sequence[Fact]) -> Section:
    blocks: list[Paragraph | Code] = []
    for code in _SENTENCES:
        if group := [fact for fact in facts if fact.code == code]:
            blocks.append(Paragraph([quote(format_setting(group[0], _SENTENCES))]))
        if entries := [clean(str(fact.values["entry"]), 10_000) for fact in group if "entry" in fact.values]:
            blocks.append(Code("\n".join(entries), "toml"))
    return Section(_("Supuestos"), blocks)


def list_assumptions(usual: UsualRequest) -> tuple[Fact, ...]:
    return (*_list_durations(usual), *_list_guesses(usual), *_list_column_guesses(usual))


def _list_durations(usual: UsualRequest) -> Iterator[Fact]:
    declared = usual.declared.is_long_by_task
    tasks = {task for task in usual.runs if not task.startswith("celery.")}
    for key, is_long in (("long_tasks", True), ("brief_tasks", False)):
        names = {task for task in (*tasks, *declared) if is_long_task(task, usual) is is_long}
        if names.difference(declared):
            yield Fact.of(MEASURED, entry=f"{key} = {format_toml_value(sorted(names))}")
    brief_tasks = sorted(task for task in tasks if not is_long_task(task, usual))
    if slow_tasks := [task for task in brief_tasks if measure_task(task, usual) >= LONG_RUN]:
        yield Fact.of("ran_long", tasks=format_task_names(slow_tasks))
    if callers := [task for task in brief_tasks if task not in slow_tasks and _calls_outside(task, usual)]:
        yield Fact.of("quick_mocks", tasks=format_task_names(callers))


def _calls_outside(task: str, usual: UsualRequest) -> bool:
    return any(call.kind in (EffectKind.HTTP, EffectKind.PROCESS) for call in list_effects(usual.last.list_calls(task)))


def _list_guesses(usual: UsualRequest) -> Iterator[Fact]:
    for name, effect in {name_effect(effect.kind, effect.target): effect for effect in usual.list_effects()}.items():
        if usual.declared.find_treatment(effect.kind, effect.target):
            continue
        key = f"treat_as.{format_toml_value(name)}"
        if name in usual.payments:
            yield Fact.of("guessed_payment", entry=f'{key} = "work"')
        elif name in usual.bookkeeping:
            yield Fact.of("guessed_bookkeeping", entry=f'{key} = "work"')
        elif effect.kind is EffectKind.HTTP:
            yield Fact.of("guessed_work", entry=f'{key} = "payment"')


def _list_column_guesses(usual: UsualRequest) -> Iterator[Fact]:
    """Yield the guesses about columns that a request leaves empty, since a handler or a repeat may fill those."""
    for (table, column), value in usual.collect_column_values().items():
        if NULL in value and any(usual.declared.guess_column(guess, table, column) for guess in _COLUMN_GUESSES):
            name = name_effect(EffectKind.SQL, f"{table}.{column}")
            yield Fact.of("guessed_column", entry=f'treat_as.{format_toml_value(name)} = "work"')
