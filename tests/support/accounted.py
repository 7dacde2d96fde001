"""Run workers and producers with `celery_accounting` enabled, and read their journal."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from celery_accounting.event import Event, parse
from tests.support import forks

ROOT = Path(__file__).parents[2]


def environment(folder: Path, **more: str) -> dict[str, str]:
    """Return an environment that journals to `folder` and imports applications from it or the project."""
    return {**os.environ, "PYTHONPATH": f"{folder}:{ROOT}", "CELERY_ACCOUNTING_DIR": str(folder / "journal"), **more}


@contextmanager
def worker(app: str, variables: Mapping[str, str], *options: str, output: Path) -> Iterator[None]:
    """Run a worker for the duration of the block; it may exit earlier by itself."""
    argv = [sys.executable, "-m", "celery", "-A", app, "worker", "-l", "info", "-c", "2", *options]
    with output.open("wb") as file:
        start = subprocess.Popen if "gevent" in options else forks.Fork  # gevent must patch before any import
        process = start(argv, env=variables, stdout=file, stderr=file)
        try:
            yield
        finally:
            process.terminate()
            try:
                process.wait(20)
            finally:
                process.kill()
                process.wait()


def produce(code: str, variables: Mapping[str, str], directory: Path) -> Any:
    """Run Python code in a subprocess and return the value of its last line, through JSON."""
    *lines, last = code.splitlines()
    argv = [sys.executable, "-c", "\n".join(["import json", *lines, f"print(json.dumps({last}))"])]
    return json.loads(forks.run(argv, env=variables, cwd=directory, check=True).stdout)


def events(journal: Path) -> list[Event]:
    """Return all events that are in a journal by now, except one that is being written."""
    return [parse(line) for path in sorted(journal.glob("*.tsv")) for line in path.read_text().split("\n")[:-1]]
