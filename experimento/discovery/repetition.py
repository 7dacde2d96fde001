"""`init --vary`: choose the fields to vary, and observe whether the request then works twice."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from comun.errors import ConfigurationError
from comun.http.client import Response
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.secrets import MASK, is_secret
from comun.text import clean
from experimento.discovery.browsing import Browser, RequestRefused, read_reason
from experimento.discovery.observation import JournalObserver, RequestMatch
from experimento.discovery.redirect_pattern import build_pattern
from experimento.discovery.redirects import read_redirect
from experimento.discovery.reporter import Reporter
from experimento.journal.trace import Trace
from experimento.system.file.schema import Put
from experimento.system.reading import System
from experimento.system.request.refusal_reason import RefusalKind
from experimento.system.request.request_fields import (
    RequestField,
    format_choices,
    format_names,
    list_fields,
    list_names,
    select_fields,
)
from experimento.system.request.unique_fields import guess_unique_fields
from experimento.system.request.variation import list_fixed_addresses, plan_variation

AUTO = "auto"
_FEW_VALUES = 100_000  # a long load may use them up


class Attempt(NamedTuple):
    """What one request did."""

    response: Response
    match: RequestMatch | None  # None if no journal saw it
    whole: Trace  # with its independent tasks
    varied: Sequence[str] = ()  # its new values


def observe_attempt(
    observer: JournalObserver, response: Response, sent: Sequence[str], wait: float, report: Reporter
) -> Attempt:
    """Find an answered request in the journals, and wait for its tasks. One of the `sent` values may be its id."""
    match = observer.identify(response, sent, wait)
    if match is None:
        return Attempt(response, None, Trace([]))

    def announce_wait(tasks: Sequence[str]) -> None:
        report.doing(_("Esperando a {tasks}…", tasks=clean(", ".join(tasks))))

    return Attempt(response, match, observer.follow(match.name, wait, announce_wait, match.other_ids))


def list_likely_fields(system: System) -> list[RequestField]:
    """Return the fields that `--vary auto` chooses."""
    known_values = {field.text for step in system.tables.setup for field in list_fields(step, system.folder)}
    return guess_unique_fields(list_fields(system.tables.put, system.folder), known_values, system.tables.put.method)


def advise_choosing_fields(system: System) -> str:
    """Return a sentence that names `--vary FIELD` and lists the fields."""
    fields = format_choices(list_fields(system.tables.put, system.folder))
    return _(
        "Elija los campos únicos con «init --vary CAMPO», que puede repetirse, entre estos: {fields}.", fields=fields
    )


def choose_field_names(system: System, wanted: Sequence[str]) -> list[str]:
    """Return `[put] vary` with the arguments of `--vary` added to it. Raises ConfigurationError."""
    fields = list_fields(system.tables.put, system.folder)
    names = []
    for argument in wanted:
        is_one_name = argument in list_names(fields)  # which may have a comma
        names += [argument] if is_one_name else [name.strip() for name in argument.split(",")]
    chosen = select_fields(fields, system.tables.put.vary)
    chosen += select_fields(fields, [name for name in names if name not in (AUTO, "")])
    if AUTO in names:
        chosen += list_likely_fields(system)
    if not chosen:
        cause = _("Ningún campo parece una dirección de correo, un nombre de usuario, un slug o un código.")
        raise ConfigurationError(f"{cause} {advise_choosing_fields(system)}")
    return list_names(chosen)


def warn_of_fixed_addresses(system: System, report: Reporter) -> None:
    """Warn of the mail addresses that every request will carry as they are written."""
    if fields := list_fixed_addresses(system.tables.put, system.tables.put.vary, system.folder):
        report.missing(
            _(
                "La dirección de correo de {fields} no se varía: puede recibir un mensaje por cada petición.",
                fields=format_names(fields),
            )
        )


class Repetition:
    """Sends a request with varied fields. Methods raise ConfigurationError if it does not work."""

    def __init__(
        self, system: System, browser: Browser, observer: JournalObserver, wait: float, report: Reporter
    ) -> None:
        self._system = system
        self._browser = browser
        self._observer = observer
        self._wait = wait
        self._report = report
        put = system.tables.put
        _table, self._variation = plan_variation(put, put.vary, system.folder)
        self._varied_fields = [field for fields in self._variation.fields.values() for field in fields]
        self._is_first = True
        self._usual_redirect = system.tables.request.redirect

    def send(self, put: Put, request_id: str, possible_ids: Sequence[str] = ()) -> Attempt:
        """Send the request with new values, and follow its tasks."""
        values = self._variation.draw()
        if self._is_first:
            self._show_changes(values)
            warn_of_fixed_addresses(self._system, self._report)
            self._report.doing(
                _("Se envía dos veces, con valores distintos: {request}", request=clean(self._system.asked))
            )
        self._is_first = False
        self._observer.start()
        try:
            response = self._browser.send_varied(put, request_id, values)
        except RequestRefused as exc:
            if exc.reason.is_lockout:
                raise
            if exc.reason.is_unexplained_error:
                raise ConfigurationError(f"{exc}\n{self._advise_on_duplicate()}") from exc
            raise self._blame_fields(str(exc)) from exc
        samples = {field.text for field in self._varied_fields}
        sent = [text for text in (request_id, *possible_ids) if text and text not in samples]
        attempt = observe_attempt(self._observer, response, sent, self._wait, self._report)
        if attempt.match is None:
            self._check_without_tasks(response)
        elif redirect := read_redirect(response):  # a sign-up that works may lead to the login page
            self._usual_redirect = build_pattern(redirect, varied=list(values.values()))
        return attempt._replace(varied=list(values.values()))

    def compare(self, first: Attempt, second: Attempt) -> None:
        """Report that both requests did the same, and give `first` a place for its id that fits both."""
        if difference := _find_difference(first, second):
            raise self.make_error(difference, second.response)
        if first.match and second.match and first.match.place != second.match.place:
            first.match.place = {"task": _get_first_task(first)}  # the text around the id has a varied value
        if failures := first.whole.failures + second.whole.failures:  # it may be a race, which the proof will show
            self._report.missing(
                _(
                    "Las dos peticiones fueron aceptadas, pero falló {task} ({why}).",
                    task=clean(failures[0].name),
                    why=clean(failures[0].detail, 200),
                )
            )
        elif first.match:
            self._report.found(
                _("Funciona dos veces: las dos peticiones fueron aceptadas y publicaron las mismas tareas.")
            )
        else:
            self._report.missing(
                _("Las dos peticiones fueron aceptadas, pero ningún diario confirma que hicieran su trabajo.")
            )
        if fixed := self._list_fixed_fields():
            self._report.missing(
                _(
                    "No se varía {fields}. Si debe ser único, la aplicación pudo tratar las dos como duplicadas.",
                    fields=format_names(fixed),
                )
            )

    def make_error(self, why: str, response: Response) -> ConfigurationError:
        """Return the error for a request that did not work. After a lockout, it does not blame the fields."""
        reason = read_reason(response, self._usual_redirect)
        if not reason.is_lockout:
            return self._blame_fields(why)
        lines = [_("la aplicación no aceptó la petición: {why}", why=reason.describe()), reason.advise()]
        if reason.is_sent_to_login and self._list_fixed_fields():  # a repeated sign-up may also lead there
            lines.append(self._advise_on_duplicate())
        return ConfigurationError("\n".join(lines))

    def _list_fixed_fields(self) -> list[RequestField]:
        return [field for field in list_likely_fields(self._system) if field not in self._varied_fields]

    def _advise_on_duplicate(self) -> str:
        return _("Si resulta ser un duplicado: {advice}", advice=advise_choosing_fields(self._system))

    def _blame_fields(self, why: str) -> ConfigurationError:
        lines = [
            _(
                "Con valores nuevos en {fields}, la petición no funciona dos veces.",
                fields=format_names(self._varied_fields),
            ),
            why,
            _("Puede faltar un campo único, o sobrar uno que nombra algo que debe existir."),
            advise_choosing_fields(self._system),
            _("Si ese resultado es el correcto, escriba «vary» a mano en [put]."),
        ]
        return ConfigurationError("\n".join(lines))

    def _check_without_tasks(self, response: Response) -> None:
        redirect = read_redirect(response)
        if redirect and redirect.is_misdirected(self._system.tables.put.method):
            raise ConfigurationError(redirect.explain_correction())
        reason = read_reason(response, self._usual_redirect)
        has_journals = self._observer.has_server_journal() or self._system.tables.app is not None
        expects_task = has_journals and not self._observer.list_unattributed()
        is_refused = reason.shows_error and (reason.kind is not RefusalKind.OTHER or b"<form" in response.body)
        if not (expects_task or is_refused):
            return
        why = _("No se vio ninguna tarea: {answer}", answer=reason.describe())
        raise self.make_error(why, response)

    def _show_changes(self, values: dict[str, str]) -> None:
        for placeholder, shape in self._variation.shapes.items():
            fields = self._variation.fields[placeholder]
            names = format_names(fields)
            change = f"{clean(shape.sample, 80)} → {clean(values[placeholder], 80)}"
            if any(is_secret(field.title) for field in fields):
                change = MASK
            self._report.found(_("Se varía {fields}: {change}", fields=names, change=change))
            if shape.size < _FEW_VALUES:
                self._report.missing(
                    _(
                        "{fields} solo tiene {n} valores con esa forma, y después se repetirán. "
                        "Para más peticiones, use un valor más largo.",
                        fields=names,
                        n=count(shape.size),
                    )
                )


def _get_first_task(attempt: Attempt) -> str:
    trace = Trace.of(attempt.match.name, attempt.whole.entries) if attempt.match else attempt.whole
    return next(iter(trace.hops), "")


def _find_difference(first: Attempt, second: Attempt) -> str:
    """Return what shows that the second request did not do the work of the first, or ""."""
    redirect = read_redirect(first.response)
    pattern = build_pattern(redirect, varied=first.varied) if redirect else ""
    if first.response.status != second.response.status:
        answer = read_reason(second.response, pattern).describe()
        return _("La primera recibió {code}, y la segunda: {answer}", code=first.response.status, answer=answer)
    if not re.search(pattern, second.response.headers.get("Location", "")):
        return _("La segunda redirige a otra página.")
    if first.whole.unfinished or second.whole.unfinished:  # later tasks may still come
        has_same_tasks = _get_first_task(first) == _get_first_task(second)
    else:
        has_same_tasks = first.whole.hops.keys() == second.whole.hops.keys()
    if not has_same_tasks:
        return _(
            "La primera publicó {first}, y la segunda {second}.",
            first=clean(", ".join(first.whole.hops)) or "—",
            second=clean(", ".join(second.whole.hops)) or "—",
        )
    return ""
