"""Requests that look alike but have different outcomes or graphs are not folded together."""

from collections import Counter, defaultdict
from math import inf

import pytest

from celery_accounting.event import compose
from comun.brokers.health import PROBE_ID_PREFIX
from experimento.account.collect import AccountQuery, take_account
from experimento.account.graph import build_task_graph
from experimento.account.outcomes import Outcome, Reason
from experimento.journal.reader import Journals

MINUTE = 60_000_000


class Script:
    """Journals in which one process of each host writes every line."""

    def __init__(self, folder):
        self.folder, self.now = folder, 1_700_000_000_000_000
        self.lines, self.numbers = defaultdict(list), Counter()

    def run(self, task, request="", parent="", name="work", host="north", *, arrives=True):
        for kind in ("published", "received", "started", "finished")[: 4 if arrives else 1]:
            self.numbers[host] += 1
            self.now += 1_000
            detail = {"started": "attempt 1", "finished": ""}.get(kind, "celery")
            columns = task, request or task, parent, "", name, detail
            self.lines[host].append(compose("1.main", self.numbers[host], self.now, kind, *columns))

    def account(self):
        """Return the folded account, after comparing it with the plain one."""
        for host, lines in self.lines.items():
            (self.folder / f"{host}.1.tsv").write_bytes(b"".join(lines))
        plain, folded = (
            take_account(Journals((self.folder,), folded_from=size), AccountQuery(longest=1e10)) for size in (inf, 0)
        )
        for fate in Outcome:
            assert folded.count(fate) == plain.count(fate), fate
        assert folded.of(Outcome.LOST, Outcome.INCOMPLETE) == plain.of(Outcome.LOST, Outcome.INCOMPLETE)
        assert build_task_graph(folded) == build_task_graph(plain)
        return folded


@pytest.fixture
def script(tmp_path):
    return Script(tmp_path)


def test_a_gap_minutes_earlier_affects_only_the_requests_of_other_hosts(script):
    script.run("first")
    script.numbers["north"] += 1
    script.run("second")
    script.now += 10 * MINUTE
    for number in range(20):
        script.run(f"task-{number}", host="south" if number % 2 else "north")
    account = script.account()
    assert (account.count(Outcome.DONE), account.count(Outcome.INCOMPLETE)) == (10, 12)


def test_missing_messages_between_finished_ones_still_suggest_another_consumer(script, monkeypatch):
    monkeypatch.setattr("experimento.account.collect._find_broker_doubt", lambda *_arguments: None)
    for number in range(40):
        script.run(f"task-{number}", arrives=number % 5 != 2)
    assert Counter(ending.cause for ending in script.account().of(Outcome.INCOMPLETE).values()) == {
        Reason.NO_JOURNAL: 8
    }


def test_a_task_id_in_two_requests_is_noticed(script):
    for number in range(20):
        script.run("shared" if number in (7, 9) else f"task-{number}", f"order-{number}")
        script.now += MINUTE
    assert script.account().count(Outcome.EFFECT_TWICE) == 1


def test_requests_with_the_same_tasks_and_other_parents_keep_their_edges(script):
    for number in range(20):
        request = f"a-{number}"
        script.run(request, name="a")
        script.run(f"b-{number}", request, request, "b")
        script.run(f"c-{number}", request, request if number % 4 else f"b-{number}", "c")
    account = script.account()
    assert build_task_graph(account).edges == {("a", "b"): 20, ("a", "c"): 15, ("b", "c"): 5}
    assert len(account.sample) < 20


def test_the_probes_of_a_queue_target_are_no_requests(script):
    for number in range(5):
        script.run(f"task-{number}")
        script.run(f"{PROBE_ID_PREFIX}000012345678", name="celery.accumulate")  # always the same id
        script.run(f"{PROBE_ID_PREFIX}000112345678", name="availability.probe_reply", arrives=False)
    account = script.account()
    assert (len(account.endings), account.count(Outcome.DONE), account.gaps) == (5, 5, ())
