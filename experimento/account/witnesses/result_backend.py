"""Read task states from a Celery result backend. Only JSON and the status column are read: nothing is unpickled."""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from comun import files
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import TIMEOUT
from comun.errors import ConfigurationError
from comun.http.conditions import parse_json
from comun.i18n.language import _
from comun.inputs.id_spelling import other_spellings
from comun.reasons import describe_error
from comun.text import clean
from experimento.account.evidence import TaskState
from experimento.sources.redis import connect_redis
from experimento.sources.sql import read_database, split_into_batches

KEY = "celery-task-meta-{id}"
TABLES = ("celery_taskmeta", "django_celery_results_taskresult")
_STATES = {"SUCCESS": TaskState.SUCCEEDED, "FAILURE": TaskState.FAILED, "REVOKED": TaskState.REVOKED}
_WORST_FIRST = (TaskState.FAILED, TaskState.REVOKED, TaskState.UNFINISHED, TaskState.SUCCEEDED)


class StoredResult(NamedTuple):
    """A stored result."""

    state: TaskState | None  # None: it is not JSON
    children: tuple[str, ...] = ()  # ids of the tasks that it published


BackendReader = Callable[[Collection[str]], Mapping[str, StoredResult]]


@dataclass(slots=True)
class ResultBackends:
    """An application's result backends. A missing result proves nothing: it may have expired or never been stored."""

    backends: list[tuple[str, BackendReader]]  # with their names
    doubts: list[str] = field(default_factory=list)  # from the latest call

    def __call__(self, ids: Collection[str], *, with_children: bool = False) -> dict[str, TaskState]:
        """Return the stored states. With `with_children`, return the worst state of each task and its descendants."""
        states: dict[str, TaskState] = {}
        self.doubts = []
        for name, backend in self.backends:
            results = dict(backend(ids))
            if with_children:  # no journal shows how the application spells these ids
                names = {
                    other: task_id for task_id in ids if task_id not in results for other in other_spellings(task_id)
                }
                results |= {names[other]: result for other, result in backend(names).items()} if names else {}
            queried_ids = set(ids)
            while with_children and (
                new_children := {child for parent in results.values() for child in parent.children} - queried_ids
            ):
                queried_ids |= new_children
                results |= backend(new_children)
            for task_id in ids:
                if (result := results.get(task_id)) and result.state:
                    state = _find_worst_state(task_id, results) if with_children else result.state
                    states[task_id] = min(state, states.get(task_id, state), key=_WORST_FIRST.index)
            if why := _explain_missing_results(results) if ids else "":
                self.doubts.append(_("testigo «{name}»: {why}", name=clean(name), why=why))
        return states


def _explain_missing_results(results: Mapping[str, StoredResult]) -> str:
    if any(result.state is None for result in results.values()):
        return _("hay resultados que no son JSON, y no se leen (result_serializer, result_compression)")
    if not results:
        return _(
            "no tiene el resultado de ninguna de las tareas: revise la dirección y el prefijo (global_keyprefix), o si "
            "caducaron (result_expires) o no se guardan (ignore_result)"
        )
    return ""


def _find_worst_state(task_id: str, results: Mapping[str, StoredResult]) -> TaskState:
    family = {task_id}
    unvisited = [task_id]
    while unvisited:
        children = set(results.get(unvisited.pop(), StoredResult(None)).children) - family
        family |= children
        unvisited += children
    return min(
        (results.get(name, StoredResult(None)).state or TaskState.UNFINISHED for name in family), key=_WORST_FIRST.index
    )


def make_redis_reader(address: BrokerAddress, key: str = "") -> BackendReader:
    """Read a Redis backend. `key` contains `{id}`, and defaults to Celery's key under the `global_keyprefix`."""

    def read(ids: Collection[str]) -> Mapping[str, StoredResult]:
        template = key or _get_key_prefix(address) + KEY
        results: dict[str, StoredResult] = {}
        with connect_redis(address) as client:
            for batch in split_into_batches(ids):
                stored = client.mget([template.replace("{id}", task_id) for task_id in batch])
                results |= {
                    task_id: _parse_result(raw) for task_id, raw in zip(batch, stored, strict=True) if raw is not None
                }
        return results

    return read


def _get_key_prefix(address: BrokerAddress) -> str:
    """Return the key prefix as the result backend builds it: unlike the broker, it adds a separator."""
    prefix: str = (address.connections(TIMEOUT)[0].transport_options or {}).get("global_keyprefix") or ""
    return f"{prefix}_" if prefix and prefix[-1] not in ":_-." else prefix


def make_folder_reader(folder: Path) -> BackendReader:
    """Read a file-system backend."""

    def read(ids: Collection[str]) -> Mapping[str, StoredResult]:
        try:
            stored = {path.name: path for path in folder.iterdir()}
            paths = {task_id: stored.get(KEY.replace("{id}", task_id)) for task_id in ids}
            return {task_id: _parse_result(files.read_bytes(path)) for task_id, path in paths.items() if path}
        except OSError as exc:
            raise ConfigurationError(describe_error(exc)) from exc

    return read


def make_database_reader(database: str, folder: Path, table: str = "", *, during_load: bool = False) -> BackendReader:
    """Read a database backend from `table`, by default from the Celery or django-celery-results table."""

    def read(ids: Collection[str], connection: Any) -> Mapping[str, StoredResult]:
        import sqlalchemy as sql  # noqa: PLC0415 a tenth of a second

        schema, _dot, table_name = table.rpartition(".")
        names = (table_name,) if table_name else TABLES
        present = [name for name in names if sql.inspect(connection).has_table(name, schema or None)]
        if not present:
            raise ConfigurationError(
                _("la base de datos de resultados no tiene la tabla {names}", names=clean(", ".join(names)))
            )
        results = {}
        for name in present:
            rows = sql.table(name, sql.column("task_id"), sql.column("status"), schema=schema or None)
            for batch in split_into_batches(ids):
                for task_id, status in connection.execute(sql.select(rows).where(rows.c.task_id.in_(batch))):
                    results[task_id] = StoredResult(_STATES.get(status, TaskState.UNFINISHED))
        return results

    return lambda ids: read_database(database, folder, partial(read, ids), during_load=during_load)


def _parse_result(raw: bytes | str) -> StoredResult:
    try:
        meta = parse_json(raw)
        return StoredResult(
            _STATES.get(meta["status"], TaskState.UNFINISHED), tuple(_parse_child_ids(meta.get("children")))
        )
    except ValueError, LookupError, TypeError, RecursionError:
        return StoredResult(None)


def _parse_child_ids(serialized: Any) -> Iterator[str]:
    """Yield the task ids in a list of `AsyncResult.as_tuple()`: `((id, parent), members of a group or None)`."""
    for (task_id, parent), members in serialized or ():
        yield from _parse_child_ids(members) if members is not None else [str(task_id)]
        yield from _parse_child_ids([parent] if parent else None)
