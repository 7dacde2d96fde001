"""Run a case under the real agent, and return the proof's verdict with the database's truth."""

import json
import sys
import textwrap
import time
import uuid
from collections import Counter
from contextlib import closing, contextmanager, nullcontext, suppress
from itertools import pairwise
from typing import NamedTuple
from xmlrpc.client import ServerProxy

from celery_proof.proof.compare.comparison import compare_effects
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.model.points import EffectDifference
from celery_proof.proof.model.recording import WEB, OwnedEffect, Recording
from celery_proof.tests.support.repeats.cases import Case, Variant
from celery_proof.tests.support.repeats.database import ShopDatabase
from experimento.journal.effects import EffectTail
from tests.support.effects_bench import open_bench
from tests.support.waiting import wait_until

_APP = "celery_proof.tests.support.repeats.app"
_TASK = "fulfil"
_DEADLOCK_RETRIES = 5


class Trial(NamedTuple):
    case: Case
    once: Counter[str]  # the dump after one run
    twice: Counter[str]
    differences: list[EffectDifference]
    commits_before_cut: int = 0

    @property
    def truth(self):
        return "safe" if self.once == self.twice else "harmful"

    @property
    def verdict(self):
        if any(difference.deviation.is_harm for difference in self.differences):
            return "harmful"
        return "undecided" if self.differences else "safe"

    @property
    def is_decided(self):
        return self.verdict != "undecided"

    @property
    def is_wrong(self):
        return self.is_decided and self.verdict != self.truth

    def __str__(self):
        lines = [f"truth {self.truth}, verdict {self.verdict}: {_describe_case(self.case)}"]
        if self.commits_before_cut:
            lines.append(f"  cut after commit {self.commits_before_cut}")
        lines += [f"  only after one run:  {row:.600}" for row in self.once - self.twice]
        lines += [f"  only after two runs: {row:.600}" for row in self.twice - self.once]
        lines += [f"  proof: {change.deviation} {change.target} at {change.where}" for change in self.differences]
        return "\n".join(lines)


def _describe_case(case):
    customers = {request["email"] for request in case.requests}
    prices = [request["price"] for request in case.requests]
    mode = ", autocommit" if case.is_autocommit else ""
    heading = f"{case.name}, {case.stack}, {case.variant}{mode}, {len(customers)} customer(s), prices {prices}"
    return f"{heading}\n{textwrap.indent(case.body, '    ')}"


class Deadlock(Exception):
    """Raised when the database ended a run in favour of the colleague."""


class Shop:
    """The worker, the web server and the database of one stack."""

    def __init__(self, bench, database, web) -> None:
        self.bench = bench
        self.database = database
        self.web = web

    def try_case(self, case: Case) -> Trial:
        for _attempt in range(_DEADLOCK_RETRIES):
            with suppress(Deadlock):
                return self._try_once(case)
        return self._try_once(case)

    def _try_once(self, case):
        present = time.time()
        with self._start_proof(case) as proof:
            line_times = proof.run_task(is_traced=case.variant is Variant.CUT)
            once = self.database.dump(present)
            gaps = proof.list_gaps(line_times)
            if not gaps:
                proof.run_task(is_repeat=True)
                return Trial(case, once, self.database.dump(present), proof.compare())
        # A run that is cut must begin with the same data as the whole one, so everything is played again.
        commits, lines = gaps[int(case.cut_position * len(gaps))]
        with self._start_proof(case) as proof:
            proof.run_task(is_traced=True, cut_after=lines)
            proof.run_task(is_repeat=True)
            return Trial(case, once, self.database.dump(present), proof.compare(), commits)

    @contextmanager
    def _start_proof(self, case):
        """Record the baselines on fresh data, and place the last order."""
        self.database.reset()
        with self.database.run_colleague() if case.variant is Variant.COLLEAGUE else nullcontext():
            proof = _Proof(self, case)
            for request in case.requests[:-1]:
                if not proof.has_matching_baselines():
                    proof.record_baseline(request)
            proof.place_order(case.requests[-1])
            yield proof


class _Proof:
    """The requests of one case, under one salt."""

    def __init__(self, shop, case) -> None:
        self._bench = shop.bench
        self._web = shop.web
        self._case = case
        self._salt = uuid.uuid4().hex
        self._module = f"case_{self._salt[:12]}"
        (self._bench.folder / f"{self._module}.py").write_text(case.source, "utf-8")
        self._tail = EffectTail([self._bench.journal])
        self._baselines = []
        # These describe the latest request.
        self._operations = []
        self._order = {}

    def has_matching_baselines(self):
        """Like the real proof, skip the first request, and go on until two have the same effects."""
        counts = [baseline.count_sites() for baseline in self._baselines[1:]]
        return len(counts) > 1 and counts[-1] == counts[-2]

    def record_baseline(self, request):
        self.place_order(request)
        self.run_task()
        self._baselines.append(self._build_recording())

    def place_order(self, request):
        self._bench.lease.write_text(f"{self._salt}\n{time.time():.0f}")
        self._operations = []
        self._order = self._web.place_order(json.dumps(request))

    def run_task(self, *, is_repeat=False, **tracing):
        """Deliver the order's task, and return when its lines began. Only a repeat may fail, on a constraint."""
        options = {"is_autocommit": self._case.is_autocommit, "has_colleague": self._case.variant is Variant.COLLEAGUE}
        # A repeat gets its own id, or the client could answer it with the first run's result.
        sent = self._bench.client.send_task(_TASK, [self._module, self._order, options], tracing)
        answer = sent.get(timeout=60, interval=0.01)
        self._operations += [entry.operation for entry in self._tail.read() if entry.operation.has_ended]
        error = answer["error"]
        if "Deadlock found" in error:
            raise Deadlock(error)
        is_refused_repeat = is_repeat and "IntegrityError" in error
        assert not error or is_refused_repeat, f"{_describe_case(self._case)}\n{error}"
        return answer["line_times"]

    def list_gaps(self, line_times):
        """Return the numbers of commits and of lines that precede each place where the run can be cut."""
        commit_times = [operation.time for operation in self._operations if operation.task and operation.effects]
        gaps = []
        for commits, (earlier, later) in enumerate(pairwise(commit_times), start=1):
            lines = [index for index, began in enumerate(line_times) if earlier <= began < later]
            if lines:
                gaps.append((commits, lines[0]))
        return gaps

    def compare(self):
        return compare_effects(Reference(self._baselines[-2:]), self._build_recording(), disrupted={_TASK})

    def _build_recording(self):
        effects = []
        for operation in self._operations:
            effects += [OwnedEffect(operation.name or WEB, effect) for effect in operation.effects]
        return Recording(effects, {_TASK: 1})


@contextmanager
def open_shop(folder, stack, url, **variables):
    """Run the application on the empty database at an SQLAlchemy URL."""
    folder.mkdir(exist_ok=True)
    port_file = folder / "port"
    port_file.touch()
    variables |= {"LIBRARY": stack.library, "DATABASE_URL": url, "PORT_FILE": str(port_file)}
    with closing(ShopDatabase(stack.database, url)) as database, open_bench(folder) as bench:
        bench.start_worker("--pool=solo", "--without-gossip", app=_APP, **variables)
        server = bench.start([sys.executable, "-m", _APP], is_cold=False, **variables)
        wait_until(lambda: port_file.read_text() or server.poll() is not None, 60)
        assert server.poll() is None, (folder / "output").read_text()
        with ServerProxy(f"http://127.0.0.1:{port_file.read_text()}") as web:
            yield Shop(bench, database, web)
