"""What a query returns from a database that is missing, wrong or slow, and how often it is asked."""

import sqlite3
import subprocess
import sys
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


# Closing any descriptor of a file drops the process's locks on it. So nobody sees them, as across a virtual machine.
WRITER_WITHOUT_LOCKS = """
import sqlite3, sys
database = sqlite3.connect("shop", isolation_level=None)
database.execute("PRAGMA journal_mode = WAL")
for line in sys.stdin:
    database.execute("INSERT INTO done VALUES (?)", [line.strip()])
    open("shop").close(), open("shop-shm").close()
    print(flush=True)
database.close()
"""


@pytest.mark.parametrize("during_load", [False, True])
@pytest.mark.parametrize("writer_is", ["running", "killed", "closed"])
def test_a_reading_of_a_wal_database_has_every_row_and_changes_no_file(folder, writer_is, during_load):
    def describe_files():
        return {path.name: (path.stat().st_mtime_ns, path.read_bytes()) for path in folder.glob("shop*")}

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", WRITER_WITHOUT_LOCKS], cwd=folder, **pipes) as writer:
        print("new", file=writer.stdin, flush=True)
        writer.stdout.readline()
        if writer_is == "killed":
            writer.kill()
        if writer_is != "running":
            writer.communicate()
        before = describe_files()

        rows = list_rows("sqlite:///shop", QUERY, folder, during_load=during_load)

        assert sorted(rows) == sorted([(JOB.hex,), ("new",)])
        assert describe_files() == before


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
