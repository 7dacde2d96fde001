"""A private MariaDB server for tests, on loopback, that leaves no process and no file behind."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

import pymysql

from tests.support.waiting import free_port, missing, wait_until

USER = "root"  # it needs no password


class MariaDB:
    """The address of a running server."""

    def __init__(self, port: int) -> None:
        self.port = port
        self._numbers = count()

    def make_url(self, database: str = "") -> str:
        return f"mysql+pymysql://{USER}@127.0.0.1:{self.port}/{database}"

    def connect(self, database: str | None = None) -> pymysql.Connection:
        """Return a connection in autocommit mode."""
        return pymysql.connect(
            host="127.0.0.1", port=self.port, user=USER, database=database, autocommit=True, ssl_disabled=True
        )

    def create_database(self) -> str:
        """Return SQLAlchemy's URL of a new, empty database."""
        name = f"test{next(self._numbers)}"
        with self.connect() as connection:
            connection.cursor().execute(f"CREATE DATABASE {name} CHARACTER SET utf8mb4")
        return self.make_url(name)

    def answers(self) -> bool:
        try:
            self.connect().close()
        except pymysql.OperationalError:
            return False
        return True


@contextmanager
def mariadb() -> Iterator[MariaDB]:
    """Run a server; skip where MariaDB is not installed, and fail there in CI."""
    program = shutil.which("mariadbd") or shutil.which("mariadbd", path="/usr/sbin")
    if program is None:
        missing("MariaDB is not installed (apt-get install mariadb-server)")
    with tempfile.TemporaryDirectory(prefix="suite-mariadb-") as folder:
        options = [
            "--no-defaults",
            f"--datadir={folder}",
            "--innodb-log-file-size=16M",
            "--innodb-flush-log-at-trx-commit=0",
            "--debug-no-sync",
        ]
        if os.geteuid() == 0:  # MariaDB runs as root only when asked to
            options.append("--user=root")
        create = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal", "--skip-test-db"]
        subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
        server = MariaDB(free_port())
        # The socket's path is relative to the data folder, since a full one may be too long.
        serve = [program, *options, "--bind-address=127.0.0.1", f"--port={server.port}", "--socket=socket"]
        with subprocess.Popen(serve, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                wait_until(server.answers, timeout=60, step=0.05)
                yield server
            finally:
                process.kill()
