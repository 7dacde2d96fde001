"""`init --vary` without a curl command: vary the request of an existing experiment file.

The file may have been written from the answer to a duplicate. It then also gets the status, the tasks and the
processes that only a working request shows.
"""

import re
import uuid

from comun.config.settings import Settings, get_user_environment, variable
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import toml_reader
from comun.secrets import mask
from experimento.discovery.browsing import Browser, read_reason, to_answer
from experimento.discovery.draft import Draft
from experimento.discovery.from_curl import (
    DiscoveryRequest,
    choose_where,
    describe_application,
    refuse_login,
    report_missing_trace,
)
from experimento.discovery.observation import JournalObserver
from experimento.discovery.redirect_pattern import build_pattern
from experimento.discovery.redirects import read_redirect
from experimento.discovery.repetition import Attempt, Repetition, choose_field_names
from experimento.discovery.reporter import Reporter
from experimento.discovery.toml_editor import TomlEditor
from experimento.discovery.vault import Vault
from experimento.journal.trace import Trace
from experimento.runs.records import RequestOutcome
from experimento.system.file import env_file
from experimento.system.reading import System, parse_system
from experimento.system.request.answers import extract_value, is_accepting, read_answer
from experimento.system.request.request_fields import list_fields
from experimento.system.suite import make_variable_lookup


def vary_file(order: DiscoveryRequest, report: Reporter) -> tuple[str, str]:
    """Send the file's request twice. Return its new text, and the lines to append to its `env_file`.

    Raises ConfigurationError, or StoreUnavailable if the application does not answer.
    """
    lookup = make_variable_lookup(Settings.load())
    text = toml_reader.read(order.file)
    system = parse_system(text, order.file, lookup)
    if not system.tables.put.url:
        raise ConfigurationError(_("«{one}» necesita «{other}»", one="--vary", other="put.url"))
    editor = TomlEditor(text)
    names = choose_field_names(system, order.vary)
    if system.tables.put.vary:
        report.doing(_("--vary añade campos a los del archivo. Para quitar uno, bórrelo de «vary» en [put]."))
    if set(names) != set(system.tables.put.vary):
        editor.set_key("put", "vary", names)
        system = parse_system(editor.text, order.file, lookup)

    put = system.tables.put
    stored = env_file.read(system.folder / (system.tables.env_file or order.env_file.name))
    vault = Vault(lambda name: variable(name) or stored.get(name))
    environment = get_user_environment()
    observer = JournalObserver(put.url, [*order.journals, *system.journals], environment)
    browser = Browser(order.file, vault, report.doing)
    browser.resume(system)
    repetition = Repetition(system, browser, observer, order.wait, report)
    first = repetition.send(put, uuid.uuid4().hex)
    if first.match is None and not _fits_redirect(system, first):
        refuse_login(browser)
    if why := _explain_rejection(system, first):
        raise repetition.make_error(why, first.response)
    second = repetition.send(put, uuid.uuid4().hex)
    if why := _explain_rejection(system, second):
        raise repetition.make_error(why, second.response)
    repetition.compare(first, second)

    _update_response(editor, system, first, report)
    draft = Draft(system.folder, vault, environment, report.found, report.missing, observer.server)
    if first.match is None:
        report_missing_trace(observer, first.response.status, report, may_be_duplicate=False)
    elif system.tables.app is None:
        describe_application(order, first, observer, draft, report)
    _update_tasks(editor, system, first, draft, report)
    editor.add_missing_tables(draft.lines)
    if vault.values and not system.tables.env_file:
        editor.set_key("", "env_file", order.env_file.name)
    added = {name: value for name, value in vault.values.items() if name not in stored}
    return editor.text, env_file.format_variables(added)


def _fits_redirect(system: System, attempt: Attempt) -> bool:
    pattern = system.tables.request.redirect
    return bool(pattern and re.search(pattern, attempt.response.headers.get("Location", "")))


def _explain_rejection(system: System, attempt: Attempt) -> str:
    """Return why the file's `[request]` rejects a response, or "". A published task overrules status and redirect."""
    table = system.tables.request
    response = attempt.response
    if attempt.match or not table.redirect:
        table = table.model_copy(update={"status": (response.status,), "redirect": ""})
    outcome, _id, why = read_answer(to_answer(response), table, "any id", mask)
    if outcome is not RequestOutcome.REFUSED:
        return ""
    return f"[request] {why}. {read_reason(response).words}".strip()


def _update_response(editor: TomlEditor, system: System, attempt: Attempt, report: Reporter) -> None:
    """Make `[request]` accept the response to the working request."""
    table = system.tables.request
    redirect = read_redirect(attempt.response)
    has_new_status = not is_accepting(attempt.response.status, table)
    if has_new_status:
        _replace_request_key(editor, "status", [attempt.response.status], report)
    if redirect is None:
        editor.comment_out("request", "redirect")
        if not (table.where or table.text) and (where := choose_where(attempt.response)):
            _replace_request_key(editor, "where", where, report)
    elif (has_new_status or table.redirect) and not _fits_redirect(system, attempt):
        sent = [field.text for field in list_fields(system.tables.put, system.folder)]
        pattern = build_pattern(redirect, sent, system.session.login_paths, varied=attempt.varied)
        _replace_request_key(editor, "redirect", pattern, report)


def _update_tasks(editor: TomlEditor, system: System, attempt: Attempt, draft: Draft, report: Reporter) -> None:
    """Replace an id or hops that the working request does not have."""
    if attempt.match is None:
        return
    tables = system.tables
    if attempt.match.place and not _finds_id(system, attempt):
        _replace_request_key(editor, "id", attempt.match.place, report)
    whole = attempt.whole
    lacks_hop = any(hop.task not in whole.hops and not hop.optional for hop in tables.hop)
    if tables.app and lacks_hop and not (whole.unfinished or whole.failures):
        report.missing(_("La petición publica ahora otras tareas. Los [[hop]] anteriores quedan como comentarios."))
        editor.comment_out("hop")
        draft.add_hops(Trace.of(attempt.match.name, whole.entries), whole)


def _finds_id(system: System, attempt: Attempt) -> bool:
    tables = system.tables
    place = tables.request.id
    if place is None:
        return bool(tables.app or tables.witness)  # they know the request by its `{id}`
    if place.task:
        return place.task in attempt.whole.hops
    return bool(extract_value(to_answer(attempt.response), place.pointer, place.header, place.text))


def _replace_request_key(editor: TomlEditor, key: str, value: object, report: Reporter) -> None:
    editor.set_key("request", key, value)
    report.found(_("Se ajusta «{key}» en [request] a la petición que funciona.", key=key))
