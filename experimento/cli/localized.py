"""click commands and options whose texts are translated when they are shown, not when their module is imported.

Mark each text with `N_`. A text with placeholders takes them from the option's `values`.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from comun.i18n.language import LANGUAGES, N_, OPTION, _

OPTIONS = N_("[OPCIONES]")  # placeholder in the usage line


class Translated:
    """An attribute that is set to a source text, and reads as its translation into the current language."""

    def __init__(self, source: str | None = None) -> None:
        self._source = source

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __set__(self, instance: object, source: str | None) -> None:
        vars(instance)[self._name] = source

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        source = getattr(instance, "__dict__", {}).get(self._name, self._source)
        return _(source, **getattr(instance, "values", {})) if source and isinstance(source, str) else source


class Option(click.Option):
    help: Any = Translated()
    metavar: Any = Translated()

    def __init__(self, *args: Any, values: Mapping[str, object] | None = None, **options: Any) -> None:
        self.values = values or {}
        super().__init__(*args, **options)

    def get_help_extra(self, ctx: click.Context) -> Any:
        """Leave out a number's limits, which its error message gives."""
        return {key: value for key, value in super().get_help_extra(ctx).items() if key != "range"}


class OptionWithTextDefault(Option):
    default: Any = Translated()


class Argument(click.Argument):
    metavar: Any = Translated()


class Command(click.Command):
    help: Any = Translated()
    short_help: Any = Translated()
    epilog: Any = Translated()
    options_metavar: Any = Translated()

    def __init__(self, *args: Any, options_metavar: str = OPTIONS, **options: Any) -> None:
        super().__init__(*args, options_metavar=options_metavar, **options)  # type: ignore[misc]


class Group(Command, click.Group):
    command_class = Command
    subcommand_metavar: Any = Translated()


option = partial(click.option, cls=Option)
argument = partial(click.argument, cls=Argument)


def command(name: str | None = None, cls: type[Command] = Command, **options: Any) -> Callable[[Any], Command]:
    return click.command(name, cls=cls, **options)


def was_given(name: str) -> bool:
    """Return whether the running command's parameter was on the command line."""
    return click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE


def list_arguments(name: str, *, without: str = "") -> list[str]:
    """Return the words that repeat the running command from any folder. `without` is an option to leave out."""
    ctx = click.get_current_context()
    words = [name]
    for param in ctx.command.params:
        if without in param.opts or not was_given(param.name or ""):
            continue
        value = ctx.params[param.name or ""]
        if isinstance(param, click.Option):
            words.append(max(param.opts, key=len))
        if not isinstance(value, bool):
            values = value if isinstance(value, tuple) else (value,)
            words += [str(item.absolute() if isinstance(item, Path) else item) for item in values]
    return words


def group(name: str | None = None, cls: type[Group] = Group, **options: Any) -> Callable[[Any], Group]:
    return click.group(name, cls=cls, **options)


# Declared for `--help` only: `language.start` removes a valid `--lang` from the arguments before click parses them.
lang = option(
    OPTION,
    type=click.Choice(LANGUAGES),
    expose_value=False,
    help=N_("Idioma, español o inglés; por omisión, el del entorno (LANG)."),
)
