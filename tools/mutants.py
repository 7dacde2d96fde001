"""`make mutants`: run mutation tests on the core packages and list the surviving mutants.

Tests are collected once. Each mutant runs in a fork, against the tests that reach the mutated function, fast and narrow
tests first.

A mutant changes one operator, constant, condition, call or return value.
"""

import ast
import gc
import json
import linecache
import os
import random
import resource
import signal
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import click
import pytest
import scipy.optimize
import scipy.stats  # noqa: F401 preloaded so that each fork need not import it
from _pytest.runner import runtestprotocol

from comun.stats.intervals import exact
from tools.mutations import Mutant, functions, made, mutate

ROOT = Path(__file__).parents[1]
CORE = (
    "comun",
    "log_manager",
    "observatorio/watch",
    "experimento/stats",
    "experimento/judgement",
    "experimento/comparison",
    "experimento/reconciliation",
)
TESTS = ("tests/unit", "tests/simulated", "celery_proof/tests/unit")
SLOW = 5  # CPU seconds; slower tests are excluded
LONGEST = 60  # wall-clock limit per test, in seconds


class Trial:
    """A pytest plugin that replaces the test loop with mutation testing."""

    def __init__(self, files: list[str], sample: int, seed: str) -> None:
        self.files = files
        self.sample = sample
        self.seed = seed
        self.tests = defaultdict[tuple[str, int], list[pytest.Item]](list)  # by (file, function index)
        self.seconds: dict[pytest.Item, float] = {}
        self.owner: dict[tuple[str, int], int] = {}  # (file, line) → function index

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        mutants = [mutant for file in self.files for mutant in self.mutants(file)]
        self.folder = session.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
        for item, passed in in_forks(self.reach, session.items):
            if not passed:
                click.echo(f"left out, as it fails or takes long: {item.nodeid}")
                continue
            self.seconds[item], reached = json.loads((self.folder / str(id(item))).read_text())
            for function in reached:
                self.tests[tuple(function)].append(item)
        reaches = Counter(item for items in self.tests.values() for item in items)
        for items in self.tests.values():
            items.sort(key=lambda item: self.seconds[item] * reaches[item])
        gc.unfreeze()
        known = (candidate for candidate in gc.get_objects() if isinstance(candidate, FunctionType))
        self.live = [function for function in known if function.__code__.co_filename in self.files]
        gc.freeze()  # stop garbage collection in forks from copying shared pages
        within = [mutant for mutant in mutants if mutant[:2] in self.tests]
        tried = random.Random(self.seed).sample(within, min(self.sample or len(within), len(within)))
        alive = [mutant for mutant, survived in in_forks(self.survives, tried) if survived]
        tell(mutants, within, tried, alive)
        return True

    def mutants(self, file: str) -> Iterator[Mutant]:
        for place, (function, _) in enumerate(functions(file)):
            first = min(node.lineno for node in (function, *function.decorator_list))
            self.owner |= dict.fromkeys(((file, line) for line in range(first, function.end_lineno + 1)), place)
            for number, node in enumerate(mutate(function)):
                yield Mutant(file, place, number, getattr(node, "lineno", first))

    def reach(self, item: pytest.Item) -> bool:
        """Run a test on unmutated code and record the functions it calls."""
        resource.setrlimit(resource.RLIMIT_CPU, (SLOW, SLOW))
        seen = set[tuple[str, int]]()

        def note(frame: Any, *_: object) -> None:
            seen.add((frame.f_code.co_filename, frame.f_code.co_firstlineno))

        threading.settrace(note)
        sys.settrace(note)
        passed = passes(item)
        sys.settrace(None)
        found = {(line[0], self.owner[line]) for line in seen.copy() if line in self.owner}
        (self.folder / str(id(item))).write_text(json.dumps([time.process_time(), [*found]]))
        return passed

    def survives(self, mutant: Mutant) -> bool:
        """Patch the mutant into the live function and its closures; return whether its tests still pass."""
        codes = [compile(made(mutant)[1], mutant.file, "exec")]
        for code in codes:
            codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
        known = {(code.co_filename, code.co_name, code.co_firstlineno): code for code in codes}
        for function in self.live:
            own = function.__code__
            with suppress(ValueError):  # a closure created at import whose free variables differ
                function.__code__ = known.get((own.co_filename, own.co_name, own.co_firstlineno), own)
        return all(map(self.passes_in_time, self.tests[mutant[:2]]))

    def passes_in_time(self, item: pytest.Item) -> bool:
        limit = int(time.process_time() + 5 * self.seconds[item]) + 2
        resource.setrlimit(resource.RLIMIT_CPU, (limit, resource.getrlimit(resource.RLIMIT_CPU)[1]))
        signal.alarm(LONGEST)
        return passes(item)


def passes(item: pytest.Item) -> bool:
    return not any(report.failed for report in runtestprotocol(item, log=False, nextitem=None))


def in_forks(work: Callable[[Any], bool], jobs: list[Any]) -> Iterator[tuple[Any, bool]]:
    """Run `work` on each job in a fork; yield the job and whether it returned True in time."""
    with ThreadPool(os.cpu_count()) as pool:
        for number, done in enumerate(pool.imap(partial(_forked, work), jobs)):
            if number % 100 == 0:
                click.echo(f"{work.__name__}: {number} of {len(jobs)}", err=True)
            yield jobs[number], done


def _forked(work: Callable[[Any], bool], job: Any) -> bool:
    if not (pid := os.fork()):
        os.setsid()
        signal.alarm(LONGEST)
        with suppress(BaseException):
            os._exit(0 if work(job) else 1)
        os._exit(1)
    _, status = os.waitpid(pid, 0)
    with suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)  # processes left behind by the tests
    return status == 0


def tell(mutants: list[Mutant], reached: list[Mutant], tried: list[Mutant], alive: list[Mutant]) -> None:
    click.echo("\n| module | mutants | reached | tried | killed |\n| --- | ---: | ---: | ---: | ---: |")
    total, known, asked, left = (Counter(mutant.file for mutant in some) for some in (mutants, reached, tried, alive))
    for file, number in total.items():
        figures = (number, known[file], asked[file], asked[file] - left[file])
        click.echo(f"| {Path(file).relative_to(ROOT)} | {' | '.join(map(str, figures))} |")
    low, high = exact(len(tried) - len(alive), len(tried))
    click.echo(f"\n{len(tried) - len(alive)} of {len(tried)} killed: {low:.1%} to {high:.1%} of those reached\n")
    for mutant in sorted(alive, key=lambda mutant: (mutant.file, mutant.line)):
        before = linecache.getline(mutant.file, mutant.line).strip()
        now, _ = made(mutant)
        shown = ast.unparse(now).partition("\n")[0]
        click.echo(f"{Path(mutant.file).relative_to(ROOT)}:{mutant.line}: {before} → {shown}")


@click.command()
@click.option("--sample", default=500, help="How many of them; 0: all.")
@click.option("--seed", default=str(date.today()), help="Another text draws others.")  # noqa: DTZ011
@click.argument("begin", nargs=-1)
def main(sample: int, seed: str, begin: tuple[str, ...]) -> None:
    """Test the mutants of the files whose paths start with BEGIN."""
    paths = sorted(path for package in CORE for path in (ROOT / package).rglob("*.py"))
    files = [str(path) for path in paths if str(path.relative_to(ROOT)).startswith(begin or "")]
    sys.exit(pytest.main([*TESTS, "--timeout=0", "-p", "no:cacheprovider"], plugins=[Trial(files, sample, seed)]))


if __name__ == "__main__":
    main()
