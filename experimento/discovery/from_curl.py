"""From curl commands to the texts of an experiment file and its `env_file`."""

import json
import os
import re
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Any

from celery_accounting.event import Kind
from comun.config.settings import get_user_environment, variable
from comun.errors import ConfigurationError
from comun.http.client import Response
from comun.http.conditions import find_mismatch, parse_json
from comun.i18n.language import N_, _
from comun.inputs.variables import escape_literal
from comun.installation import accounting_install_command, shell_join
from comun.messages import DEADLINE
from comun.quoting import join_masked, spell_export
from comun.secrets import mask_url
from comun.text import clean
from experimento.discovery import curl, toml_text
from experimento.discovery.browsing import Browser, RequestRefused, read_reason
from experimento.discovery.call import Call, mark_reference
from experimento.discovery.draft import Draft
from experimento.discovery.observation import JournalObserver, RequestMatch
from experimento.discovery.redirect_pattern import build_pattern
from experimento.discovery.redirects import Redirect, read_redirect
from experimento.discovery.repetition import (
    Attempt,
    Repetition,
    advise_choosing_fields,
    choose_field_names,
    list_likely_fields,
    observe_attempt,
    warn_of_fixed_addresses,
)
from experimento.discovery.reporter import Reporter
from experimento.discovery.vault import Vault
from experimento.journal.trace import Trace
from experimento.judgement.wording import capitalise_first, explain_status_only
from experimento.processes import machine
from experimento.system.file import env_file
from experimento.system.file.scaffold import suggest_where
from experimento.system.file.schema import MARK
from experimento.system.file.success_flags import find_success_flags
from experimento.system.request.refusal_reason import RefusalKind, RefusalReason
from experimento.system.request.request_fields import RequestField
from experimento.system.request.request_values import RequestPart
from experimento.system.request.variation import plan_variation

_MAY_BE_PERIODIC = N_(
    "Si ninguna petición publica su tarea, como ocurre con una periódica, use --task NOMBRE en vez de --curl, y "
    "añada --force."
)
_LOADER = "celery_accounting.loader:Loader"
_PASSWORD_FIELD = re.compile(rb"""<input\b[^<>]*\btype\s*=\s*["']?password""", re.IGNORECASE)
_DUPLICATE_STATUSES = (400, 409, 422, 500)
_DEFAULT_WAIT = 60.0  # seconds
_DISTINCTIVE = 8  # characters from which a value of the request can be recognised as its id


@dataclass(frozen=True, slots=True)
class DiscoveryRequest:
    """The arguments of `init --curl`."""

    commands: Sequence[str]
    file: Path
    name: str
    wait: float = _DEFAULT_WAIT  # seconds
    journals: Sequence[Path] = ()
    broker: str = field(default="", repr=False)
    transport_options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    vary: Sequence[str] = ()  # names of fields, or `auto`

    @property
    def env_file(self) -> Path:
        return self.file.with_suffix(".env") if self.file.suffix != ".env" else self.file.with_suffix(".secrets.env")

    def name_curl_file(self, number: int) -> Path:
        """Return where a curl command with secrets waits for the next `init`."""
        return self.file.with_suffix(f".curl{number}.env")

    def list_options(self) -> list[tuple[str, str]]:
        """Return the options that say where to look and to write. They may hold secrets."""
        options = [("--journals", str(folder)) for folder in self.journals]
        if self.broker:
            options.append(("--broker", self.broker))
        if self.transport_options:
            options.append(("--transport-options", json.dumps(self.transport_options)))
        if self.wait != _DEFAULT_WAIT:
            options.append(("--wait", f"{self.wait:g}s"))
        return [*options, ("--out", str(self.file))]


class MayBeDuplicate(ConfigurationError):
    """Raised when a request is refused, and new values in some of its fields may help."""

    def __init__(self, message: str, fields: Sequence[RequestField], *, has_secrets: bool) -> None:
        super().__init__(message)
        self.fields = fields
        self.has_secrets = has_secrets


