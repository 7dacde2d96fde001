"""Kill a Celery application's worker repeatedly and check `account` against the application's own records.

    python -m benchmarks.account_kills                       the whole table
    python -m benchmarks.account_kills --runs 1 "redis early prefork"

The application records each accepted order and writes a row for each shipment. The accounted outcome of every order
must agree with those records.
"""

import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import click
import psutil
import redis

from benchmarks.stand import Stand
from comun.installation import ROOT
from experimento.account.brokers import snapshot as broker
from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.outcomes import Account, Outcome
from experimento.account.witnesses.lines import CommandWitness
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage
from tests.support.rabbitmq import rabbitmq

SHOP = ROOT / "examples" / "shop" / "shop.py"
POOLS = ("prefork", "threads", "gevent")
SETUPS = (
    *(f"redis {acks} {pool}" for acks in ("early", "late") for pool in POOLS),
    *(f"rabbitmq {queues} prefork" for queues in ("classic", "quorum")),
)
STILL = 3.0  # seconds without an event before the run counts as finished
STARTED = 15.0  # seconds allowed for a worker to start, even on a busy machine
LONGEST = 300.0
DONE = (Outcome.DONE, Outcome.STARTED_TWICE)
# Includes INCOMPLETE: a thread can be killed after numbering an event but before writing it to the journal.
NOT_DONE = (Outcome.LOST, Outcome.INCOMPLETE, Outcome.FAILED, Outcome.UNDER_WAY)


class Result(NamedTuple):
    """The outcome of one run."""

    kills: int
    account: Account
    wrong: dict[str, str]  # orders on which the account and the application disagree


class Shop:
    """The example application in its own directory, with a worker that can be killed and restarted."""

    def __init__(self, stand: Stand, variables: Mapping[str, str], pool: str) -> None:
        self.journal = stand.directory / "journal"
        self._stand = stand
        self._pool = pool
        self.variables = {
            **variables,
            "PYTHONPATH": f"{SHOP.parent}{os.pathsep}{ROOT}",
            "SHOP": str(stand.directory / "shop.sqlite3"),
            "CELERY_ACCOUNTING_DIR": str(self.journal),
            "CELERY_LOADER": "celery_accounting.loader:Loader",
        }
        self._worker = 0
        self.start()

    def start(self) -> None:
        self._worker += 1
        options = ("worker", "-P", self._pool, "-c", "4", "-l", "warning", "-n", f"worker-{self._worker}@%h")
        self._stand.python(self._name, "celery", "-A", SHOP.stem, *options, env=self.variables)

    def kill(self, chance: random.Random) -> None:
        """SIGKILL the main process, a pool child or all processes; start a new worker if the main process died."""
        main = psutil.Process(self._stand.processes()[self._name])
        children = main.children(recursive=True)
        victim = chance.choice(["main", "child", "all"]) if children else "main"
        for process in {"main": [main], "child": [chance.choice(children or [main])], "all": [main, *children]}[victim]:
            process.kill()
        if victim != "child":
            self.start()

    def run(self, *words: str) -> str:
        """Run the application's own command."""
        argv = [sys.executable, str(SHOP), *words]
        done = subprocess.run(argv, env=self._stand.environment(self.variables), stdout=subprocess.PIPE, check=True)
        return done.stdout.decode()

    @property
    def _name(self) -> str:
        return f"worker-{self._worker}"


@contextmanager
def application(setup: str) -> Iterator[tuple[Shop, str]]:
    """Start a broker and a worker; yield the shop and the broker URL. Acks are late unless `setup` says `early`."""
    kind, mode, pool = setup.split()
    with Stand("shop") as stand:
        results = stand.broker()
        variables = {"BROKER_URL": results, "RESULT_BACKEND": results, "ACKS": "early" if mode == "early" else "late"}
        if kind == "redis":
            yield Shop(stand, variables, pool), results
            return
        with rabbitmq(stand.directory) as server:
            yield Shop(stand, {**variables, "BROKER_URL": server.url, "QUEUES": mode}, pool), server.url


def run_with_kills(setup: str, *, orders: int, kills: int, seed: int) -> Result:
    """Submit orders, kill the worker repeatedly, wait until it is idle and account for each order."""
    chance = random.Random(seed)
    with application(setup) as (shop, url):
        accepted = shop.run("put", str(orders)).split()
        for _ in range(kills):
            _wait_for_work(shop.journal)
            time.sleep(chance.uniform(0, 0.7))  # kill at a random time, possibly mid-task
            shop.kill(chance)
        _wait_for_work(shop.journal)
        _wait_until_still(shop.journal, url)
        journals = Journals((shop.journal,))
        witness = f"'{sys.executable}' '{SHOP}' shipped"
        query = AccountQuery(url, witness=CommandWitness(f"SHOP={shop.variables['SHOP']} {witness}"), accepted=accepted)
        account = wait_for_account(journals, query)
        shipped = Counter(shop.run("shipped").split())
        return Result(kills, account, dict(_find_disagreements(account, accepted, shipped, url)))


