"""The text to paste that removes an application's risks, written in the application's own spelling."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Change, Fact, Scope
from experimento.journal.workers import Configuration

_OPTIONS, _ANNOTATIONS = "broker_transport_options", "task_annotations"


@dataclass(frozen=True, slots=True)
class Snippet:
    """Lines to paste in one place. `patch_text.SENTENCES` describes each place."""

    place: Fact
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Patch:
    """The changes for all risks together."""

    snippets: tuple[Snippet, ...] = ()
    notes: tuple[Fact, ...] = ()  # where the timeout comes from, and any choice that is left to the user
    prices: tuple[Fact, ...] = ()  # the limits that the changed settings have and the present ones do not
    remaining: tuple[Diagnosis, ...] = ()  # the risks that no value removes


def write_settings(configuration: Configuration | None, changes: Iterable[tuple[str, Change]]) -> Iterator[Snippet]:
    """Yield the Python for one application's changes, each with its task, and any edits to make by hand."""
    known = configuration or Configuration()
    settings: dict[str, object] = {}
    options: dict[str, object] = {}
    tasks: dict[str, dict[str, object]] = {}
    for task, (scope, name, value) in changes:
        if scope is Scope.TASK:
            tasks.setdefault(task, {})[name] = value
        elif scope in (Scope.SETTING, Scope.OPTION):
            (settings if scope is Scope.SETTING else options)[name] = value
    can_annotate = configuration is not None and not known.has_annotations  # Celery applies only the first match
    if tasks and can_annotate:
        settings[_ANNOTATIONS] = tasks
    if settings or options:
        is_code = not _is_dotted_name(known.module) or any(
            name in known.in_code for name in (*settings, *([_OPTIONS] if options else ()))
        )
        owner = f"{_get_variable(known)}.conf." if is_code else ""
        lines = [f"{owner}{_spell(known, name)} = {_to_python(value)}" for name, value in sorted(settings.items())]
        if options:
            # The other options are never copied: they may be secrets, or differ between environments.
            name = _spell(known, _OPTIONS)
            others = f"**{owner}{_OPTIONS}, " if is_code else f"**{name}, " if _OPTIONS in known.in_module else ""
            lines.append(f"{owner}{name} = {{{others}{_to_python(options)[1:]}")
        yield Snippet(_locate(configuration, is_code=is_code), tuple(lines))
    for task, task_options in () if can_annotate else tasks.items():
        arguments = ", ".join(f"{name}={_to_python(value)}" for name, value in task_options.items())
        yield Snippet(Fact.of("in_task", task=task), (arguments,))


def write_services(configuration: Configuration | None, changes: Iterable[Change]) -> Iterator[Snippet]:
    """Yield the lines for the broker's configuration file, and the command of any worker to add."""
    values: dict[Scope, dict[str, object]] = {}
    for scope, name, value in changes:
        values.setdefault(scope, {})[name] = value
    if redis := values.get(Scope.REDIS):
        # A restart with a new `appendonly yes` would load an empty file instead of the snapshot.
        lines = [f"CONFIG SET {name} {value}" for name, value in redis.items()]
        yield Snippet(Fact("in_redis"), (*lines, "CONFIG REWRITE"))
    if rabbitmq := values.get(Scope.RABBITMQ):
        yield Snippet(Fact("in_rabbitmq"), tuple(f"{name} = {value}" for name, value in rabbitmq.items()))
        if milliseconds := rabbitmq.get("consumer_timeout"):
            yield Snippet(Fact("in_experiment"), (f'consumer_timeout = "{int(str(milliseconds)) // 1_000}s"',))
    if worker := values.get(Scope.WORKER):
        known, queue = configuration or Configuration(), worker["queues"]
        app = f"{known.app_module}:{_get_variable(known)}" if _is_dotted_name(known.app_module) else "APP"
        command = f"celery -A {app} worker --pool=prefork --concurrency=1 --queues={queue} --hostname={queue}@%h"
        yield Snippet(Fact("in_shell"), (command,))


def _locate(configuration: Configuration | None, *, is_code: bool) -> Fact:
    if configuration is None:
        return Fact("in_unknown_spelling")
    if not is_code:
        return Fact.of("in_module", module=configuration.module)
    return Fact.of("in_app_module", module=configuration.app_module) if configuration.app_module else Fact("in_app")


def _spell(configuration: Configuration, setting: str) -> str:
    """Return a setting's name. Only identifiers are taken from a worker's record, because the text becomes code."""
    name = configuration.names.get(setting, "")
    return name if name.isidentifier() else setting


def _get_variable(configuration: Configuration) -> str:
    return configuration.app_variable if configuration.app_variable.isidentifier() else "app"


def _is_dotted_name(text: str) -> bool:
    return all(part.isidentifier() for part in text.split("."))


def _to_python(value: object) -> str:
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_to_python(key)}: {_to_python(item)}" for key, item in value.items()) + "}"
    return json.dumps(value) if isinstance(value, str) and value.isascii() else ascii(value)