def discover(order: DiscoveryRequest, report: Reporter) -> tuple[str, str]:
    """Send the requests; return the texts of the file and of its `env_file`, which may be empty.

    Raises ConfigurationError, or StoreUnavailable if the application does not answer.
    """
    folder = order.file.resolve().parent
    environment = get_user_environment()
    vault = Vault(variable)
    *steps, put = _read_calls(order.commands, environment, folder, report)
    observer = JournalObserver(put.url, order.journals, environment)
    browser = Browser(order.file, vault, report.doing)
    pasted_values = [value.text for call in (*steps, put) for value in call.values()]
    for step in steps:
        browser.prepare(step)
        browser.set_up(step)
    browser.prepare(put)
    has_secrets = bool(browser.steps or vault.values)
    likely_fields = [] if order.vary else list_likely_fields(browser.build_system(put))
    try:
        attempt = _send_request(order, put, browser, observer, report)
        if attempt.match is None:  # with a task, any response is a success: a sign-up also leads to the login page
            _refuse_lockout(browser, attempt.response)
    except RequestRefused as exc:
        if likely_fields and _may_be_duplicate(exc.reason):
            raise MayBeDuplicate(str(exc), likely_fields, has_secrets=has_secrets) from exc
        if exc.reason.kind is RefusalKind.DUPLICATE:
            raise ConfigurationError(f"{exc}\n{advise_choosing_fields(browser.build_system(put))}") from exc
        raise
    response = attempt.response
    match = attempt.match
    request: dict[str, Any] = {"status": [response.status]}
    if redirect := read_redirect(response):
        request["redirect"] = build_pattern(redirect, pasted_values, browser.login_paths, varied=attempt.varied)
    draft = Draft(folder, vault, environment, report.found, report.missing, observer.server)
    if match is None:
        _refuse_wrong_address(order, put, redirect, may_hold_secrets=has_secrets)
        _warn_about_response(response, browser, report)
        is_duplicate = read_reason(response).kind is RefusalKind.DUPLICATE
        may_be_duplicate = is_duplicate or bool(likely_fields)
        report_missing_trace(observer, response.status, report, may_be_duplicate=may_be_duplicate)
        if is_duplicate and not likely_fields:
            report.missing(advise_choosing_fields(browser.build_system(put)))
    describe_application(order, attempt, observer, draft, report)
    where = {} if redirect else choose_where(response)
    comments = _explain_checks(attempt, where, report)
    if where:
        request["where"] = where
    if not where:
        _skip_redirects(put, browser, attempt, report)
    _move_private_values(put, browser, vault)
    lines = format_header(order, vault)
    for step in browser.steps:
        lines += toml_text.format_table("[[setup]]", step.table())
    lines += toml_text.format_table("[put]", put.table())
    lines += toml_text.format_table(
        "[request]", request | ({"id": match.place} if match and match.place else {}), comments
    )
    return "\n".join([*lines, *draft.lines, ""]), env_file.format_variables(vault.values)


def _move_private_values(put: Call, browser: Browser, vault: Vault) -> None:
    system = browser.build_system(put)
    _table, variation = plan_variation(system.tables.put, put.vary, system.folder)
    for step in browser.steps:
        vault.move_private_values(step)
    vault.move_private_values(put, {varied.text for fields in variation.fields.values() for varied in fields})


def choose_where(response: Response) -> dict[str, bool]:
    """Return the `where` for the booleans of a response that mean success; empty if it has none."""
    return find_success_flags(parse_json(response.body), is_deferred=response.status == HTTPStatus.ACCEPTED)


def _explain_checks(attempt: Attempt, where: Mapping[str, bool], report: Reporter) -> dict[str, str]:
    """Say what the file checks of a response. Return the comments of `[request]`, by key."""
    if read_redirect(attempt.response):
        return {"redirect": _("Otra redirección no cuenta como éxito. Amplíe la expresión si rechaza alguno.")}
    if where:
        conditions = clean(toml_text.format_value(where), 200)
        comment = _("Una respuesta solo cuenta como servida si cumple {where}.", where=conditions)
        report.found(comment)
        return {"where": comment}
    example = suggest_where(attempt.response.body)
    comment = capitalise_first(explain_status_only(example, checks_work=attempt.match is not None))
    (report.missing if attempt.match is None or example else report.found)(comment)
    return {"status": comment}


