"""`python -m experimento check` with an experiment file: follow one request through the system."""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from difflib import get_close_matches
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from rich.console import Console

from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.consumers import describe_problems
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.http.client import REDIRECTS, Response, parse_url
from comun.http.conditions import parse_json
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.installation import accounting_install_command, shell_join
from comun.store.role_errors import describe_errors
from comun.text import clean
from experimento.account.directory import may_stand_for_request
from experimento.account.effects import advise_on_other_ids, advise_on_task_ids
from experimento.account.evidence import Source
from experimento.account.outcomes import Account, Outcome, Reason
from experimento.account.structure import collect_end_times
from experimento.account.waiting import examine_queues
from experimento.causes.catalogue import DIAGNOSES
from experimento.causes.endings import describe_ending, describe_waits, format_outcome
from experimento.cli import extension
from experimento.cli.init_output import make_reporter
from experimento.cli.vary_offer import list_offered_fields, offer_to_vary
from experimento.discovery.call import iter_json_leaves
from experimento.discovery.redirect_pattern import build_pattern
from experimento.discovery.redirects import read_redirect
from experimento.discovery.repetition import advise_choosing_fields, list_likely_fields, warn_of_fixed_addresses
from experimento.discovery.toml_text import format_value
from experimento.exits import Exit
from experimento.faults.confirmation import Confirmation
from experimento.journal.siblings import Siblings
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.tasks import SECOND, Stage, Task, find_request
from experimento.journal.trace import Trace
from experimento.journal.worker_records import read_beats, read_workers
from experimento.judgement.fault_signs import HOW_TO_CONFIRM
from experimento.judgement.wording import explain_partly_read, explain_status_only
from experimento.output.terminal import echo, make_painter
from experimento.processes.pids import find_pids
from experimento.reports import account as render
from experimento.reports.value_counts import NO_VALUE_TITLES
from experimento.runs import trails
from experimento.runs.records import NoValue, Record, RequestOutcome
from experimento.stats.formatting import format_duration
from experimento.supervision import running, windows
from experimento.supervision.external_workers import read_consumers, read_errors, read_services
from experimento.system import suite
from experimento.system.containers import describe_unreadable_journals
from experimento.system.evidence import sources
from experimento.system.evidence.application import ApplicationEvidence, get_declared_longest
from experimento.system.evidence.delivery import wait_for_delivery
from experimento.system.file.scaffold import suggest_where
from experimento.system.file.schema import Process
from experimento.system.reading import System, read_system
from experimento.system.request.answers import Answer
from experimento.system.request.counted_value import names_credential
from experimento.system.request.http_request import get_header
from experimento.system.request.refusal_reason import RefusalKind, RefusalReason, read_refusal
from experimento.workload.client import fetch_one_answer
from experimento.workload.reachability import check_reachable

_MAX_QUOTED = 200  # characters of the response body to show
_MOST_REFUSALS = 10  # a system whose own fault is a 4xx on every other request gives so many in a row once in 1,024
_MAY_BE_OWN_FAULT = N_("Puede ser un fallo del propio sistema, así que esta petición no decide nada.")
CheckResult = tuple[bool | None, str]  # (passed, message); None is a warning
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
        if system.tables.own_faults:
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
    yield from _check_request(system, settings, wait) if system.has_load else _check_fault_tables(system, settings)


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
        yield None, _(_MAY_BE_OWN_FAULT)
        yield from _check_fault_tables(system, settings)
        return
    yield from results
    if has_failed:
        return
    body = response.body
    if system.tables.request.id is None and not system.tables.put.sends_id:  # a plain request: the response is all
        yield True, _("[put] {asked}: aceptada", asked=system.asked)
    else:
        yield True, _("[put] {asked}: aceptada, con el id {id}", asked=system.asked, id=record.id)
        if system.is_suite:
            yield from _follow_in_ledger(system, settings, record, wait)
        else:
            yield from _follow_in_application(system, settings, record, wait, published)
    if record.partly_read:
        yield None, _("Aviso: {warning}", warning=explain_partly_read(1))
    if record.no_value:
        yield None, _explain_uncounted_response(system.tables.request.count_by, record.no_value, body)
    if system.checks_status_only:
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
        yield from _check_unconfirmed_response(system, response)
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
    if system.tables.monitor is not None:
        yield from _check_monitor(system, settings)


def _check_monitor(system: System, settings: Settings) -> Iterator[CheckResult]:
    from experimento.faults import detection, own_faults, target  # noqa: PLC0415 only a file with [monitor] needs them

    scope = target.FaultScope(settings, system.file, system)
    own_names = [table.name for table in system.tables.own_faults]
    for name in own_names:
        try:
            yield from own_faults.check_logs(scope, scope.fault(name))
        except SuiteError as exc:
            yield False, f"[[fault]] {name}: {exc}"
    if not own_names or len(own_names) < len(system.tables.fault):
        passed, message = detection.check_monitor(scope)
        yield passed, f"[monitor] {message}"


