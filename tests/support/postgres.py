"""A private PostgreSQL cluster for tests, on loopback, that leaves no process and no file behind."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import psycopg

from tests.support import shared
from tests.support.waiting import free_port, missing, wait_until

USER = "suite"  # it needs no password


class Postgres:
    """The address of a running cluster."""

    def __init__(self, port: int) -> None:
        self.port, self._numbers = port, count()

    def make_url(self, database: str = "postgres") -> str:
        return f"postgresql://{USER}@127.0.0.1:{self.port}/{database}"

    def create_database(self) -> str:
        """Return the URL of a new, empty database."""
        name = f"test{next(self._numbers)}"
        with psycopg.connect(self.make_url(), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        return self.make_url(name)

    def answers(self) -> bool:
        try:
            psycopg.connect(self.make_url(), connect_timeout=5).close()
        except psycopg.OperationalError:
            return False
        return True


def find_programs() -> Path | None:
    """Return the folder of the server's programs. Debian keeps them off the path."""
    found = [*filter(None, [shutil.which("initdb")]), *sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))]
    return Path(found[-1]).resolve().parent if found else None


@contextmanager
def postgres() -> Iterator[Postgres]:
    """Run a cluster; skip where PostgreSQL is not installed, and fail there in CI."""
    programs = find_programs()
    if programs is None:
        missing("PostgreSQL is not installed (apt-get install postgresql)")
    # PostgreSQL refuses to run as root, and no other user may enter the session's temporary directory.
    owner = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory(prefix="suite-postgres-", dir=owner and "/tmp") as folder:  # noqa: S108
        if owner:
            shutil.chown(folder, owner)
        options = {"user": owner, "cwd": folder, "stdout": subprocess.DEVNULL}
        create = [
            programs / "initdb",
            "-D",
            folder,
            "-U",
            USER,
            "-A",
            "trust",
            "-E",
            "UTF8",
            "--no-locale",
            "--no-sync",
        ]
        subprocess.run(create, check=True, **options)
        cluster = Postgres(free_port())
        serve = [programs / "postgres", "-D", folder, "-h", "127.0.0.1", "-p", str(cluster.port), "-k", "", "-F"]
        with subprocess.Popen(serve, stderr=subprocess.DEVNULL, **options) as process:
            try:
                wait_until(cluster.answers, timeout=20, step=0.05)
                yield cluster
            finally:
                process.send_signal(signal.SIGQUIT)  # it ends its backends without waiting for their clients


def create_database() -> str:
    """Return the URL of a new database in this worker's cluster.

    Parallel workers share no cluster, because the agent would see their transactions as other writers.
    """
    return shared.keep_running(postgres).create_database()
