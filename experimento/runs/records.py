"""Request records (`records*.jsonl`, one line per intended request), and file access for run folders."""

import json
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import contextmanager, suppress
from datetime import datetime
from enum import StrEnum
from http import HTTPStatus
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple, Self, TextIO

from comun import files, formats, run_names
from comun.errors import AccessDenied, ConfigurationError, SuiteError
from comun.i18n.language import N_, _
from comun.inputs.text_reader import TooLarge, refuse_if_out_of_memory
from comun.reasons import describe_error, reason
from comun.text import clean
from experimento.runs import stored_messages
from experimento.runs.models import RecordLine, RunPlan
from experimento.runs.validation import WrongShape, check_memory_for_models, validate

NAME = run_names.NAME  # valid run names: no paths, markup or hidden folders
NAME_RULE = N_(
    "un nombre tiene de 1 a 64 letras, cifras, puntos, guiones o guiones bajos, y no empieza por punto ni guion"
)
RUNS = Path("runs")  # default parent of the run folders
RECORDS = "records.jsonl"  # a run from several load machines has one `records-<worker>.jsonl` each
PLAN = "run.json"  # the requested load, its timing and the generator's health
RECONCILIATION = "reconciliation.json"  # the result of reconciling the run's checks
POINTER = "folder"  # beside the runs of one fault: the file that holds the path of the latest
FAULT_TIMES = "fault-times.json"  # only in a run with `count_by` and a single fault
VERSION = 2  # covers all files and is stored in PLAN; version 1 has sentences instead of message codes
ERROR_STATUSES = range(400, 600)
DECODER = json.JSONDecoder(object_hook=stored_messages.decode)
_ENCODER = json.JSONEncoder(ensure_ascii=False)  # `json.dumps` would make one for each record
_LINES_PER_CHECK = 1_000  # between checks of the free memory
_SURROGATE = re.compile("[\ud800-\udfff]")  # a byte that is not UTF-8, as in a path
_LONG_LINE = 500  # bytes
_NO_RECORD = N_("{path}, línea {number}: no es un registro ({why})")
GATEWAY_ERRORS = (HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT)  # the application may have accepted the request


class UnreadableRun(SuiteError):
    """Raised when a folder is not a run folder, or one of its files cannot be read."""


class RunTooLarge(UnreadableRun):
    """Raised when a file of a run exceeds its size limit or the available memory."""


class RequestOutcome(StrEnum):
    """The result of an intended request, as the client saw it."""

    ACCEPTED = "accepted"  # 200 with the id of a check, or 202
    REFUSED = "refused"  # any other response, including a 200 without a check id
    FAILED = "failed"  # no connection (`sent` is null), or it broke before the answer was complete
    UNKNOWN = "unknown"  # sent, and no answer within the time allowed: the check may exist


class ConnectionMode(StrEnum):
    """What a load does with an HTTP connection that could carry another request."""

    KEEP = "keep"  # it reuses it, as a browser or a connection pool does
    REPLACE = "replace"  # after two requests or more it opens another, up to 20 times a second, for a TCP balancer


class NoValue(StrEnum):
    """Why a request is not counted under a value of `[request] count_by`. Reports list the reasons in this order."""

    OTHER = "other"  # the run has too many different values to store or list this one
    NOT_SCALAR = "not_scalar"  # the pointer leads to an object or an array
    ABSENT = "absent"  # the body is JSON, and has nothing at the pointer
    NOT_JSON = "not_json"
    UNREAD = "unread"  # the client did not read the whole body
    UNRECORDED = "unrecorded"  # the record was merged from a load without `count_by`
    NO_RESPONSE = "no_response"


