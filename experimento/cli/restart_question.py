"""Ask the user about the variables that a restart can only take from this terminal."""

from collections.abc import Iterable

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean
from experimento.cli.questions import ask_if_attended, is_attended
from experimento.processes.restart_plan import preview_restarts
from experimento.system.reading import System


def confirm_borrowed_variables(system: System, process_names: Iterable[str]) -> None:
    """Raise ConfigurationError if the user says that one of these processes has other values than this terminal."""
    if not is_attended():
        return
    for restart in preview_restarts(system, process_names):
        if not restart.borrowed:
            continue
        name = restart.instance.process.name
        question = _(
            "«{name}» se reiniciará con los valores que esta terminal da a: {names}. Para no ver esta pregunta, "
            "empiece su «start» con «export {names};». ¿Lo arrancó con otro valor en alguna?",
            name=name,
            names=clean(" ".join(sorted(restart.borrowed)), 1_000),
        )
        if ask_if_attended(question):
            raise ConfigurationError(
                _("«{name}» no se detiene. Escriba al principio de su «start» «export NOMBRE=valor;».", name=name)
            )
