"""The `[[accept]]` table of an experiment file. Only the proof uses it, but every command has to read it."""

import re
from difflib import get_close_matches
from typing import Annotated, Literal, get_args

from pydantic import AfterValidator, ValidationInfo, field_validator, model_validator

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import EVERY_TIME, Fault
from comun.i18n.language import _
from comun.inputs.typed_file import Table
from experimento.causes.catalogue import DIAGNOSES
from experimento.system.file.values import any_case

ANY_CRASH = "*"  # in the `before` of an `[[accept]]` table
_LINE = re.compile(r"\.py:\d+$")
_Harm = Literal["lost", "failed", "effect_twice"]
_Kind = Literal[
    "lost",
    "failed",
    "repeated",
    "expired",
    "batch",
    "swallowed",
    "skipped",
    "stuck",
    "half_done",
    "unretried",
    "ran_twice",
    "undecided",
    "only_reads",
    "delayed",
]
_Severity = Literal["high", "low"]


def spell_effects(effects: tuple[str, ...], *, with_unseen: bool = False) -> tuple[str, ...]:
    kinds = [kind.value for kind in EffectKind if kind.is_seen or with_unseen]
    spelled = []
    for effect in effects:
        kind, *target = effect.split() or [""]
        if kind.lower() not in kinds or _LINE.search(effect.strip()):
            raise ValueError(_("«{effect}» debe ser una clase de efecto ({kinds}), sola o con su destino, como "
                               "«sql shop_order»; nunca una línea, que cambia de sitio",
                               effect=effect, kinds=", ".join(kinds)))  # fmt: skip
        spelled.append(" ".join([kind.lower(), *target]))
    return tuple(spelled)


def _spell_gaps(effects: tuple[str, ...]) -> tuple[str, ...]:
    return effects if effects == (ANY_CRASH,) else spell_effects(effects, with_unseen=True)


class Accept(Table):
    """A harm or a risk that stays in the report of `diagnose`, and no longer fails it."""

    task: str = ""
    """A task's full name, or the `name` of the web server's `[[process]]`. Required without `risk`."""
    outcome: Annotated[_Harm | None, any_case(*get_args(_Harm))] = None
    """`lost`, `failed` or `effect_twice`. Required without `kind` or `risk`."""
    reason: str
    """Why it is acceptable. It must not be empty."""
    kind: Annotated[_Kind | None, any_case(*get_args(_Kind))] = None
    """Limits it to one kind of harm, such as `stuck` or `undecided`. It then covers only the effects that it lists."""
    severity: Annotated[_Severity | None, any_case(*get_args(_Severity))] = None
    """The highest severity that it covers: `high` or `low`."""
    risk: str = ""
    """The code of a cause, such as `early_ack`. It covers that risk and its harm; with `kind`, only that harm."""
    tasks: tuple[str, ...] = ()
    """Limits `risk` to these tasks."""
    detail: str = ""
    """Limits a `risk` that concerns no task to one setting or queue, as `accept` names it."""
    effects: tuple[str, ...] = ()
    """The effects that it covers, each as a kind (`mail`) or a kind and a target (`sql shop_order`). Default: one."""
    before: Annotated[tuple[str, ...], AfterValidator(_spell_gaps)] = ()
    """Limits it to the crashes just before these effects, or `["*"]` for any. It then adds up with no other table."""
    changes: tuple[str, ...] = ()
    """Limits a repeated SQL write to these columns (`shop_order.note`), or to extra rows in these tables."""
    errors: Annotated[tuple[str, ...], AfterValidator(_spell_gaps)] = ()
    """Makes it cover the errors of these effects, or `["*"]` for any, and no crash. It adds up with no other table."""
    overlaps: bool = False
    """Makes it cover two runs at once, and no crash or error."""
    faults: tuple[str, ...] = ()
    """Limits `errors` to these ways of failing, such as `answer_lost` or `refused_every_time`."""

    @model_validator(mode="after")
    def _has_one_kind_of_fault(self) -> Accept:
        if self.before and self.errors:
            raise ValueError(_("«before» es para caídas y «errors» para errores: escriba una tabla para cada uno"))
        if self.faults and not self.errors:
            raise ValueError(_("«{one}» necesita «{other}»", one="faults", other="errors"))
        if self.overlaps and self.errors:
            raise ValueError(_("«overlaps» es para solapes y «errors» para errores: escriba una tabla para cada uno"))
        return self

    @model_validator(mode="after")
    def _names_a_harm_or_a_risk(self) -> Accept:
        if self.risk:
            for key in ("outcome", "effects", "before", "changes", "errors", "overlaps"):
                if getattr(self, key):
                    raise ValueError(_("una tabla con «risk» no admite «{key}»", key=key))
            if "tasks" in self.model_fields_set and not self.tasks:
                raise ValueError(_("«tasks» está vacía: nombre alguna tarea, o quite la clave para aceptarlas todas"))
        elif self.tasks or self.detail:
            raise ValueError(_("«{one}» necesita «{other}»", one="tasks" if self.tasks else "detail", other="risk"))
        elif not (self.task and (self.outcome or self.kind)):
            raise ValueError(_("una tabla sin «risk» necesita «task», y «outcome» o «kind»"))
        return self

    @field_validator("effects")
    @classmethod
    def _spell_own_effects(cls, effects: tuple[str, ...], info: ValidationInfo) -> tuple[str, ...]:
        return spell_effects(effects, with_unseen=bool(info.data.get("kind")))

    @field_validator("faults")
    @classmethod
    def _spell_faults(cls, texts: tuple[str, ...]) -> tuple[str, ...]:
        codes = tuple(text.strip().lower() for text in texts)
        known = [fault.value for fault in Fault]
        if not codes or any(code.removesuffix(EVERY_TIME) not in known for code in codes):
            message = _(
                "escriba algunos de estos, con o sin «{suffix}»: {codes}", suffix=EVERY_TIME, codes=", ".join(known)
            )
            raise ValueError(message)
        return codes

    @field_validator("risk")
    @classmethod
    def _is_a_cause(cls, text: str) -> str:
        code = text.strip().lower()
        if code not in DIAGNOSES:
            (nearest,) = get_close_matches(code, DIAGNOSES, n=1, cutoff=0)
            raise ValueError(_("no es el código de una causa; el más parecido es «{nearest}»", nearest=nearest))
        return code

    @field_validator("task", "reason")
    @classmethod
    def _is_written(cls, text: str) -> str:
        if not text.strip():
            raise ValueError(_("no puede quedar en blanco"))
        return text.strip()