class Record(NamedTuple):
    """One intended request; times are microseconds since the epoch, UTC."""

    id: str | None  # check id in the response; a 503 may carry one too, and that check may exist
    intended: int
    sent: int | None  # None: nothing was sent
    done: int | None
    outcome: RequestOutcome
    code: int | None  # HTTP status, None without an answer
    reason: str | None = None  # why it was not accepted, or its mark of an error, for a person to read
    user: int | None = None  # the virtual user that sent it, in a closed load
    client_limit: bool = False  # a limit of the load generator ended it: it is no evidence for or against the service
    lag: int = 0  # microseconds of its latency that the load generator caused; 0 if negligible
    partly_read: bool = False  # it counts as accepted, but the client left before the end of the response
    value: str | None = None  # what `[request] count_by` points to in the response, masked and cut
    no_value: NoValue | None = None  # with `count_by`, why the response has no `value`
    excused: int = 0  # microseconds that are no latency: the load chose to reconnect, or to try expired credentials
    new_connection: bool = False  # it opened the replacement of a connection that the load had closed
    after_success: bool = False  # it failed on a connection that had carried an accepted request
    success_if: str | None = None  # it was accepted with a mark of an error, which this condition of `where` refuses

    @property
    def lateness(self) -> int:
        """The generator's delay in sending, in microseconds; 0 if nothing was sent."""
        return 0 if self.sent is None else self.sent - self.intended

    @property
    def latency(self) -> int | None:
        """Microseconds from the intended time to completion, without those that are excused."""
        return None if self.done is None else self.done - self.intended - (self.excused or 0)

    def to_line(self) -> str:
        """Return the record as a line of JSON; optional fields are left out when they have their default."""
        fields = self._asdict()
        for name, default in self._field_defaults.items():
            if fields[name] == default:
                del fields[name]
        if self.reason:
            fields["reason"] = stored_messages.encode(self.reason)
        return _ENCODER.encode(fields) + "\n"

    @classmethod
    def from_line(cls, line: str) -> Self:
        """Parse a line. Raises ValueError, KeyError or TypeError if it is not a record."""
        fields = DECODER.decode(line)
        validate(fields, RecordLine)
        fields["outcome"] = RequestOutcome(fields["outcome"])
        if fields.get("no_value") is not None:
            fields["no_value"] = NoValue(fields["no_value"])
        return cls(**fields)


def write_records(file: TextIO, records: Iterable[Record]) -> None:
    file.writelines(record.to_line() for record in records)


def read_records(run: Path) -> list[Record]:
    """Read and merge all record files of a run, ordered by intended time.

    An unterminated last line, as left by a killed writer, is ignored. Raises UnreadableRun.
    """
    paths = sorted(run.glob("records*.jsonl"))
    if not paths:
        raise UnreadableRun(_("{path}: no hay ningún archivo records*.jsonl", path=run))
    records_by_file = {path: _read_file(path) for path in paths}
    _refuse_copies(records_by_file)
    return sorted(chain.from_iterable(records_by_file.values()), key=lambda record: record.intended)


def _refuse_copies(records_by_file: Mapping[Path, list[Record]]) -> None:
    """Raise UnreadableRun if a request would count twice, as after copying a file to `records copy.jsonl`.

    Requests without an id can be equal by chance, so only a whole file of those is a copy.
    """
    seen: set[Record] = set()
    earlier_files: list[list[Record]] = []
    for path, file_records in records_by_file.items():
        identified = [record for record in file_records if record.id]
        expected_count = len(seen) + len(identified)
        seen.update(identified)
        if len(seen) < expected_count or (file_records and file_records in earlier_files):
            raise UnreadableRun(_("{path}: repite peticiones que ya constan. Quite la copia de la carpeta", path=path))
        earlier_files.append(file_records)


def _read_file(path: Path) -> list[Record]:
    with refuse_if_too_large(path):
        *lines, _ = read_text(path).split("\n")
        return read_lines(path, lines, Record.from_line, _NO_RECORD)