def _skip_redirects(put: Call, browser: Browser, attempt: Attempt, report: Reporter) -> None:
    """Send the request straight to where a 307 led it, unless an id confirms the response."""
    has_id = attempt.match and attempt.match.place
    if not has_id and browser.skip_redirects(put, attempt.response):
        _replace_fixed_id(put, attempt.match)
        report.found(_("«url» es el destino de la redirección: {url}", url=clean(mask_url(put.address), 300)))


def describe_application(
    order: DiscoveryRequest, attempt: Attempt, observer: JournalObserver, draft: Draft, report: Reporter
) -> None:
    """Add to the draft what the journals show about a request, if they saw it."""
    match = attempt.match
    if match is None:
        return
    report.found(_describe_match(match, attempt.response.status))
    if match.others:
        report.missing(_("Durante la petición también se publicó {tasks}. «diagnose --prove» sigue y hace caer "
                         "todas las tareas; «load» solo sigue la primera. Para unirlas, véase "
                         "CELERY_ACCOUNTING_ID en docs/es/accounting.md.",
                         tasks=clean(", ".join(dict.fromkeys(match.others)))))  # fmt: skip
    whole = attempt.whole
    trace = Trace.of(match.name, whole.entries)
    draft.add_application(trace, observer.folders, observer.given, order.broker, order.transport_options, whole=whole)
    if "task" in match.place and (match.is_late or draft.has_relay):
        match.place["within"] = f"{DEADLINE:g}s"
    if all(event.parent for event in trace.events(Kind.PUBLISHED)):
        report.missing(_("El servidor no lleva diario, así que no se verá si un mensaje se pierde antes de llegar "
                         "a un trabajador. {how}",
                         how=explain_enabling_journals(observer.server[:1])))  # fmt: skip


def _send_request(
    order: DiscoveryRequest, put: Call, browser: Browser, observer: JournalObserver, report: Reporter
) -> Attempt:
    """Send the request once, or twice with `--vary`, and return what the first one did."""
    possible_ids = [
        value.text for value in put.values() if len(value.text) >= _DISTINCTIVE and value.place is not RequestPart.BODY
    ]
    if not order.vary:
        warn_of_fixed_addresses(browser.build_system(put), report)
        observer.start()
        attempt = observe_attempt(observer, browser.send(put, ""), possible_ids, order.wait, report)
        _replace_fixed_id(put, attempt.match)
        return attempt
    put.vary = choose_field_names(browser.build_system(put), order.vary)
    system = browser.build_system(put)
    repetition = Repetition(system, browser, observer, order.wait, report)
    first = repetition.send(system.tables.put, "", possible_ids)
    if first.match is None:
        refuse_login(browser)
    _replace_fixed_id(put, first.match)
    second = repetition.send(browser.build_system(put).tables.put, uuid.uuid4().hex)
    repetition.compare(first, second)
    return first


def _replace_fixed_id(put: Call, match: RequestMatch | None) -> None:
    """Put `{id}` where the request sends its own id. A fixed one would make all requests one."""
    if match and not match.place:
        put.rewrite(lambda value: mark_reference(MARK) if value.text == match.name else None)


def _may_be_duplicate(reason: RefusalReason) -> bool:
    if reason.kind is RefusalKind.OTHER:
        return reason.status in _DUPLICATE_STATUSES
    return reason.kind is RefusalKind.DUPLICATE or reason.is_sent_to_login  # as a sign-up does, new or not


def format_header(order: DiscoveryRequest, vault: Vault) -> list[str]:
    """Return the lines of the experiment file that precede its tables."""
    lines = [_("# Este archivo lo escribió la orden «init». La orden «check» lo comprueba con una petición.")]
    lines.append(f"name = {toml_text.format_value(order.name)}")
    if vault.values:
        lines.append(f"env_file = {toml_text.format_value(order.env_file.name)}")
    return lines


