"""Read task states from a Celery result backend. Only JSON and the status column are read: nothing is unpickled."""

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from comun import files
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.id_spelling import other_spellings
from comun.text import clean
from experimento.account.brokers.address import BrokerAddress
from experimento.account.brokers.connection import TIMEOUT
from experimento.account.evidence import State
from experimento.account.witnesses.databases import redis_at, slices, sql_connection

KEY = "celery-task-meta-{id}"
TABLES = ("celery_taskmeta", "django_celery_results_taskresult")
_STATES = {"SUCCESS": State.SUCCEEDED, "FAILURE": State.FAILED, "REVOKED": State.REVOKED}
_WORST_FIRST = (State.FAILED, State.REVOKED, State.UNFINISHED, State.SUCCEEDED)


class Result(NamedTuple):
    """A stored result."""

    state: State | None  # None: it is not JSON
    children: tuple[str, ...] = ()  # ids of the tasks that it published


Backend = Callable[[Collection[str]], Mapping[str, Result]]


@dataclass(slots=True)
class Results:
    """An application's result backends. A missing result proves nothing: it may have expired or never been stored."""

    backends: list[tuple[str, Backend]]  # with their names
    doubts: list[str] = field(default_factory=list)  # from the latest call

    def __call__(self, ids: Collection[str], *, with_children: bool = False) -> dict[str, State]:
        """Return the stored states. With `with_children`, return the worst state of each task and its descendants."""
        states: dict[str, State] = {}
        self.doubts = []
        for name, backend in self.backends:
            results = dict(backend(ids))
            if with_children:  # no journal shows how the application spells these ids
                names = {
                    other: task_id for task_id in ids if task_id not in results for other in other_spellings(task_id)
                }
                results |= {names[other]: result for other, result in backend(names).items()} if names else {}
            asked = set(ids)
            while with_children and (more := {child for one in results.values() for child in one.children} - asked):
                asked |= more
                results |= backend(more)
            for task_id in ids:
                if (result := results.get(task_id)) and result.state:
                    state = _of_family(task_id, results) if with_children else result.state
                    states[task_id] = min(state, states.get(task_id, state), key=_WORST_FIRST.index)
            if why := _doubt(results) if ids else "":
                self.doubts.append(_("testigo «{name}»: {why}", name=clean(name), why=why))
        return states


def _doubt(results: Mapping[str, Result]) -> str:
    if any(result.state is None for result in results.values()):
        return _("hay resultados que no son JSON, y no se leen (result_serializer, result_compression)")
    if not results:
        return _(
            "no tiene el resultado de ninguna de las tareas: revise la dirección y el prefijo (global_keyprefix), o si "
            "caducaron (result_expires) o no se guardan (ignore_result)"
        )
    return ""


def _of_family(task_id: str, results: Mapping[str, Result]) -> State:
    family, waiting = {task_id}, [task_id]
    while waiting:
        children = set(results.get(waiting.pop(), Result(None)).children) - family
        family |= children
        waiting += children
    return min((results.get(name, Result(None)).state or State.UNFINISHED for name in family), key=_WORST_FIRST.index)


def in_redis(address: BrokerAddress, key: str = "") -> Backend:
    """Read a Redis backend. `key` contains `{id}`, and defaults to Celery's key under the `global_keyprefix`."""

    def read(ids: Collection[str]) -> Mapping[str, Result]:
        template = key or _prefix(address) + KEY
        results: dict[str, Result] = {}
        with redis_at(address) as client:
            for part in slices(ids):
                stored = client.mget([template.replace("{id}", task_id) for task_id in part])
                results |= {task_id: _parsed(raw) for task_id, raw in zip(part, stored, strict=True) if raw is not None}
        return results

    return read


def _prefix(address: BrokerAddress) -> str:
    """Return the key prefix as the result backend builds it: unlike the broker, it adds a separator."""
    prefix: str = (address.connections(TIMEOUT)[0].transport_options or {}).get("global_keyprefix") or ""
    return f"{prefix}_" if prefix and prefix[-1] not in ":_-." else prefix


def in_folder(folder: Path) -> Backend:
    """Read a file-system backend."""

    def read(ids: Collection[str]) -> Mapping[str, Result]:
        try:
            stored = {path.name: path for path in folder.iterdir()}
            paths = {task_id: stored.get(KEY.replace("{id}", task_id)) for task_id in ids}
            return {task_id: _parsed(files.read_bytes(path)) for task_id, path in paths.items() if path}
        except OSError as exc:
            raise ConfigurationError(files.in_words(exc)) from exc

    return read


def in_database(database: str, table: str = "") -> Backend:
    """Read a database backend from `table`, by default from the Celery or django-celery-results table."""

    def read(ids: Collection[str]) -> Mapping[str, Result]:
        import sqlalchemy as sql  # noqa: PLC0415 a tenth of a second

        schema, _dot, own = table.rpartition(".")
        names = (own,) if own else TABLES
        with sql_connection(database) as connection:
            present = [name for name in names if sql.inspect(connection).has_table(name, schema or None)]
            if not present:
                raise ConfigurationError(
                    _("la base de datos de resultados no tiene la tabla {names}", names=clean(", ".join(names)))
                )
            results = {}
            for name in present:
                rows = sql.table(name, sql.column("task_id"), sql.column("status"), schema=schema or None)
                for part in slices(ids):
                    for task_id, status in connection.execute(sql.select(rows).where(rows.c.task_id.in_(part))):
                        results[task_id] = Result(_STATES.get(status, State.UNFINISHED))
            return results

    return read


def _parsed(raw: bytes | str) -> Result:
    try:
        meta = json.loads(raw)
        return Result(_STATES.get(meta["status"], State.UNFINISHED), tuple(_children(meta.get("children"))))
    except (ValueError, LookupError, TypeError, RecursionError):
        return Result(None)


def _children(serialized: Any) -> Iterator[str]:
    """Yield the task ids in a list of `AsyncResult.as_tuple()`: `((id, parent), members of a group or None)`."""
    for (task_id, parent), members in serialized or ():
        yield from _children(members) if members is not None else [str(task_id)]
        yield from _children([parent] if parent else None)
