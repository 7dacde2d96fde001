"""`python -m experimento check` with an experiment file: follow one request through the system."""

import time
from collections.abc import Iterator
from dataclasses import replace
from difflib import get_close_matches
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from comun.config.settings import Settings
from comun.errors import ConfigurationError, SuiteError
from comun.http.client import REDIRECTS, Response, parse_url
from comun.http.conditions import parse_json
from comun.i18n.language import _
from comun.installation import shell_join
from comun.text import clean
from experimento.cli import extension
from experimento.cli.check_delivery import MAY_BE_OWN_FAULT, CheckResult, follow_in_application, follow_in_ledger
from experimento.cli.check_measures import add_measure_checks
from experimento.cli.init_output import make_reporter
from experimento.cli.vary_offer import list_offered_fields, offer_to_vary
from experimento.discovery.call import iter_json_leaves
from experimento.discovery.redirect_pattern import build_pattern
from experimento.discovery.redirects import read_redirect
from experimento.discovery.repetition import advise_choosing_fields, list_likely_fields, warn_of_fixed_addresses
from experimento.discovery.toml_text import format_value
from experimento.exits import Exit
from experimento.faults.inject.confirmation import Confirmation
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.worker_records import read_workers
from experimento.judgement.fault_signs import HOW_TO_CONFIRM
from experimento.judgement.readings import advise_where
from experimento.judgement.wording import explain_partly_read, explain_status_only
from experimento.output.terminal import echo, make_painter
from experimento.processes.pids import find_pids
from experimento.reports.value_counts import NO_VALUE_TITLES
from experimento.runs.records import NoValue, Record, RequestOutcome
from experimento.stats.requirements import parse_requirement
from experimento.supervision import windows
from experimento.system import suite
from experimento.system.file.fault_tables import Process
from experimento.system.file.scaffold import suggest_where
from experimento.system.reading import System, read_system
from experimento.system.request.answers import Answer
from experimento.system.request.counted_value import names_credential
from experimento.system.request.error_marks import reads_error_marks
from experimento.system.request.http_request import get_header
from experimento.system.request.refusal_reason import RefusalKind, RefusalReason, read_refusal
from experimento.workload.client import fetch_one_answer
from experimento.workload.reachability import check_reachable

_MAX_QUOTED = 200  # characters of the response body to show
_MOST_REFUSALS = 10  # a system whose own fault is a 4xx on every other request gives so many in a row once in 1,024
_MARKS = {True: ("✓", "green"), False: ("✕", "red"), None: ("!", "yellow")}


def check_experiment(file: Path, wait: float) -> Exit:
    """Print one line per check, marked as passed or failed."""
    settings = Settings.load()
    paint = make_painter()
    all_passed = True
    has_warning = False
    system = read_system(file, suite.make_variable_lookup(settings), needs_load=False)
    warn_of_fixed_addresses(system, make_reporter())
    for passed, message in _run_checks(system, settings, wait):
        all_passed &= passed is not False
        has_warning |= passed is None
        echo(f"{paint(*_MARKS[passed])} {clean(message, 1_000)}")
    if offer_to_vary(system):
        return check_experiment(file, wait)
    if all_passed and has_warning and list_offered_fields(system):
        return Exit.MET  # the file may accept the refusal of a duplicate, so the offer is the next step
    name = shell_join(str(file))
    faults = _list_declared_faults(system)
    if not all_passed:
        echo(
            _(
                "El archivo no coincide con el sistema. Corríjalo y repita: python -m experimento check {file}",
                file=name,
            )
        )
    elif system.journals and system.has_load and (suggest := extension.find_hook("check")):
        suggest(file)
    elif not faults:
        echo(_("El archivo funciona. Para medirlo: python -m experimento load --experiment {file}", file=name))
    else:
        echo(_("El archivo funciona."))
    if all_passed and faults:
        arguments = shell_join(*faults, "--experiment", str(file))
        if system.tables.own_faults and not system.tables.monitor:
            echo(_("Para contar sus fallos:\npython -m experimento faults run {arguments}", arguments=arguments))
        elif system.tables.own_faults:
            echo(_("Para medir la detección:\npython -m experimento faults run {arguments}", arguments=arguments))
        else:
            echo(_("Para inyectar sus fallos:\npython -m experimento faults run {arguments}", arguments=arguments))
    return Exit.MET if all_passed else Exit.NOT_MET