def _read_calls(commands: Sequence[str], environment: Mapping[str, str], folder: Path, report: Reporter) -> list[Call]:
    """Parse the commands, with their paths relative to the experiment file's `folder`. Raises ConfigurationError."""
    calls, unused = curl.parse_commands(commands, environment.get, Path.cwd())
    if unused:
        report.doing(_("Opciones de curl que aquí no tienen efecto: {options}", options=clean(", ".join(unused))))
    if any(value.text == MARK for value in calls[-1].values()):
        report.doing(_("«{mark}» se envía tal cual. Para que cada petición lleve un id nuevo, cambie {escape} por "
                       "{mark} en el archivo.", mark=MARK, escape=escape_literal(MARK)))  # fmt: skip
    for call in calls:
        call.body_file = call.body_file and machine.make_relative(Path(call.body_file), folder)
        for upload in (upload for upload in call.uploads if "path" in upload):
            upload["path"] = machine.make_relative(Path(upload["path"]), folder)
    return calls


def _refuse_lockout(browser: Browser, response: Response) -> None:
    """Raise ConfigurationError if a status of success hides a missing session or a rate limit."""
    refuse_login(browser)
    if read_reason(response).is_limit_page:
        raise browser.refusal(response)


def refuse_login(browser: Browser) -> None:
    """Raise ConfigurationError if the request's last redirect clearly leads to a login page."""
    if not browser.redirects:
        return
    redirect = browser.redirects[-1]
    if redirect.is_correction or not redirect.is_login(browser.login_paths):
        return
    lines = [
        _("La aplicación rechaza la petición con {code}: {answer}", code=redirect.status, answer=redirect.address),
        _("Parece una página de inicio de sesión."),
        browser.advise_on_login(),
        _(
            "Si esa redirección es el éxito, como tras un registro, los diarios deben ver su tarea. O escriba el "
            "archivo a mano, con esto en [request]:"
        ),
        f"status = [{redirect.status}]",
        f"redirect = {toml_text.format_value(build_pattern(redirect))}",
    ]
    raise RequestRefused("\n".join(lines), RefusalReason(RefusalKind.SESSION, redirect.status, is_sent_to_login=True))


def _refuse_wrong_address(
    order: DiscoveryRequest, put: Call, redirect: Redirect | None, *, may_hold_secrets: bool
) -> None:
    """Raise ConfigurationError if a redirect only says where the request should have gone."""
    if redirect and redirect.is_misdirected(put.method):
        command = "" if may_hold_secrets else _correct_command(order, put.address, redirect)
        raise ConfigurationError(redirect.explain_correction(command))


def _warn_about_response(response: Response, browser: Browser, report: Reporter) -> None:
    """Warn if the response that the file will accept may not be a success."""
    reason = read_reason(response)
    if redirect := read_redirect(response):
        report.missing(redirect.explain_risk())
    elif find_mismatch(choose_where(response), parse_json(response.body)):
        report.missing(_("La respuesta indica un fallo. «check» fallará hasta que la petición funcione."))
    elif reason.shows_error:
        warning = _(
            "La respuesta muestra un error, y el archivo la contará como éxito: {answer}", answer=reason.describe()
        )
        report.missing(warning if reason.kind is RefusalKind.DUPLICATE else f"{warning} {reason.advise()}".strip())
    elif _PASSWORD_FIELD.search(response.body) or any(followed.may_be_login for followed in browser.redirects):
        report.missing(
            _(
                "La respuesta parece una página de inicio de sesión, y el archivo la contará como éxito. Si la "
                "petición necesita una sesión, ponga antes la del inicio de sesión en otro --curl."
            )
        )


def _correct_command(order: DiscoveryRequest, address: str, redirect: Redirect) -> str:
    """Return the `init` command with the redirect's target for `address`; "" if it cannot be shown whole."""
    pasted = order.commands[-1].strip()
    without_scheme = re.escape(address.partition("://")[2])
    pattern = re.compile(rf"""(?<![^\s'"])(?:https?://)?{without_scheme}(?![^\s'"?#^])""")
    is_plain_address = re.fullmatch(r"[\w:/.%~-]+", redirect.address)  # it needs no quotes, and nothing is masked
    if len(pattern.findall(pasted)) != 1 or not is_plain_address or order.transport_options:
        return ""
    options = [("--curl", pattern.sub(redirect.address, pasted))]
    options += [("--vary", name) for name in order.vary]
    options += order.list_options()
    words = [word for option in options for word in option]
    if order.file.exists() or order.env_file.exists():
        words.append("--force")
    arguments = shell_join(*words)
    return _("python -m experimento init {arguments}", arguments=arguments) if join_masked(*words) == arguments else ""