def _check_confirmations(system: System) -> Iterator[CheckResult]:
    for table in system.tables.fault:
        if table.confirm_key:
            failure = Confirmation(table, system.folder).find_failure()
            yield not failure, f"[[fault]] {table.name}, {table.confirm_key}: " + (failure or _("funciona"))
        elif table.inject:
            message = _(
                "si ninguna petición, alarma o proceso de esta máquina muestra el fallo, el veredicto no será "
                "concluyente. Para evitarlo, {how}",
                how=_(HOW_TO_CONFIRM),
            )
            yield None, f"[[fault]] {table.name}: {message}"


def _check_unconfirmed_response(system: System, response: Answer) -> Iterator[CheckResult]:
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
    if not (system.checks_status_only and reason.shows_error):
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
    from experimento.processes.find import describe_shared_container, find_instances, require_instance  # noqa: PLC0415 slow to import
    from experimento.processes.restart_plan import plan_restart  # noqa: PLC0415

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


def _follow_in_ledger(system: System, settings: Settings, record: Record, wait: float) -> Iterator[CheckResult]:
    """Follow a request to the suite's own call center through its ledger."""
    running_suite = running.find(settings)
    ids = [record.id or ""]
    for problem in describe_problems(
        [consumers for consumers in read_consumers(running_suite) if not consumers.is_supervised]
    ):
        yield False, problem
    try:
        wait_for_delivery(running_suite, ids, longest=wait, console=Console(quiet=True))
        trail = next(iter(trails.read_ledger_trails(running_suite.logs_dir, ids).values()), None)
    except SuiteError as exc:
        yield False, f"[[witness]] {system.tables.witness[0].title}: {exc}"
        return
    if trail and trail.complete:
        elapsed = format_duration(trail.complete[-1] - record.intended)
        yield True, _("terminada en {time}, en {n} saltos", time=elapsed, n=len(trail.times))
    else:
        yield False, _("no terminó en {time}", time=spoken(wait))
        for problem in describe_errors(
            read_errors(running_suite), running_suite.processes, read_services(running_suite)
        ):
            yield False, problem


def _list_independent_tasks(system: System, name: str, published: Sequence[JournalEntry]) -> dict[str, str]:
    """Return the names, by id, of the tasks that were published during a request and lack its id."""
    if system.tables.app is None or system.tables.put.task:
        return {}
    events = [entry.event for entry in published]
    beats = {beat.process for beat in read_beats(system.journals)}
    siblings = Siblings({*system.tables.app.ignore}, set())
    found = siblings.select(events, Trace.of(name, published).tasks, beats, answered=len(events), closed=0)
    return {event.task: event.name for event in found}


def _follow_in_application(
    system: System, settings: Settings, record: Record, wait: float, published: Sequence[JournalEntry]
) -> Iterator[CheckResult]:
    """Follow a request through another system's journals, broker and witnesses. `published` preceded the response."""
    evidence = ApplicationEvidence(system, settings)
    tables = system.tables
    if tables.app is None and not tables.witness:
        yield None, _("ni [app] ni [[witness]]: solo se conocerá la respuesta de cada petición")
        return
    if why := describe_unreadable_journals(system):
        yield False, f"[app] {why}"
        return
    request_id = record.id or ""
    try:
        name = evidence.known_as([request_id], wait)[request_id]
        independent = _list_independent_tasks(system, name, published)
        evidence.aliases = dict.fromkeys(independent, name)
        account = evidence.account([name], wait)
    except (ConfigurationError, StoreUnavailable) as exc:
        yield False, str(exc)
        return
    request = account.request(name)
    tasks = account.own_tasks
    request_tasks = {task_id: task for task_id, task in tasks.items() if find_request(task_id, tasks) == request}
    ending = account.endings[request]
    on_loss = None if tables.own_faults else False  # to drop the work may be the system's own fault
    is_witnessed = bool(independent and tables.witness) and ending.fate.is_done
    if independent:
        yield True, _("[app] tareas sin el id de la petición: {tasks}. «diagnose --prove» las sigue, y «load» no",
                      tasks=clean(", ".join(dict.fromkeys(independent.values())), 500))  # fmt: skip
    if tables.app is not None and not request_tasks and ending.cause is not Stage.QUEUED and not is_witnessed:
        configured = tables.app.journals
        journals = configured if isinstance(configured, str) else ", ".join(configured)
        yield on_loss, _("[app] {journals}: ningún diario conoce «{id}»; {instead}", journals=journals,
                         id=name, instead=_hint_at_latest_request(account))  # fmt: skip
    is_done = ending.fate in (Outcome.DONE, Outcome.STARTED_TWICE)
    for doubt in account.doubts:
        if doubt.source is Source.BROKER and (doubt.only is None or not is_done):
            yield False, f"[app] {doubt.reason}"
    task_names = list(dict.fromkeys(task.name for task in request_tasks.values()))
    yield from _check_hops(system, task_names, on_loss=on_loss)
    yield from _check_witnesses(
        evidence, name, request, request_tasks, is_doubted=ending.cause is Reason.WITNESS_DOUBTED, on_loss=on_loss
    )
    times = collect_end_times(account, task_names).get(request)
    elapsed = format_duration(times[-1] - record.intended) if times else "—"
    if is_done and tables.witness and not request_tasks:
        yield True, _("terminada, según los testigos")
    elif is_done:
        total = len(request_tasks)
        message = ngettext(
            "terminada en {time}, en {n} tarea",
            "terminada en {time}, en {n} tareas",
            total,
            time=elapsed,
            n=count(total),
        )
        yield True, message
    else:
        cause = describe_ending(ending, account.tasks.get(ending.task))
        yield on_loss, f"{format_outcome(ending.fate, 1)}: {cause}"
        yield from ((on_loss, line) for line in _explain_wait(system, account, record.intended / SECOND))
        if tables.own_faults:
            yield None, _(_MAY_BE_OWN_FAULT)