def _list_declared_faults(system: System) -> list[str]:
    """Return the names of the `[[fault]]` tables. A file with a monitor and no faults gets one kill per process."""
    tables = system.tables
    offers_kills = tables.monitor and not windows.IS_WINDOWS
    kills = [f"{process.name}-kill" for process in tables.process] if offers_kills else []
    return [fault.name for fault in tables.fault] or kills


def _run_checks(system: System, settings: Settings, wait: float) -> Iterator[CheckResult]:
    yield True, _("{path}: válido", path=system.file)
    checks = _check_request(system, settings, wait) if system.has_load else _check_fault_tables(system, settings)
    yield from add_measure_checks(system, checks)


def _check_request(system: System, settings: Settings, wait: float) -> Iterator[CheckResult]:
    """Follow one request and, if it is accepted, check the faults too."""
    if system.tables.put.in_worker:
        yield _check_registered(system)
        yield from _check_fault_tables(system, settings)
        return
    check_reachable(system, system.timeout, wait)
    for number, step in enumerate(system.tables.setup, 1):
        label = f"[[setup]] {number} ({step.method} {clean(urlsplit(step.url).path) or '/'})"
        yield True, _("{step}: captura {names}", step=label, names=", ".join(step.capture)) if step.capture else label
    record, response, published = _send_request(system)
    results = list(_check_response(system, record, response))
    has_failed = any(passed is False for passed, _message in results)
    if has_failed and system.tables.own_faults and not _is_client_error(record):
        yield from ((passed or None, message) for passed, message in results)
        yield None, _(MAY_BE_OWN_FAULT)
        yield from _check_fault_tables(system, settings)
        return
    yield from results
    if has_failed:
        return
    body = response.body
    if not system.tables.has_request_ids:  # a plain request: the response is all
        yield True, _("[put] {asked}: aceptada", asked=system.asked)
    else:
        yield True, _("[put] {asked}: aceptada, con el id {id}", asked=system.asked, id=record.id)
        if system.is_suite:
            yield from follow_in_ledger(system, settings, record, wait)
        else:
            yield from follow_in_application(system, settings, record, wait, published)
    if record.partly_read:
        yield None, _("Aviso: {warning}", warning=explain_partly_read(1))
    if record.no_value:
        yield None, _explain_uncounted_response(system.tables.request.count_by, record.no_value, body)
    if record.success_if:
        guess = _("Ese valor es una suposición: ponga el de una respuesta correcta, o [] si esta no tiene esa clave.")
        yield None, f"[request] {record.reason}: {advise_where(record.success_if)}. {guess}"
    elif system.checks_status_only:
        checks_work = bool(system.tables.app or system.tables.witness)
        yield True, f"[request] {explain_status_only(suggest_where(body), checks_work=checks_work)}"
    yield from _check_fault_tables(system, settings)


def _send_request(system: System) -> tuple[Record, Answer, list[JournalEntry]]:
    """Send a request; return its record, its response and what the journals recorded meanwhile.

    A 404 may be the system's own fault or a mistake in the file. Only a mistake lasts, so the request is repeated.
    """
    for _attempt in range(_MOST_REFUSALS if system.tables.own_faults else 1):
        tail = JournalTail(system.journals)
        record, response = fetch_one_answer(system)
        if not _is_client_error(record):
            break
    return record, response, tail.read()


def _check_response(system: System, record: Record, response: Answer) -> Iterator[CheckResult]:
    is_accepted = record.outcome is RequestOutcome.ACCEPTED
    yield from _check_redirect(system, response, is_accepted=is_accepted)
    if is_accepted and record.id is not None:
        yield from _check_unconfirmed_response(system, record, response)
    else:
        yield from _explain_refusal(system, record, response)


def _is_client_error(record: Record) -> bool:
    is_4xx = HTTPStatus.BAD_REQUEST <= (record.code or 0) < HTTPStatus.INTERNAL_SERVER_ERROR
    return is_4xx and record.outcome is not RequestOutcome.ACCEPTED


