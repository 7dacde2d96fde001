"""Which faults run on native Windows. The others need POSIX signals and sessions, which WSL has."""

from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.catalogue import Fault
from experimento.supervision import windows

_PORTABLE_ACTIONS = ("nothing", "command", "set_receptor")


def is_supported(fault: Fault) -> bool:
    """Return whether this operating system can inject a fault into a system that is already running."""
    return not windows.IS_WINDOWS or fault.action in _PORTABLE_ACTIONS


def require_supported(fault: Fault, *, in_temporary_suite: bool = False) -> None:
    """Raise SuiteError if this operating system cannot inject a fault."""
    if not is_supported(fault):
        refuse_on_windows(fault.name)
    if in_temporary_suite and windows.IS_WINDOWS:
        message = _(
            "En Windows, la suite temporal solo funciona dentro de WSL: añada --here para inyectar «{name}» en la "
            "suite en marcha.",
            name=fault.name,
        )
        raise SuiteError(message)


def refuse_on_windows(name: str) -> None:
    """Raise SuiteError on Windows. `name` is a fault, a command or an option, as the user types it."""
    if windows.IS_WINDOWS:
        raise SuiteError(describe_refusal(name))


def describe_refusal(name: str) -> str:
    """Return the sentence that says that `name` needs WSL."""
    return _("En Windows, «{name}» solo funciona dentro de WSL.", name=name)