def _describe_match(match: RequestMatch, status: int) -> str:
    if "task" in match.place:
        return _("Respuesta {code}, sin un id que conozcan los diarios: cada petición tomará el de la tarea que "
                 "publique.", code=status)  # fmt: skip
    if not match.place:
        return _("Respuesta {code}. El id va en la petición, y cada una llevará uno nuevo.", code=status)
    location = match.place.get("json") or match.place.get("header") or _("el texto")
    return _(
        "Respuesta {code}, con el id {id} en {place}", code=status, id=clean(match.name, 80), place=clean(location, 80)
    )


def report_missing_trace(observer: JournalObserver, status: int, report: Reporter, *, may_be_duplicate: bool) -> None:
    """Warn that no journal shows the request. That is no problem for a plain HTTP service."""
    if observer.may_be_celery():
        report.missing(_explain_missing_trace(observer, status, may_be_duplicate=may_be_duplicate))
        report.missing(_(_MAY_BE_PERIODIC))
    else:
        report.found(_("Respuesta {code}. Si hay tareas Celery detrás, vea docs/es/accounting.md.", code=status))


def _explain_missing_trace(observer: JournalObserver, status: int, *, may_be_duplicate: bool) -> str:
    """Explain why no journal shows the request, and how to change that."""
    opening = _(
        "Respuesta {code}, pero ningún diario vio la petición: el archivo solo medirá las respuestas.", code=status
    )
    has_journal = observer.has_server_journal()
    if entries := observer.list_unattributed():
        folders = dict.fromkeys(machine.make_relative(entry.folder, Path.cwd()) for entry in entries)
        cause = _("Entretanto se publicó {tasks} en {folders}, pero no se sabe si por esta petición. No lleva su id ni "
                  "lo publicó el servidor que respondió, así que no se escribe ningún [[process]]. Si es su "
                  "aplicación, tras un proxy, en un contenedor o con un outbox, repita con --force y --journals "
                  "CARPETA. Si no lo es, a la suya le faltan los diarios.",
                  tasks=clean(", ".join(dict.fromkeys(entry.event.name for entry in entries)), 200),
                  folders=clean(", ".join(folders), 200))  # fmt: skip
    elif has_journal:
        cause = _("El servidor lleva diario, y no anotó ninguna tarea.")
    elif observer.has_received():
        cause = _("Los trabajadores llevan diario, pero el servidor no, y la respuesta no tiene el id de la tarea.")
    elif observer.own_folders:
        cause = _("O esta petición no publica ninguna tarea, o el servidor no lleva diario.")
        has_journal = may_be_duplicate  # the likelier cause; `--vary` will show which it is
    else:
        cause = _("No se encontró ningún diario; si están en otra carpeta, indíquela con --journals.")
    if has_journal:
        return f"{opening} {cause}"
    return f"{opening} {cause} {explain_enabling_journals([*observer.server[:1], *observer.nearby])}"


def explain_enabling_journals(processes: Sequence[machine.LocalProcess]) -> str:
    """Return the exact lines that enable the journal in these processes."""
    pythons = {
        str((process.cwd or Path()) / program)
        for process in processes
        for program in process.words[:1]
        if "python" in Path(program).name and os.sep in program
    }
    installs = [accounting_install_command(python) for python in sorted(pythons)]
    settings = {"CELERY_LOADER": _LOADER, "CELERY_ACCOUNTING_DIR": str(Path.cwd() / machine.JOURNALS)}
    exports = [spell_export(name, value) for name, value in settings.items()]
    lines = "".join(f"\n    {line}" for line in (*(installs or [accounting_install_command()]), *exports))
    return _("Active los diarios en el entorno de la aplicación, reinicie su servidor y sus trabajadores, y repita con "
             "--force:{lines}", lines=lines)  # fmt: skip