def read_lines[T](path: Path, lines: Iterable[str], read_one: Callable[[str], T], refusal: str) -> list[T]:
    """Parse each line with `read_one`. Raises UnreadableRun, formatted from `refusal`, at the first bad line."""
    parsed = []
    for number, line in enumerate(lines, 1):
        if number % _LINES_PER_CHECK == 0:
            check_memory_for_models(_LINES_PER_CHECK * _LONG_LINE)
        try:
            parsed.append(read_one(line))
        except (ValueError, KeyError, TypeError, RecursionError) as exc:
            raise UnreadableRun(_(refusal, path=path, number=number, why=_explain_error(exc))) from exc
    return parsed


def _explain_error(exc: Exception) -> str:
    """Explain a parsing error to the user, since Python's own messages are meant for programmers."""
    if isinstance(exc, WrongShape):
        return str(exc)
    if isinstance(exc, json.JSONDecodeError):
        return _("no es JSON")
    if isinstance(exc, RecursionError):
        return _("anida demasiados niveles")
    return _("le falta algún campo, o tiene otros o con otros valores")


def make_folder(out: Path, name: str, now: datetime, *, is_run: bool = True) -> Path:
    """Create `<out>/<YYYYmmdd-HHMMSS>-<name>` and, if `is_run`, point `<out>/latest` at it.

    A second run in the same second gets the suffix `-2`. On Windows or without symlinks, `latest` is a file with its
    name. Raises ConfigurationError if the name is invalid or the folder cannot be created.
    """
    if (valid_name := run_names.normalize(name)) is None:
        raise ConfigurationError(_("«{name}»: {rule}", name=clean(name, 64), rule=_(NAME_RULE)))
    stem = f"{now:%Y%m%d-%H%M%S}-{valid_name}"
    number = 1
    while True:
        run = out / (stem if number == 1 else f"{stem}-{number}")
        try:
            run.mkdir(files.OWN_DIRECTORY, parents=True)
            break
        except FileExistsError:
            if not run.is_dir():
                raise ConfigurationError(_("--runs {path}: no es una carpeta", path=out)) from None
            number += 1
        except OSError as exc:
            raise ConfigurationError(
                _("--runs {path}: no se puede crear ahí una carpeta ({why})", path=out, why=reason(exc))
            ) from exc
    if is_run:
        _update_latest_link(run)
    return run


def _update_latest_link(run: Path) -> None:
    latest = run.with_name("latest")
    if sys.platform == "win32":  # it renames nothing over a link to a folder, so there `latest` is always a file
        if latest.is_symlink():
            latest.unlink(missing_ok=True)
        files.replace(latest, run.name + "\n")
        return
    temporary = run.with_name(f".latest-{run.name}")  # renamed atomically: another run may be doing the same
    try:
        temporary.symlink_to(run.name, target_is_directory=True)
    except OSError:
        files.replace(temporary, run.name + "\n")
    temporary.replace(latest)


def find_folder(path: Path) -> Path:
    """Resolve the path of a run folder, following `latest` (a symlink or a file). Raises UnreadableRun."""
    try:
        if path.name == "latest" and (path.is_symlink() or path.is_file()):
            name = str(path.readlink()) if path.is_symlink() else read_text(path).strip()
            if name in ("", "..") or Path(name).name != name:
                raise UnreadableRun(_("{path}: no señala ninguna carpeta que esté a su lado", path=path))
            path = path.parent / name
        if not path.is_dir():
            with suppress(FileNotFoundError, NotADirectoryError, ValueError):
                path.stat()  # raises the other errors, which `is_dir` hides on newer Pythons
            raise UnreadableRun(_("{path}: no existe esa carpeta de ejecución", path=path))
        return path.resolve()
    except OSError as exc:  # such as a name that is too long
        raise UnreadableRun(_("No se puede leer {what}.", what=describe_error(exc))) from exc


def write_document(path: Path, document: Mapping[str, Any]) -> None:
    """Write a JSON file. PLAN and RECONCILIATION store messages as codes, to be read in any language."""
    has_messages = path.name in (PLAN, RECONCILIATION)
    encoded = stored_messages.encode(dict(document)) if has_messages else document
    text = json.dumps(encoded, ensure_ascii=False, indent=1)
    if has_messages:  # their models refuse a surrogate, so store the text of its escape
        text = _SURROGATE.sub(lambda match: rf"\\u{ord(match[0]):x}", text)
    files.replace(path, text + "\n")


