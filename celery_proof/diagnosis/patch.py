"""The text to paste that removes an application's risks, written in the application's own spelling."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from celery_proof.diagnosis.deployment import Change, Scope
from comun.quoting import spell_export, spell_python_path_export
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact
from experimento.journal.workers import Configuration

_OPTIONS = "broker_transport_options"
_ANNOTATIONS = "task_annotations"
# Modules that the user is told to create.
_OWN_LOADER = "local_celery_loader"
_OWN_APP = "local_celery_app"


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


class _Block(NamedTuple):
    """The values to assign in one application."""

    known: Configuration
    settings: Mapping[str, object]
    options: Mapping[str, object]

    @property
    def names(self) -> set[str]:
        return {*self.settings, *([_OPTIONS] if self.options else ())}

    def write(self, variable: str = "", indent: str = "") -> tuple[str, ...]:
        """Return the assignments to the `Celery` object in `variable`, or without one those for a settings module."""
        known = self.known
        owner = f"{variable}.conf." if variable else ""
        lines = [f"{owner}{_spell(known, name)} = {_to_python(value)}" for name, value in sorted(self.settings.items())]
        if self.options:
            # The other options are never copied: they may be secrets, or differ between environments.
            name = _spell(known, _OPTIONS)
            others = f"**{owner}{_OPTIONS}, " if owner else f"**{name}, " if _OPTIONS in known.in_module else ""
            lines.append(f"{owner}{name} = {{{others}{_to_python(self.options)[1:]}")
        return tuple(indent + line for line in lines)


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
        yield from _place_block(configuration, _Block(known, settings, options))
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
        known = configuration or Configuration()
        queue = worker["queues"]
        app = f"{known.app_module}:{_get_variable(known)}" if _is_dotted_name(known.app_module) else "APP"
        command = f"celery -A {app} worker --pool=prefork --concurrency=1 --queues={queue} --hostname={queue}@%h"
        yield Snippet(Fact("in_shell"), (command,))


def _place_block(configuration: Configuration | None, block: _Block) -> Iterator[Snippet]:
    """Yield a block in the place that every process of the application reads, and that no upgrade overwrites."""
    known = block.known
    module = block.known.module
    fits_module = _is_dotted_name(module) and block.names.isdisjoint(known.in_code)
    if configuration is None:
        yield Snippet(Fact("in_unknown_spelling"), block.write("app"))
    elif fits_module and module not in known.installed:
        yield Snippet(Fact.of("in_module", module=module), block.write())
    elif fits_module and known.is_django:
        own = f"local_{module.replace('.', '_')}"
        place = Fact.of("in_own_module", installed=module, module=own)
        yield Snippet(place, (f"from {module} import *", *block.write()))
        yield _select_module("DJANGO_SETTINGS_MODULE", own)
    else:
        yield from _place_code(block)


def _place_code(block: _Block) -> Iterator[Snippet]:
    """Yield assignments to the `Celery` object.

    A module that only holds a factory's result, such as Flask's `make_celery.py`, may be imported by workers alone, so
    the block goes into the factory. If that module has settings of its own, they would win, so it gets the block too.
    """
    known = block.known
    own_sites = [site for site in known.sites if site.module not in known.installed]
    uses_module = bool(known.app_module) and (known.is_set_in_app_module or not known.sites)
    is_own_module = uses_module and known.app_module not in known.installed
    if len(own_sites) == 1 and _is_dotted_name((site := own_sites[0]).variable) and site.indent.isspace():
        place = Fact.of("in_function", module=site.module, function=site.function, line=str(site.line))
        yield Snippet(place, block.write(site.variable, site.indent))
    elif own_sites:
        functions = ", ".join(f"`{site.module}.{site.function}`" for site in own_sites)
        yield Snippet(Fact.of("in_factory", functions=functions), block.write("app"))
    elif known.sites or (uses_module and not is_own_module):
        yield from _override_package(block, known.sites[0].module if known.sites else known.app_module)
    elif not uses_module:
        yield Snippet(Fact("in_app"), block.write("app"))
    if is_own_module:
        yield Snippet(Fact.of("in_app_module", module=known.app_module), block.write(_get_variable(known)))


def _override_package(block: _Block, installed: str) -> Iterator[Snippet]:
    """Yield a module that changes an installed application: a loader, which needs no change to any command."""
    known = block.known
    if block.names.isdisjoint(known.beyond_loader) or not _is_dotted_name(known.app_module):
        lines: tuple[str, ...] = (
            "from celery_accounting import loader",
            "def Loader(app):",
            "    def override_settings(**_):",
            *block.write("app", " " * 8),
            "    def connect(then=app.on_init):",
            "        app.on_after_configure.connect(override_settings, weak=False)",
            "        then()",
            "    if app.on_after_configure:",
            "        connect(then=lambda: None)",
            "    else:  # Django's fixup asks for the loader before the signal exists",
            "        app.on_init = connect",
            "    return loader.Loader(app)",
        )
        yield Snippet(Fact.of("in_own_module", installed=installed, module=_OWN_LOADER), lines)
        yield _select_module("CELERY_LOADER", f"{_OWN_LOADER}:Loader")
    else:
        lines = (f"from {known.app_module} import {_get_variable(known)} as app", *block.write("app"))
        yield Snippet(Fact.of("in_own_module", installed=installed, module=_OWN_APP), lines)
        yield Snippet(Fact.of("in_publishers", module=_OWN_APP), (f"import {_OWN_APP}",))


def _select_module(variable: str, value: str) -> Snippet:
    lines = (spell_export(variable, value), spell_python_path_export())
    return Snippet(Fact("in_environment"), lines)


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
