"""The account of a real worker's tasks and canvases: every early end, redelivery, rotation and a missing journal."""

import time
from collections import Counter
from contextlib import suppress

import pytest

from experimento.account.collect import AccountQuery, take_account
from experimento.account.outcomes import Outcome, Reason
from experimento.account.witnesses.lines import CommandWitness
from experimento.exits import Exit
from experimento.journal.gaps import Damage
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage
from experimento.reports import account as render
from experimento.supervision import broker as embedded
from tests.support.accounted import environment, events, produce, worker
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
APP = "tests.support.canvas_app"
DONE, FAILED = (Outcome.DONE, Stage.FINISHED), (Outcome.FAILED, Stage.FAILED)
EARLY_ENDS = {
    "chain": DONE,
    "chain with a failed link": FAILED,
    "chain with Ignore": (Outcome.LOST, Reason.IGNORED),
    "chain cleared by a task": (Outcome.LOST, Reason.SUCCESSOR_UNSENT),
    "chain with a revoked link": FAILED,
    "chain with an expired link": FAILED,
    "chain with an unregistered link": FAILED,
    "group with a failure": FAILED,
    "chord": DONE,
    "chord with a failed member": FAILED,
    "chord with a rejected member": FAILED,
    "chord with Ignore": (Outcome.LOST, Reason.IGNORED),
    "link": DONE,
    "link after Ignore": (Outcome.LOST, Reason.IGNORED),
    "link_error": FAILED,
    "unused link_error": DONE,
    "Ignore": (Outcome.INCOMPLETE, Reason.IGNORED),
    "Reject": FAILED,
    "Reject with requeue": DONE,
    "retry": DONE,
    "retry without throw": DONE,
    "retries exhausted": FAILED,
    "retry never published": (Outcome.LOST, Reason.RETRY_UNSENT),
    "retry that cannot be published": FAILED,
    "swallowed failed publication": (Outcome.LOST, Reason.PUBLICATION_FAILED),
    "failed publication": (Outcome.FAILED, Reason.PUBLICATION_FAILED),
    "replace by a task": DONE,
    "replace by a group": DONE,
    "replace by a chain": DONE,
    "replace by a failing chain": FAILED,
    "replace by a chain with Ignore": (Outcome.LOST, Reason.IGNORED),
    "soft time limit": FAILED,
    "hard time limit": FAILED,
    "lost pool child": FAILED,
    "terminated": FAILED,
    "one id published twice": (Outcome.EFFECT_TWICE, Reason.REPUBLISHED),
    "one id that succeeds and fails": FAILED,
}


class Site:
    """A broker, and the means to run and account for the application on it."""

    def __init__(self, folder, process):
        self.folder, self.url, self.client = folder, process.broker.tcp_url, process.client
        self.variables = environment(
            folder, BROKER_URL=self.url, RESULT_BACKEND=self.url, CELERY_LOADER="celery_accounting.loader:Loader"
        )

    def worker(self, *options, **variables):
        return worker(APP, self.variables | variables, *options, output=self.folder / f"worker{len(options)}.txt")

    def produce(self, code):
        return produce(f"from {APP} import *\n{code}", self.variables, self.folder)

    def account(self, **asked):
        return take_account(Journals((self.folder / "journal",)), AccountQuery(self.url, **asked))

    def lines(self, kind, folder="journal"):
        return [event for event in events(self.folder / folder) if event.kind == kind]

    def assert_outcomes(self, expected, **asked):
        def outcomes():
            return {request: (end.fate, end.cause) for request, end in self.account(**asked).endings.items()}

        with suppress(AssertionError):
            wait_until(lambda: outcomes() == expected or time.sleep(0.2), timeout=90)
        assert outcomes() == expected


@pytest.fixture
def site(tmp_path):
    process = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    process.start()
    yield Site(tmp_path, process)
    process.kill()


def test_every_early_end_has_its_outcome(site):
    with site.worker():
        site.produce(f"early_ends({str(site.folder)!r})")
        site.assert_outcomes(EARLY_ENDS)
    account = site.account()
    assert render.list_notes(account) == []
    assert account.tasks[account.endings["retries exhausted"].task].why == "MaxRetriesExceededError"  # no arguments


def test_a_chord_whose_header_outlives_its_results_is_not_done(site):
    site.variables["RESULT_EXPIRES"] = "2"
    with site.worker("-c", "4"):
        site.produce("ok.delay().get(timeout=60)")
        quick = site.produce("[chord([ok.si(), ok.si()], body.si()).delay().id for _ in range(3)]")
        slow = site.produce("chord([ok.si(), sleep.si(4)], body.si()).delay().id")
        expected = {**dict.fromkeys(quick, DONE), slow: (Outcome.LOST, Reason.BODY_UNSENT)}
        site.assert_outcomes(expected, accepted=[*quick, slow])
    account = site.account(accepted=[*quick, slow])
    assert (render.format_totals(account), render.choose_exit_code(account)) == (
        "Peticiones: 4 = 3 hechas + 1 perdida",
        Exit.BROKEN,
    )
    assert render.group_by_reason(account, Outcome.LOST)[0][0].endswith("su cuerpo «body» nunca se envió")