def _check_witnesses(
    evidence: ApplicationEvidence,
    name: str,
    request: str,
    tasks: Mapping[str, Task],
    *,
    is_doubted: bool,
    on_loss: bool | None,
) -> Iterator[CheckResult]:
    """Ask each witness about a request that the client knows as `name`, and the journals as `request`.

    `on_loss` is the result for a witness that can be read, and does not know the request.
    """
    unknown = _("no conoce «{id}»", id=name)
    problems = list(evidence.silent(name, tasks))
    other_ids = [request]
    if len(tasks) == 1:
        other_ids += [task_id for task_id, task in tasks.items() if may_stand_for_request(task)]
    other_problems = {other: list(evidence.silent(other, tasks)) for other in other_ids if other != name}
    own_problems = dict(replace(evidence, aliases={}).silent(name, tasks)) if evidence.aliases else {}
    for index, table in enumerate(evidence.system.tables.witness):
        title, problem = problems[index]
        known_ids = [other for other, answers in other_problems.items() if answers[index] == (title, "")]
        label = f"[[witness]] {title}: "
        passed = on_loss if problem.startswith(unknown) else False
        if not problem:
            by_alias = _("la conoce solo por el id de una de esas tareas, así que «load» no podrá confirmarla")
            yield True, label + (by_alias if own_problems.get(title) else _("la conoce"))
        elif known_ids:
            yield True, label + _("la conoce como «{id}»", id=known_ids[0])
        elif request in tasks and not sources.reads_states(table):
            yield passed, f"{label}{problem.removesuffix('.')}. {advise_on_task_ids()}"
        elif is_doubted and problem == unknown:  # nothing else explains its silence
            yield passed, f"{label}{problem}. {advise_on_other_ids()}"
        else:
            yield passed, label + problem


def _check_hops(system: System, task_names: Sequence[str], *, on_loss: bool | None) -> Iterator[CheckResult]:
    for hop in system.tables.hop:
        if hop.task in task_names:
            yield True, f"[[hop]] {hop.task}"
        elif not hop.optional:
            yield (
                on_loss,
                _(
                    "[[hop]] {task}: no se observó esta tarea; tareas observadas: {seen}",
                    task=hop.task,
                    seen=", ".join(task_names) or "—",
                ),
            )


def _explain_wait(system: System, account: Account, sent_at: float) -> Iterator[str]:
    """Yield why the request is still under way, and the age of the oldest message in its queue.

    If no journal records that age, the age of this request is used.
    """
    if not account.of(Outcome.UNDER_WAY):
        return
    account = examine_queues(account, system.broker, longest=get_declared_longest(system))
    for finding in render.describe_findings(account):
        text = finding["text"]
        yield f"{DIAGNOSES[finding['diagnosis']].title}: {text['evidence']} {text['remedy']}"
    own_age = time.time() - sent_at
    queues = {queue: replace(wait, age=wait.age or own_age) for queue, wait in account.queues.items()}
    yield from describe_waits(replace(account, queues=queues))


def _hint_at_latest_request(account: Account) -> str:
    """Return a hint that names the journals' latest request, which shows the kind of id they use."""
    latest = max(account.sample.items(), key=lambda item: item[1].at, default=None)
    if latest is None:
        return _(
            "están vacíos: instale celery_accounting en el entorno de la aplicación ({command}) y arranque sus "
            "procesos con CELERY_LOADER=celery_accounting.loader:Loader",
            command=accounting_install_command(),
        )
    request = find_request(latest[0], account.sample)
    return _("la última petición que conocen es «{id}» (véase CELERY_ACCOUNTING_ID, o [request.known_as])", id=request)
