"""The records of a run: one line an intended request in `records*.jsonl`, and the run's folder that holds them."""

import json
from collections.abc import Callable, Iterable, Mapping, Set
from datetime import datetime
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple, Self, TextIO, TypeVar

from comun import files, formats, run_names
from comun.errors import AccessDenied, ConfigurationError, SuiteError
from comun.i18n.language import N_, _
from comun.reasons import reason
from comun.text import clean
from experimento.runs import shape, stored_messages
from experimento.runs.models import Plan, RecordLine
from experimento.runs.shape import NUMBER  # noqa: F401 public under this module too
from experimento.runs.validation import WrongShape, validate

T = TypeVar("T")

NAME = run_names.NAME  # what a run may be called: no path, no tag, no hidden folder
NAME_RULE = _(
    "un nombre tiene de 1 a 64 letras, cifras, puntos, guiones o guiones bajos, y no empieza por punto ni guion"
)
RUNS = Path("runs")  # where the folders go unless one says otherwise
RECORDS = "records.jsonl"  # a run from several load machines has one `records-<worker>.jsonl` each
PLAN = "run.json"  # what was asked for, when it ran and how the generator fared
RECONCILIATION = "reconciliation.json"  # what `load` found when it reconciled the run's checks
VERSION = 2  # of all of a run's files, stated in PLAN; version 1 stored sentences instead of message codes
DECODER = json.JSONDecoder(object_hook=stored_messages.decode)
_NO_RECORD = N_("{path}, línea {number}: no es un registro ({why})")


class UnreadableRun(SuiteError):
    """Raised when a folder is not that of a run, or one of its files cannot be read."""


class Outcome(StrEnum):
    """How an intended request ended, as its client saw it; exactly one each."""

    ACCEPTED = "accepted"  # 200 with the id of a check, or 202
    REFUSED = "refused"  # any other answer, among them a 200 whose body names no check
    FAILED = "failed"  # no connection (`sent` is null), or it broke before the answer was complete
    UNKNOWN = "unknown"  # sent, and no answer within the time allowed: the check may exist


class Record(NamedTuple):
    """One intended request; times are microseconds since the epoch, UTC."""

    id: str | None  # of its check, as answered; a 503 may carry one too: that check may exist
    intended: int
    sent: int | None  # None: nothing was sent
    done: int | None
    outcome: Outcome
    code: int | None  # HTTP status, None without an answer
    reason: str | None = None  # why it was not accepted, for a person to read
    user: int | None = None  # of a closed load: which of its users asked
    client_limit: bool = False  # a limit of the load generator ended it: it is no evidence for or against the service
    lag: int = 0  # microseconds of its latency that the load generator caused; 0 if negligible

    @property
    def lateness(self) -> int:
        """Microseconds the generator itself was late, 0 if nothing was sent."""
        return 0 if self.sent is None else self.sent - self.intended

    @property
    def latency(self) -> int | None:
        """Microseconds from the intended time to the end."""
        return None if self.done is None else self.done - self.intended

    def to_line(self) -> str:
        """Return the record as a line of JSON; optional fields are left out when they have their default."""
        fields = self._asdict()
        for name, default in self._field_defaults.items():
            if fields[name] == default:
                del fields[name]
        if self.reason:
            fields["reason"] = stored_messages.encode(self.reason)
        return json.dumps(fields, ensure_ascii=False) + "\n"

    @classmethod
    def from_line(cls, line: str) -> Self:
        """Read a line back. Raises ValueError, KeyError or TypeError if it is no record."""
        fields = DECODER.decode(line)
        validate(fields, RecordLine)
        fields["outcome"] = Outcome(fields["outcome"])
        return cls(**fields)


def write(file: TextIO, records: Iterable[Record]) -> None:
    file.writelines(record.to_line() for record in records)


def read(run: Path) -> list[Record]:
    """Read every record file of a run, merged in the order of the intended times.

    A last line without its end, which a killed writer leaves, is ignored. Raises UnreadableRun.
    """
    paths = sorted(run.glob("records*.jsonl"))
    if not paths:
        raise UnreadableRun(_("{path}: no hay ningún archivo records*.jsonl", path=run))
    merged = [record for path in paths for record in _read_file(path)]
    return sorted(merged, key=lambda record: record.intended)


def _read_file(path: Path) -> list[Record]:
    *lines, _ = read_text(path).split("\n")
    return read_lines(path, lines, Record.from_line, _NO_RECORD)


def read_lines(path: Path, lines: Iterable[str], read_one: Callable[[str], T], refusal: str) -> list[T]:
    """Read the lines of one of the run's files. Raises UnreadableRun with the sentence `refusal` for another line."""
    found = []
    for number, line in enumerate(lines, 1):
        try:
            found.append(read_one(line))
        except (ValueError, KeyError, TypeError, RecursionError) as exc:
            raise UnreadableRun(_(refusal, path=path, number=number, why=_why(exc))) from exc
    return found


def _why(exc: Exception) -> str:
    """Say why JSON could not be taken for what it should be: Python's own words are for programmers."""
    if isinstance(exc, WrongShape):
        return str(exc)
    if isinstance(exc, json.JSONDecodeError):
        return _("no es JSON")
    if isinstance(exc, RecursionError):
        return _("anida demasiados niveles")
    return _("le falta algún campo, o tiene otros o con otros valores")