def _find_disagreements(
    account: Account, accepted: Sequence[str], shipped: Mapping[str, int], url: str
) -> Iterator[tuple[str, str]]:
    """Yield each order whose accounted outcome contradicts the application's rows or the broker's raw messages."""
    waiting = _read_raw_messages(url)
    if account.endings.keys() != set(accepted):
        yield "", f"{len(account.endings)} requests of {len(accepted)} orders"
    for order in accepted:
        outcome = account.endings[order].fate
        rows = shipped.get(order, 0)
        expected: tuple[Outcome, ...] = (Outcome.EFFECT_TWICE,) if rows > 1 else DONE if rows else NOT_DONE
        if rows == 1 and order in waiting:  # killed before the acknowledgement: a task of it will run again
            expected = (*expected, Outcome.UNDER_WAY)
        if rows == 1 and order in account.contradictions:  # a pool's child was killed after its task had taken effect
            ending = account.endings[order]
            expected = (Outcome.FAILED,) if account.tasks[ending.task].why.startswith("WorkerLostError") else ()
        if outcome not in expected or (outcome is Outcome.LOST and order in waiting):
            yield order, f"{outcome.value} ({account.endings[order].cause.value}) with {rows} rows"


def _read_raw_messages(url: str) -> str:
    """Return the raw queued and unacknowledged messages in Redis. RabbitMQ is empty by now, so it is not read."""
    if not url.startswith("redis"):
        return ""
    client = redis.Redis.from_url(url, decode_responses=True)
    return "\n".join(map(str, [*client.lrange("celery", 0, -1), *client.hvals("unacked")]))


def _wait_for_work(journal: Path) -> None:
    """Wait until the journal grows, or for `STARTED` seconds if no work is left."""
    before = _measure_journal(journal)
    since = time.monotonic()
    while _measure_journal(journal) == before and time.monotonic() - since < STARTED:
        time.sleep(0.02)


def _wait_until_still(journal: Path, url: str) -> None:
    """Wait until the queue is empty and the journal has not grown for `STILL` seconds."""
    began = since = time.monotonic()
    before = -1
    while time.monotonic() - since < STILL and time.monotonic() - began < LONGEST:
        snapshot = broker.read_snapshot(url, ["celery"])
        if (
            (now := _measure_journal(journal)) != before
            or any(snapshot.counts.values())
            or Stage.QUEUED in snapshot.ids.values()
        ):
            before = now
            since = time.monotonic()
        time.sleep(0.2)


def _measure_journal(journal: Path) -> int:
    return sum(path.stat().st_size for path in journal.glob("*.tsv"))


@click.command(help=__doc__)
@click.argument("setups", nargs=-1, type=click.Choice(SETUPS))
@click.option("--runs", default=20, show_default=True)
@click.option("--orders", default=300, show_default=True)
@click.option("--kills", default=6, show_default=True)
def main(setups: Sequence[str], runs: int, orders: int, kills: int) -> None:
    """Print a row for each setup."""
    print("| setup | runs | kills | orders | done | again | failed | lost | under way | twice | unknown | disagree |")
    print("| --- |" + " ---: |" * 11)
    for setup in setups or SETUPS:
        results = [run_with_kills(setup, orders=orders, kills=kills, seed=seed) for seed in range(runs)]
        outcomes = Counter(ending.fate for result in results for ending in result.account.endings.values())
        wrong = {order: why for result in results for order, why in result.wrong.items()}
        order = (
            Outcome.DONE,
            Outcome.STARTED_TWICE,
            Outcome.FAILED,
            Outcome.LOST,
            Outcome.UNDER_WAY,
            Outcome.EFFECT_TWICE,
            Outcome.INCOMPLETE,
        )
        cells = [
            setup,
            runs,
            sum(result.kills for result in results),
            outcomes.total(),
            *(outcomes[outcome] for outcome in order),
        ]
        print(f"| {' | '.join(map(str, cells))} | {len(wrong)} |", flush=True)
        for wrong_order, why in list(wrong.items())[:5]:
            print(f"  {wrong_order} {why}", file=sys.stderr)


if __name__ == "__main__":
    main()
