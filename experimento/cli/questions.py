"""Ask the user yes or no."""

import os
import select
import sys
import time

import click

from comun.config.settings import variable
from comun.i18n.language import _

_ANSWER_TIMEOUT = 30.0  # seconds; a script may run at a terminal that nobody watches
_KEY_POLL_INTERVAL = 0.05  # seconds


def is_attended() -> bool:
    """Return whether someone can see and answer a question. A CI job or a background job may have a terminal too."""
    if not (sys.stdin and sys.stdin.isatty() and sys.stdout.isatty()) or variable("CI"):
        return False
    try:
        return sys.platform == "win32" or os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # it is not the controlling terminal, so reading it cannot stop this process
        return True


def ask_yes_or_no(question: str, *, timeout: float | None = None) -> bool:
    """The default is no, also after `timeout` seconds. Raises click.Abort on Ctrl-C or at the end of the input."""
    click.echo(" ".join((question, _("[s/N]"))) + ": ", nl=False)
    if timeout is not None and not _wait_for_input(timeout):
        click.echo("n")
        return False
    answer: str = click.prompt("", default="n", show_default=False, prompt_suffix="")
    return answer.strip().lower() in _("s si sí").split()


def ask_if_attended(question: str) -> bool:
    """Ask a question that never blocks a script: the answer is no if nobody gives one. Raises click.Abort on Ctrl-C."""
    try:
        return is_attended() and ask_yes_or_no(question, timeout=_ANSWER_TIMEOUT)
    except click.Abort as exc:
        if not isinstance(exc.__context__, EOFError):
            raise
        click.echo()
        return False


def _wait_for_input(seconds: float) -> bool:
    """Return whether the user answers in time."""
    if sys.platform == "win32":  # there, `select` takes only sockets
        import msvcrt

        deadline = time.monotonic() + seconds
        while not msvcrt.kbhit() and time.monotonic() < deadline:
            time.sleep(_KEY_POLL_INTERVAL)
        return bool(msvcrt.kbhit())
    readable, _writable, _failed = select.select([sys.stdin], [], [], seconds)
    return bool(readable)
