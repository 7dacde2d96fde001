"""Choose the fix of a finding: its remedy, the call to show, and the line to change."""

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.ranking import RankedFinding
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import list_lines, name_effect
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes.catalogue import Remedy

# The remedies whose first sentence is long, or is no instruction.
_SHORT_REMEDIES = {
    # Work that is repeated.
    Remedy("outlast_wait"): N_("Haga que la marca dure más que los reintentos"),
    Remedy("mark_each_item"): N_("Marque cada elemento al enviarlo, y salte los marcados"),
    Remedy("task_per_effect"): N_("Use una tarea por efecto, o salte los ya hechos"),
    Remedy("skip_second_message"): N_("Reserve antes el trabajo, de forma atómica"),
    Remedy("keep_key"): N_("Envíe una `Idempotency-Key` fija"),
    Remedy("send_idempotency_key"): N_("Envíe una `Idempotency-Key` fija, y marque el trabajo después"),
    Remedy("keep_address"): N_("Use la misma URL en cada intento"),
    Remedy("narrow_retry"): N_("Reintente solo los errores que descartan el efecto"),
    Remedy("unique_key"): N_("Dé a la fila una clave única, o condicione la escritura"),
    Remedy("fixed_name"): N_("Escriba bajo un nombre fijo, o salte lo ya hecho"),
    Remedy("choose_mail"): N_("Elija entre perder el correo y repetirlo"),
    Remedy("separate_mail"): N_("Envíe el correo al final, desde otra tarea"),
    Remedy("accept_repeat"): N_("Haga que la segunda ejecución dé por bueno lo ya hecho"),
    Remedy("let_retry_pass"): N_("Ponga antes `except Retry: raise`"),
    # Work that stops halfway.
    Remedy("outbox"): N_("Guarde el trabajo pendiente en un outbox"),
    Remedy("defer_to_outbox"): N_("Guarde el trabajo pendiente en un outbox"),
    Remedy("add_each_amount"): N_("Sume cada elemento en la transacción que lo marca"),
    Remedy("continue_batch"): N_("Capture el error dentro del bucle, y siga"),
    # A claim that turns the next run away.
    Remedy("outlast_lock"): N_("Haga caducar el bloqueo y reintente, o ponga la marca al final"),
    Remedy("release_on_failure"): N_("Tras un fallo, restaure el estado o libere el bloqueo"),
    Remedy("name_owner"): N_("Guarde el id de la tarea en la reserva"),
    Remedy("resume_claim"): N_("Deje que otra ejecución siga desde ese estado"),
    Remedy("mark_last"): N_("Marque el trabajo como hecho solo al final"),
    Remedy("redo_in_sweeper"): N_("Haga que la tarea periódica repita el trabajo"),
    # An error that is handled badly.
    Remedy("surface_error"): N_("Propague el error, o guarde el fallo"),
    Remedy("record_failure"): N_("Guarde el fallo, o deshaga la escritura anterior"),
    Remedy("retry_write"): N_("Reintente solo esa escritura"),
    Remedy("move_out_of_receiver"): N_("Pase ese efecto del receptor a una tarea"),
    Remedy("retry_with_key"): N_("Reintente sin repetir el efecto, o guarde el fallo"),
    Remedy("retry_safely"): N_("Añada el error a `autoretry_for`, sin repetir lo ya hecho"),
    Remedy("retry_in_handler"): N_("En el `except`, reintente el resto o deshaga lo hecho"),
    Remedy("fix_handler"): N_("Corrija esa línea; tras un error de SQL, haga antes un rollback"),
    Remedy("outlast_retries"): N_("Haga que `expires` dure más que los reintentos"),
    # Two runs at once.
    Remedy("lock_before_check"): N_("Bloquee o reserve el trabajo antes de comprobarlo"),
    Remedy("lock_atomically"): N_("Compruebe y tome el bloqueo en un solo paso"),
    Remedy("release_own_lock"): N_("Libere el bloqueo solo en la ejecución que lo tomó"),
    Remedy("update_in_place"): N_("Calcule el valor en el servidor, o bloquee la fila"),
    Remedy("write_before_publishing"): N_("Confirme esa escritura antes de publicar"),
    # Doubts.
    Remedy("check_by_hand"): N_("Compruebe a mano lo que quedó"),
    Remedy("check_unseen_data"): N_("Compruebe a mano lo que quedó"),
    Remedy("add_witness"): N_("Añada un `[[witness]]` que cuente los efectos"),
    Remedy("check_commit"): N_("Compruebe que la tarea se publica tras el commit"),
    # Settings.
    Remedy("task_late_ack"): N_("Quite `acks_late=False` de la tarea"),
    Remedy("task_reject_on_lost"): N_("Quite `reject_on_worker_lost=False` de la tarea"),
    Remedy("append_only"): N_("Ponga `appendonly yes` en Redis"),
    Remedy("shorter_visibility"): N_("Reduzca `visibility_timeout`"),
    Remedy("visibility_above_eta"): N_("Aumente `visibility_timeout`, o cambie una ETA lejana por una tarea periódica"),
    Remedy("visibility_above_run"): N_("Aumente `visibility_timeout`"),
    Remedy("visibility_above_wait"): N_("Aumente `visibility_timeout`"),
    Remedy("consumer_timeout"): N_("Aumente el `consumer_timeout` de RabbitMQ"),
    Remedy("longer_grace"): N_("Alargue el periodo de gracia del despliegue"),
    Remedy("atomic_delivery"): N_("Use RabbitMQ, o reenvíe las peticiones sin terminar"),
}
_FIXED_IN_CALL = (Mechanism.RETRIED_CALL, Mechanism.CALL_IN_DOUBT, Mechanism.MOVED_UPLOAD)  # by a header or a URL


