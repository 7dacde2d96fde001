"""Run the `inject` and `undo` commands of a `[[fault]]` table."""

import subprocess
import tempfile
from pathlib import Path

from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs.text_reader import decode_line
from comun.reasons import reason
from comun.secrets import mask
from comun.shell import running_command
from comun.text import SHOWN, clean
from experimento.system import shell

COMMAND_TIMEOUT = 120.0  # seconds for one command
_TAIL = 65_536  # bytes of a failed command's output that are searched for its last line


def run_fault_command(
    command: str, folder: Path, *, key: str, detached: bool = False, timeout: float = COMMAND_TIMEOUT
) -> None:
    """Run a shell command to completion. Raises SuiteError, which names the table's `key` and not the command.

    With `detached`, the programs that it leaves in the background outlive the experiment.
    """
    label = f"{key} ({mask(shell.get_program_name(command))})"
    # The output goes to a file: a pipe would stay open as long as a program that the command started.
    with tempfile.TemporaryFile() as output:
        try:
            with running_command(command, folder, detached=detached, stdout=output, stderr=output) as process:
                code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            message = _("{command} no terminó en {seconds} s; un servidor se arranca en segundo plano",
                        command=label, seconds=round(timeout))  # fmt: skip
            raise SuiteError(message) from None
        except OSError as exc:
            raise SuiteError(f"{label}: {reason(exc)}") from exc
        if code:
            output.seek(max(0, output.seek(0, 2) - _TAIL))
            # The tail may begin inside a secret, so only the end of a long line is shown.
            lines = mask(decode_line(output.read())).strip().splitlines()
            message = _("«{program}» terminó con el código {code}", program=label, code=code)
            raise SuiteError(f"{message}: {clean(lines[-1][-SHOWN:])}" if lines else message)