def _explain_uncounted_response(pointer: str, why: NoValue, body: bytes) -> str:
    """Say that `count_by` finds no value in a response, and suggest the most similar pointer that does."""
    warning = _(
        "[request] count_by: {pointer} no señala ningún valor de esta respuesta ({why}).",
        pointer=pointer,
        why=_(NO_VALUE_TITLES[why]),
    )
    pointers = [leaf for leaf, _text in iter_json_leaves(parse_json(body, None)) if not names_credential(leaf)]
    similar = get_close_matches(pointer, pointers, n=1, cutoff=0.5)
    if not similar:
        return warning
    return f"{warning} " + _("Pruebe con {pointer}", pointer=similar[0])


def _check_registered(system: System) -> CheckResult:
    task = system.tables.put.task
    if any(task in worker.tasks and worker.is_alive is not False for worker in read_workers(system.journals)):
        return True, _("[put] {task}: un trabajador la tiene. Solo la prueba la ejecuta.", task=task)
    return False, _("[put] {task}: ningún trabajador en marcha la tiene", task=task)


def _check_fault_tables(system: System, settings: Settings) -> Iterator[CheckResult]:
    for process in system.tables.process:
        try:
            yield from _check_process(system, process)
        except SuiteError as exc:
            yield False, f"[[process]] {exc}"
    yield from _check_confirmations(system)
    if system.tables.monitor or system.tables.own_faults:
        yield from _check_monitor(system, settings)


def _check_monitor(system: System, settings: Settings) -> Iterator[CheckResult]:
    from experimento.faults.detect import detection, own_faults, request_faults  # few files need them
    from experimento.faults.target import ApplicationTarget

    target = ApplicationTarget(settings, system.file, system)
    own_names = [table.name for table in system.tables.own_faults]
    for name in own_names:
        try:
            yield from own_faults.check_logs(target, target.find_fault(name))
        except SuiteError as exc:
            yield False, f"[[fault]] {name}: {exc}"
        for text in system.tables.require.that:
            requirement = parse_requirement(text, system.hops, system.tables.measure_units)
            if why := request_faults.explain_unjudgeable(requirement, system.tables, name):
                yield None if len(system.tables.fault) > 1 else False, why  # it may be meant for another fault
    if system.tables.monitor and (not own_names or len(own_names) < len(system.tables.fault)):
        passed, message = detection.check_monitor(target)
        yield passed, f"[monitor] {message}"


def _check_confirmations(system: System) -> Iterator[CheckResult]:
    for table in system.tables.fault:
        if table.confirm_key:
            failure = Confirmation(table, system.folder).find_failure()
            yield not failure, f"[[fault]] {table.name}, {table.confirm_key}: " + (failure or _("funciona"))
        elif table.inject and system.tables.monitor:
            message = _(
                "una alarma del monitor basta para mostrar el fallo y medir su detección. confirm_url solo sirve si el "
                "fallo detiene esa dirección"
            )
            yield True, f"[[fault]] {table.name}: {message}"
        elif table.inject:
            message = _(
                "si ninguna petición ni ningún [[process]] muestra el fallo, el veredicto no será concluyente. Para "
                "evitarlo, {how}",
                how=_(HOW_TO_CONFIRM),
            )
            yield None, f"[[fault]] {table.name}: {message}"


def _check_unconfirmed_response(system: System, record: Record, response: Answer) -> Iterator[CheckResult]:
    """Look for a refusal in a response that the file accepts, if no journal or witness will confirm its work."""
    if system.tables.app or system.tables.witness:
        return
    if response.code in REDIRECTS and list_offered_fields(system):
        yield (
            None,
            _(
                "Nada confirma que la petición hiciera su trabajo. Un duplicado puede recibir esta misma redirección, "
                "y contará como aceptado."
            ),
        )
    reason = read_refusal(response, time.time())
    if not (system.checks_status_only and reads_error_marks(system.tables.request) and reason.shows_error):
        return
    if record.success_if and reason.kind is RefusalKind.OTHER:  # it gets the two lines that would decide
        return
    message = _("La respuesta muestra un error, y el archivo la contará como éxito: {answer}", answer=reason.describe())
    is_deliberate = (response.code or 0) >= HTTPStatus.BAD_REQUEST  # the file lists that status
    if reason.kind is RefusalKind.OTHER or is_deliberate:
        yield None, message
    else:
        yield False, f"[put] {system.asked}: {reason.describe()}. {_advise_on_refusal(system, reason)}"


