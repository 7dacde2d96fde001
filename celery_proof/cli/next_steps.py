"""Tell the user of `init` and `check` how to diagnose the application."""

from pathlib import Path

from comun.config.settings import variable
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.installation import shell_join
from experimento.faults.inject.support import describe_refusal
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import select_current_workers
from experimento.output.terminal import echo
from experimento.supervision import windows
from experimento.system.reading import read_system


def suggest_after_check(file: Path) -> None:
    name = shell_join(str(file))
    echo(_("El archivo funciona. Para ver sus riesgos: python -m experimento diagnose --experiment {file}", file=name))
    if not windows.IS_WINDOWS:
        _suggest_proof(file)


def suggest_after_init(file: Path) -> None:
    if windows.IS_WINDOWS:
        echo(describe_refusal("diagnose --prove"))
        return
    _suggest_proof(file)
    echo(_("Añada --overlaps para probar también dos ejecuciones a la vez."))
    if not _has_pauses(file):
        echo(
            _(
                "En un entorno de pruebas, arranque la aplicación con CELERY_ACCOUNTING_PAUSES=1: cada prueba se "
                "ahorra dos reinicios. No use esa variable en producción."
            )
        )


def _has_pauses(file: Path) -> bool:
    """Return whether the running workers of an experiment file are known to have pauses."""
    try:
        journals = read_system(file, variable).journals
    except ConfigurationError:  # the file needs a variable that the user has yet to set
        return False
    workers = select_current_workers(read_workers(journals))
    return bool(workers) and all(worker.can_pause for worker in workers)


def _suggest_proof(file: Path) -> None:
    command = _(
        "python -m experimento diagnose --experiment {path} --prove --severity high", path=shell_join(str(file))
    )
    echo(_("Después, en un entorno de pruebas, vea qué hay que corregir: {command}", command=command))
