"""What a query returns from a database that is missing, wrong or slow, and how often it is asked."""

import sqlite3
import uuid
from contextlib import closing

import pytest
from sqlalchemy import Engine, event, text

from comun.errors import ConfigurationError, StoreUnavailable
from experimento.sources.sql import SqlWitness, list_rows, read_database

QUERY = "SELECT id FROM done WHERE id IN :ids"
JOB = uuid.UUID(int=7**40, version=4)


@pytest.fixture
def folder(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop")) as database, database:
        database.execute("CREATE TABLE done AS SELECT ? AS id UNION SELECT NULL", [JOB.hex])
    return tmp_path


@pytest.mark.parametrize("during_load", [False, True])
def test_a_missing_file_or_table_is_empty_and_a_wrong_column_is_an_error(folder, during_load):
    assert list_rows("sqlite:///shop", QUERY, folder, during_load=during_load) == [(JOB.hex,)]
    assert list_rows("sqlite:///other", QUERY, folder, during_load=during_load) == []
    assert list_rows("sqlite:///shop", "SELECT id FROM other", folder, during_load=during_load) == []
    with pytest.raises(ConfigurationError, match="no such column: other"):
        list_rows("sqlite:///shop", "SELECT other FROM done", folder, during_load=during_load)


def test_an_endless_query_ends(folder):
    endless = text("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n")
    with pytest.raises(StoreUnavailable, match="no contestó"):
        read_database("sqlite:///shop", folder, lambda connection: connection.execute(endless).all(), timeout=0.1)


def test_polls_learn_the_spelling_of_an_id_once(folder):
    def note_ids(_connection, _cursor, _statement, parameters, *_rest):
        asked.update(parameters)

    asked = set()
    witness = SqlWitness("sqlite:///shop", QUERY, folder)
    assert witness.poll([str(JOB)]) == {JOB.hex: 1}
    event.listen(Engine, "before_cursor_execute", note_ids)
    try:
        assert witness.poll([str(JOB)]) == {JOB.hex: 1}
    finally:
        event.remove(Engine, "before_cursor_execute", note_ids)
    assert asked == {str(JOB), JOB.hex}