def test_chord_unlock_belongs_to_its_chord_and_hides_no_loss(site):
    site.variables["RESULT_BACKEND"] = f"file://{site.folder}"  # a backend that does not count a header
    lost = site.produce("chord([ok.si(), ok.si()], body.si()).delay().id")
    header = next(message for message in site.client.lrange("celery", 0, -1) if '"task": "ok"' in message)
    site.client.lrem("celery", 1, header)
    good, bad = site.produce("[chord([ok.si(), member.si()], body.si()).delay().id for member in (ok, fail)]")
    with site.worker():
        site.assert_outcomes({lost: (Outcome.LOST, Stage.HANDED_OVER), good: DONE, bad: FAILED})
        # This also ends the polls. A pool that is stopped as it hands one to a child takes 30 s to exit.
        site.client.lpush("celery", header)
        site.assert_outcomes({lost: DONE, good: DONE, bad: FAILED})


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_random_canvases_that_succeed_are_done(pool, site):
    with site.worker("-P", pool, "-c", "4"):
        site.assert_outcomes(dict.fromkeys(site.produce("random_canvases(range(60))"), DONE))
    assert render.choose_exit_code(site.account()) is Exit.MET


def test_a_countdown_beyond_the_visibility_timeout_is_duplicated_by_redelivery(site):
    site.variables |= {"VISIBILITY_TIMEOUT": "1", "EFFECTS": str(site.folder / "effects")}
    with site.worker("-P", "threads"):
        site.produce("ok.delay().get(timeout=60)")
        ids = site.produce("outlive_visibility_timeout()")
        expected = dict.fromkeys(ids, (Outcome.EFFECT_TWICE, Reason.REDELIVERED))
        site.assert_outcomes(expected, accepted=ids)
        site.assert_outcomes(expected, accepted=ids, witness=CommandWitness(f"cat {site.folder}/effects"))
    assert render.choose_exit_code(site.account()) is Exit.BROKEN


def test_a_rotated_journal_gives_no_all_clear(site):
    site.variables |= {"CELERY_ACCOUNTING_SEGMENTS": "2", "CELERY_ACCOUNTING_SEGMENT_SIZE": "50000"}
    site.produce("len([ok.apply_async(ignore_result=True) for _ in range(600)])")
    assert site.client.rpop("celery")
    with site.worker("-P", "solo"):
        wait_until(lambda: not site.client.llen("celery") and not site.client.hlen("unacked"), timeout=120)
    account = site.account()
    assert 0 < len(account.endings) < 600
    assert (render.choose_exit_code(account), render.format_headline(account)) == (
        Exit.INCONCLUSIVE,
        "Aún no se sabe todo",
    )


def test_a_missing_workers_journal_is_named_and_proves_no_loss(site):
    elsewhere = {"CELERY_ACCOUNTING_DIR": str(site.folder / "elsewhere")}
    with site.worker("-P", "threads", "-n", "north"), site.worker("-Pthreads", "-nsouth", **elsewhere):
        wait_until(lambda: any(line.detail == "celery@south" for line in site.lines("worker")), timeout=60)
        site.produce("group(sleep.si(0.1) for _ in range(30)).delay().get(timeout=60)")
    account = site.account()
    south = len(site.lines("finished", "elsewhere"))
    assert south > 0
    assert Counter(end.fate for end in account.endings.values()) == Counter(
        {Outcome.DONE: 30 - south, Outcome.INCOMPLETE: south}
    )
    assert "celery@south" in " ".join(render.list_notes(account))
    whole = take_account(Journals((site.folder / "journal", site.folder / "elsewhere")), AccountQuery(site.url))
    assert render.choose_exit_code(whole) is Exit.MET


def test_a_broadcast_that_every_worker_runs_is_no_duplicate(site, rabbitmq_url):
    site.url = rabbitmq_url
    site.variables |= {"BROADCAST": "1", "BROKER_URL": rabbitmq_url}
    with site.worker("-P", "threads", "-n", "north"), site.worker("-Pthreads", "-nsouth"):
        wait_until(lambda: len([line for line in site.lines("worker") if line.detail]) == 2, timeout=60)
        request = site.produce("ok.apply_async(queue='everyone').id")
        wait_until(lambda: len(site.lines("finished")) == 2, timeout=60)
        site.assert_outcomes({request: DONE})


def test_a_journal_truncated_between_two_lines_is_noticed(site):
    with site.worker("-P", "solo"):
        site.produce("ok.delay().get(timeout=60)")
    assert render.choose_exit_code(site.account()) is Exit.MET
    (path,) = (site.folder / "journal").glob("*.tsv")
    content = path.read_bytes()
    path.write_bytes(content[: content.rindex(b"\n", 0, content.index(b"\tfinished\t")) + 1])
    account = site.account()
    assert ([gap.damage for gap in account.gaps], render.choose_exit_code(account)) == (
        [Damage.TRUNCATED],
        Exit.INCONCLUSIVE,
    )
