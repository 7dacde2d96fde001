"""Ask the user yes or no."""

import os
import sys

import click

from comun.config.settings import variable
from comun.i18n.language import _


def is_attended() -> bool:
    """Return whether someone can see and answer a question. A CI job or a background job may have a terminal too."""
    if not (sys.stdin and sys.stdin.isatty() and sys.stdout.isatty()) or variable("CI"):
        return False
    try:
        return sys.platform == "win32" or os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # it is not the controlling terminal, so reading it cannot stop this process
        return True


def ask_yes_or_no(question: str) -> bool:
    """The default is no. Raises click.Abort on Ctrl-C or at the end of the input."""
    answer: str = click.prompt(" ".join((question, _("[s/N]"))), default="n", show_default=False)
    return answer.strip().lower() in _("s si sí").split()