def choose_remedy(finding: RankedFinding) -> Remedy:
    """Return the one remedy that a finding shows, which is normally that of its main harm."""
    verdict = finding.main_verdict
    if verdict.risk and verdict.diagnosis.cause.is_observed:  # publishing after the commit ends all its harms
        return verdict.risk.remedy
    if finding.main_harm:
        return finding.main_harm.remedy
    if verdict.risk:
        return verdict.risk.remedy
    return verdict.diagnosis.remedy


def shorten_remedy(remedy: Remedy) -> str:
    """Return a remedy in a few words without a full stop, such as "Publish after the commit"."""
    if remedy in _SHORT_REMEDIES:
        return _(_SHORT_REMEDIES[remedy])
    first_sentence = remedy.text.partition(". ")[0]
    return first_sentence.removesuffix(".")


def locate_fix(report: DiagnosisReport, finding: RankedFinding) -> str:
    """Return the `file:line` to change; "" for a setting, or if no line was recorded.

    That is the task's own line, and not that of a wrapper such as `sql()`. If that line leads to other effects too, as
    `run_import()` does, the first line that leads only to this one follows it: "tasks.py:9 → imports.py:51".
    """
    harm = finding.main_harm
    overlap = harm.row.overlap if harm and harm.row else None
    if overlap and overlap.foreign_release:  # the line that deletes another run's lock
        return clean(overlap.foreign_release, 300)

    path = choose_main_path(report, finding)
    if not path:
        return ""
    other_paths = [lines for lines in map(list_lines, report.request_effects) if not set(path).issubset(lines)]
    shared_lines = {line for lines in other_paths for line in lines}
    own_lines = [line for line in path if line not in shared_lines]
    if harm and harm.mechanism in _FIXED_IN_CALL:  # a key goes where the request is built, so look from the inside
        own_lines.reverse()
    task_line = path[0]
    return clean(" → ".join(dict.fromkeys([task_line, *own_lines[:1]])), 300)


def choose_main_path(report: DiagnosisReport, finding: RankedFinding) -> list[str]:
    """Return the source lines of the call to show: the first that is no bookkeeping, or else the very first."""
    paths = finding.paths
    if not paths:
        return []
    first_path = paths[0]
    if harm := finding.main_harm:
        if not harm.is_error:  # after a crash before a progress message, show the mail that was lost with it
            paths += map(list_lines, harm.effects)
        elif harm.gap and first_path == list_lines(harm.gap):
            return first_path  # a line that fails is the one to fix, whatever it does

    bookkeeping_paths = _list_bookkeeping_paths(report)
    for path in paths:
        if path and path not in bookkeeping_paths:
            return path
    return first_path


def _list_bookkeeping_paths(report: DiagnosisReport) -> list[list[str]]:
    """Return the source lines of each bookkeeping effect, except files, since a lock file may cause the harm."""
    effects = [effect for effect in report.request_effects if effect.kind is not EffectKind.FILE]
    return [list_lines(effect) for effect in effects if name_effect(effect.kind, effect.target) in report.bookkeeping]
