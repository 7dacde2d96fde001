"""Build the witnesses that an experiment file describes."""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote

from comun.brokers.address import BrokerAddress
from comun.errors import ConfigurationError
from comun.http.conditions import decode_text, json_matches, parse_json
from comun.i18n.language import _
from comun.inputs.id_spelling import canonical, id_text
from comun.text import clean
from experimento.account.witnesses import result_backend
from experimento.account.witnesses.lines import CommandWitness, FileWitness
from experimento.sources.effects import Effects, WitnessReader
from experimento.sources.redis import RedisWitness
from experimento.sources.sql import IdQuery, SqlWitness
from experimento.sources.url import CONCURRENCY, TIMEOUT, make_url_witness
from experimento.system.file.http_tables import HttpRequest
from experimento.system.file.scaffold import format_condition
from experimento.system.file.schema import Witness
from experimento.system.file.success_flags import find_unfinished_state, is_unfinished_word
from experimento.system.reading import System

if TYPE_CHECKING:
    from experimento.system.request.session import Session


def reads_states(witness: Witness) -> bool:
    """Return whether a witness is a result backend. Its keys do not prove success: failed tasks have them too."""
    return bool(witness.result_backend or (witness.redis and witness.key.endswith(result_backend.KEY)))


def can_repeat(witness: Witness, folder: Path) -> bool:
    """Return whether a witness that counts effects could list an id twice. A unique key, for example, prevents that."""
    if witness.kind not in ("sql", "command"):
        return True
    from experimento.sources import repeats  # noqa: PLC0415 slow to import

    if witness.kind == "sql":
        return repeats.can_query_repeat(witness.database, witness.sql, folder)
    return repeats.can_command_repeat(witness.command)


def make_backend_reader(witness: Witness, folder: Path, *, during_load: bool = False) -> result_backend.BackendReader:
    """Return the reader of a result backend. Raises ConfigurationError for a kind that cannot be read."""
    url = witness.result_backend or witness.redis
    address = BrokerAddress(url, witness.transport_options, witness.ssl).within(folder)
    if address.is_redis:
        return result_backend.make_redis_reader(address, witness.key)
    if url.startswith(("db+", "database+")):
        return result_backend.make_database_reader(
            url.partition("+")[2], folder, witness.table, during_load=during_load
        )
    if url.startswith("file://"):
        return result_backend.make_folder_reader(
            folder / unquote(url.removeprefix("file://").removeprefix("localhost"))
        )
    raise ConfigurationError(
        _(
            "de este backend de resultados no se sabe leer; se conocen redis://…, rediss://…, sentinel://…, file://… y "
            "db+DIRECCIÓN, también para la base de datos de django-celery-results"
        )
    )


def make_effects_reader(witness: Witness, folder: Path, session: Session | None = None) -> WitnessReader:
    """Return the reader of a witness that lists effects. A `url` witness uses the `session`."""
    return EFFECT_READERS[witness.kind](witness, folder, session)


def _make_redis_reader(witness: Witness, folder: Path, _session: Session | None) -> WitnessReader:
    address = BrokerAddress(witness.redis, witness.transport_options, witness.ssl).within(folder)
    return RedisWitness(address, witness.key)


def make_url_reader(
    witness: Witness, _folder: Path, session: Session | None, *, respells: bool = True
) -> Callable[[Collection[str]], Effects]:
    from experimento.system.request.session import Session  # noqa: PLC0415 only this witness needs aiohttp

    table = HttpRequest(**witness.model_dump(include={"url", "headers", "token", "cookies", "insecure"}))
    get_all = partial((session or Session()).fetch_all, table=table, timeout=TIMEOUT, at_once=CONCURRENCY)
    is_there = partial(json_matches, witness.where)
    if "where" in witness.model_fields_set:
        return make_url_witness(witness.url, is_there, get_all=get_all, respells=respells)
    return make_url_witness(witness.url, is_there, get_all=get_all, respells=respells, doubt_body=_doubt_state)


def _doubt_state(body: bytes) -> str:
    """Return the two `where` that would decide an answer such as `{"state": "queued"}`; "" for any other."""
    document = parse_json(body, decode_text(body).strip())
    found = find_unfinished_state(document)
    if is_unfinished_word(document) or (found and found[2] is None):  # no `where` can require the opposite
        return _(
            "responde «{state}», que suele ser trabajo sin terminar. Si lo es, use una URL que entonces responda 404 o "
            "202, o JSON con «where»; si no, añada a [[witness]] {accepting}",
            state=clean(f"{found[0]} = null" if found else document),
            accepting="where = {}",
        )
    if not found:
        return ""
    pointer, state, done = found
    return _(
        "responde {state}, que suele ser trabajo sin terminar. Si lo es, añada a [[witness]] {refusing}, con el valor "
        "del trabajo terminado; si no, {accepting}",
        state=clean(format_condition(pointer, state if isinstance(state, int) or is_unfinished_word(state) else "…")),
        refusing=clean(f"where = {{ {format_condition(pointer, done)} }}"),
        accepting="where = {}",
    )


def _refuse_ledger(*_arguments: object) -> WitnessReader:
    raise ConfigurationError(_("el libro de registro de la suite lo concilia: python -m experimento verify"))


# One row for each of `WITNESS_KINDS` but `result_backend`, which holds states and no effects.
EFFECT_READERS: Mapping[str, Callable[[Witness, Path, Session | None], WitnessReader]] = {
    "command": lambda witness, folder, _session: CommandWitness(witness.command, folder),
    "file": lambda witness, folder, _session: FileWitness(folder / witness.file, witness.line),
    "sql": lambda witness, folder, _session: SqlWitness(witness.database, witness.sql, folder),
    "redis": _make_redis_reader,
    "url": make_url_reader,
    "ledger": _refuse_ledger,
}


def make_id_translator(system: System, *, during_load: bool = False) -> Callable[[Collection[str]], dict[str, str]]:
    """Return a function that maps each response id that `[request.known_as]` has by then to the application's id."""
    table = system.tables.request.known_as
    if table is None:
        return lambda ids: {request: request for request in ids}
    query = IdQuery(table.database, table.sql, system.folder)

    def translate(ids: Collection[str]) -> dict[str, str]:
        pairs = (query.poll if during_load else query.read)(ids) if ids else []
        if any(len(pair) != 2 for pair in pairs):
            raise ConfigurationError(_("la consulta de [request.known_as] debe devolver dos columnas"))
        journal_ids = {
            canonical(id_text(response_id)): id_text(journal_id)
            for response_id, journal_id in pairs
            if journal_id not in (None, "")
        }
        return {request: journal_ids[key] for request in ids if (key := canonical(request)) in journal_ids}

    return translate