def _advise_on_refusal(system: System, reason: RefusalReason) -> str:
    if reason.kind is RefusalKind.DUPLICATE and (system.tables.put.vary or not list_likely_fields(system)):
        return advise_choosing_fields(system)
    return reason.advise()


def _explain_refusal(system: System, record: Record, response: Answer) -> Iterator[CheckResult]:
    """Show why the request was not accepted, in the application's own words, and what to do about it."""
    why = record.reason or _("no lleva el id donde dice [request.id]")
    reason = read_refusal(response, time.time(), usual_redirect=system.tables.request.redirect)
    is_http = bool(system.tables.put.url)
    is_page = response.body.lstrip().startswith(b"<") or "html" in get_header(response.headers, "content-type")
    answer = clean(response.body.decode(errors="replace"), _MAX_QUOTED)  # JSON shows where the id really is
    if is_http and (reason.shows_error or is_page):
        answer = reason.words
    yield False, _("[put] {asked}: {why}. Respuesta: {answer}", asked=system.asked, why=why, answer=answer or "—")
    advice = _advise_on_refusal(system, reason)
    if not is_http or (not advice and reason.retry_after is None):
        return
    yield False, f"[put] {replace(reason, words='').describe()}. {advice}".strip()


def _check_redirect(system: System, answer: Answer, *, is_accepted: bool) -> Iterator[CheckResult]:
    """Show where a redirect leads, and warn if it is accepted although it may not be a success."""
    tables = system.tables
    try:
        redirect = read_redirect(Response(answer.code or 0, answer.headers, b"", url=parse_url(tables.put.url)))
    except ConfigurationError:  # a command or a task has no URL
        return
    if redirect is None:
        return
    yield is_accepted, f"[put] {redirect.describe()}"
    is_deliberate = tables.request.redirect and (tables.app or tables.witness)  # and the work itself is checked
    if not is_accepted or is_deliberate:
        return
    logins = system.session.login_paths
    if redirect.may_be_login or redirect.is_login(logins):
        warning = _(
            "Parece una página de inicio de sesión, y cuenta como éxito. Si la petición necesita una sesión, "
            "iníciela en un paso [[setup]]."
        )
    elif redirect.may_be_failure:
        warning = redirect.explain_risk()
    elif redirect.is_misdirected(tables.put.method):
        warning = _(
            "Esa redirección solo corrige la dirección, y cuenta como éxito. Ponga esa dirección en [put], y en "
            "«status» el código con que responda."
        )
    elif not (tables.request.checks_content or tables.request.id):
        warning = _(
            "Una redirección a cualquier otra página también contará como éxito. Añada: redirect = {pattern}",
            pattern=format_value(build_pattern(redirect, logins=logins)),
        )
    else:
        return
    yield None, f"[request] {warning}"


def _check_process(system: System, process: Process) -> Iterator[CheckResult]:
    """Find a `[[process]]`, and check what can be checked of its commands without running them. Raises SuiteError."""
    from experimento.processes.find import describe_shared_container, find_instances, require_instance  # slow to import
    from experimento.processes.restart_plan import plan_restart

    if windows.IS_WINDOWS:
        yield None, _("[[process]] {name}: en Windows, sus fallos solo funcionan dentro de WSL", name=process.name)
        return
    if process.has_commands:
        instances = [require_instance(system, process.name)]
        nodes = ", ".join(worker.node for worker in instances[0].workers) or "—"
        yield True, _("[[process]] {name}: en marcha; trabajadores: {nodes}", name=process.name, nodes=nodes)
        if why := describe_shared_container(instances[0]):
            raise SuiteError(why)
    else:
        pids = find_pids(process, system.folder, system.journals)
        instances = find_instances(system, process.name)
        yield True, _("[[process]] {name}: PID {pid}", name=process.name, pid=pids[0])
    if warning := next(filter(None, (instance.describe_spared_process() for instance in instances)), ""):
        yield None, f"[[process]] {warning}"
    if why := next(filter(None, (instance.describe_missing_wrapper() for instance in instances)), ""):
        yield False, f"[[process]] {why}"
    for instance in instances:
        plan_restart(instance, instance.read_environment())