def read_model[T](path: Path, model: type[T]) -> T | None:
    """Read and validate a JSON file of a run. Return None if the file does not exist.

    Raises UnreadableRun if it is invalid or its version is above VERSION.
    """
    try:
        with refuse_if_too_large(path):
            document = DECODER.decode(read_text(path))
            check_memory_for_models(path.stat().st_size)
        if isinstance(document, dict):  # check the version first: a newer one may have another model
            formats.check_version(path, document.get("version"), VERSION)
        return validate(document, model)
    except FileNotFoundError:
        return None
    except formats.NewerFormat as exc:
        raise UnreadableRun(str(exc)) from exc
    except (KeyError, TypeError, ValueError, RecursionError) as exc:
        raise UnreadableRun(f"{path}: {_explain_error(exc)}") from exc


def read_plan(run: Path) -> RunPlan:
    """Read `run.json`. The plan is empty if there is none, as after a plain Locust run. Raises UnreadableRun."""
    plan = read_model(run / PLAN, RunPlan) or RunPlan()
    if not all(len(window) == 2 and window[0] <= window[1] for window in plan.get("maintenance", ())):
        raise UnreadableRun(_("{path}: una ventana de mantenimiento no tiene principio y fin", path=run / PLAN))
    return plan


def read_text(path: Path) -> str:
    """Read a text file of a run. Raises FileNotFoundError, or UnreadableRun for any other failure."""
    limit = files.GROWING_LIMIT if path.suffix == ".jsonl" else files.STORED_LIMIT
    try:
        with refuse_if_too_large(path):
            return files.read_text(path, limit)
    except FileNotFoundError:
        raise
    except OSError as exc:
        raise UnreadableRun(_("No se puede leer {what}.", what=describe_error(exc))) from exc
    except UnicodeDecodeError as exc:
        raise UnreadableRun(_("{path}: no es texto en UTF-8", path=path)) from exc


@contextmanager
def refuse_if_too_large(path: Path) -> Iterator[None]:
    """Raise RunTooLarge if a file exceeds its limit or the memory, while it is read or parsed."""
    try:
        with refuse_if_out_of_memory(path):
            yield
    except TooLarge as exc:
        raise RunTooLarge(str(exc)) from exc


def count_accepted_statuses(made: Iterable[Record]) -> dict[str, int]:
    """Count the accepted requests by HTTP status, if `[request] status` has admitted an error; otherwise nothing."""
    codes = Counter(record.code for record in made if record.code and record.outcome is RequestOutcome.ACCEPTED)
    if not any(code in ERROR_STATUSES for code in codes):
        return {}
    return {str(code): number for code, number in codes.most_common()}


def check_allowed(made: Iterable[Record]) -> None:
    """Raise AccessDenied if the service denied every request, which leaves nothing to judge."""
    if is_denied(made):
        raise AccessDenied(
            _(
                "El monitor no deja entrar (401 o 403): no se emite veredicto. "
                "MONITOR_TOKEN debe ser el suyo, y solo se envía a la dirección de la propia suite."
            )
            + " "
            + _("Si la suite se arrancó en otra carpeta o máquina, ponga su dirección en MONITOR_HOST y MONITOR_PORT.")
            + " "
            + _("Con un archivo de experimento, revise sus credenciales o añada un paso [[setup]] que inicie sesión.")
        )


def is_denied(made: Iterable[Record]) -> bool:
    """Return whether every response was a 401 or 403.

    Mixed with other responses they count as ordinary failures, since an application may deny a request now and then.
    """
    return are_refusals({record.code for record in made if record.code is not None})


def are_refusals(codes: Set[int]) -> bool:
    """Return whether there are status codes and all of them are 401 or 403."""
    return bool(codes) and codes <= {401, 403}