def make_folder(out: Path, name: str, now: datetime, *, is_run: bool = True) -> Path:
    """Make `<out>/<YYYYmmdd-HHMMSS>-<name>` and point `<out>/latest` at it if it is a run.

    A second run within the second gets `-2`. Where links are not allowed, `latest` is a file with the folder's name.
    Raises ConfigurationError if `out` cannot hold it, or the name could be a path or a tag.
    """
    if (valid := run_names.normalized(name)) is None:
        raise ConfigurationError(_("«{name}»: {rule}", name=clean(name, 64), rule=NAME_RULE))
    stem = f"{now:%Y%m%d-%H%M%S}-{valid}"
    number = 1
    while True:
        run = out / (stem if number == 1 else f"{stem}-{number}")
        try:
            run.mkdir(files.OWN_DIRECTORY, parents=True)
            break
        except FileExistsError:
            if not run.is_dir():
                raise ConfigurationError(_("--out {path}: no es una carpeta", path=out)) from None
            number += 1
        except OSError as exc:
            raise ConfigurationError(
                _("--out {path}: no se puede crear ahí una carpeta ({why})", path=out, why=reason(exc))
            ) from exc
    if is_run:
        _point_at(run)
    return run


def _point_at(run: Path) -> None:
    fresh = run.with_name(f".latest-{run.name}")  # replaced in one step: another run may do the same now
    try:
        fresh.symlink_to(run.name, target_is_directory=True)
    except OSError:
        files.replace(fresh, run.name + "\n")
    fresh.replace(run.with_name("latest"))


def find_folder(path: Path) -> Path:
    """Return the run's folder, following a `latest` that is a file. Raises UnreadableRun."""
    try:
        if path.name == "latest" and (path.is_symlink() or path.is_file()):
            name = str(path.readlink()) if path.is_symlink() else read_text(path).strip()
            if name in ("", "..") or Path(name).name != name:
                raise UnreadableRun(_("{path}: no señala ninguna carpeta que esté a su lado", path=path))
            path = path.parent / name
        if not path.is_dir():
            raise UnreadableRun(_("{path}: no existe esa carpeta de ejecución", path=path))
        return path.resolve()
    except OSError as exc:  # such as a name that is too long
        raise UnreadableRun(_("No se puede leer {what}.", what=files.in_words(exc))) from exc


def write_document(path: Path, document: Mapping[str, Any]) -> None:
    """Write a file of JSON. The two that are read again, in any language, store their messages as codes."""
    if path.name in (PLAN, RECONCILIATION):
        document = stored_messages.encode(dict(document))
    files.replace(path, json.dumps(document, ensure_ascii=False, indent=1) + "\n")


def read_document(path: Path, allowed: Mapping[str, Any]) -> dict[str, Any] | None:
    """Like `read_model`, for a shape as `shape.check` takes it."""
    return read_model(path, shape.to_model(allowed))


def read_model(path: Path, model: type[T]) -> T | None:
    """Read and validate a JSON file of a run. Return None if the file does not exist.

    Raises UnreadableRun if it is invalid or its version is above VERSION.
    """
    try:
        document = DECODER.decode(read_text(path))
        if isinstance(document, dict):  # before the shape, which a newer version may have changed
            formats.check_version(path, document.get("version"), VERSION)
        return validate(document, model)
    except FileNotFoundError:
        return None
    except formats.NewerFormat as exc:
        raise UnreadableRun(str(exc)) from exc
    except (KeyError, TypeError, ValueError, RecursionError) as exc:
        raise UnreadableRun(f"{path}: {_why(exc)}") from exc


def read_plan(run: Path) -> Plan:
    """Read what is known of the run besides its records; empty for a run of Locust alone. Raises UnreadableRun."""
    plan = read_model(run / PLAN, Plan) or Plan()
    if not all(len(window) == 2 and window[0] <= window[1] for window in plan.get("maintenance", ())):
        raise UnreadableRun(_("{path}: una ventana de mantenimiento no tiene principio y fin", path=run / PLAN))
    return plan


def read_text(path: Path) -> str:
    """Read one of the run's files. Raises FileNotFoundError, and UnreadableRun for any other reason."""
    try:
        return files.read_text(path)
    except FileNotFoundError:
        raise
    except OSError as exc:
        raise UnreadableRun(_("No se puede leer {what}.", what=files.in_words(exc))) from exc
    except UnicodeDecodeError as exc:
        raise UnreadableRun(_("{path}: no es texto en UTF-8", path=path)) from exc


def check_allowed(made: Iterable[Record]) -> None:
    """Raise AccessDenied if the service let nobody in: nothing can be judged then."""
    if is_denied(made):
        raise AccessDenied(
            _(
                "El monitor no deja entrar (401 o 403): no se emite veredicto. "
                "MONITOR_TOKEN debe ser el suyo, y solo se envía a la dirección de la propia suite."
            )
        )


def is_denied(made: Iterable[Record]) -> bool:
    """Tell whether every answer asked for a token, or did not take the one it was given.

    Among others, a 401 or 403 is a request that failed: an application may refuse one now and then.
    """
    return are_refusals({record.code for record in made if record.code is not None})


def are_refusals(codes: Set[int]) -> bool:
    """Tell the same by the codes of all answers."""
    return bool(codes) and codes <= {401, 403}
