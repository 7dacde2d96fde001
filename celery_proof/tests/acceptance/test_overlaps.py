"""`diagnose --overlaps` on generated tasks, against their rows and their sinks.

A test fails if a harm is called safe, if more than one harm in twenty is false, or if the runs of one seed disagree.
`RUNS=5` repeats each seed, and `POOL="-P threads -c 2"` chooses the pool.
"""

import os
import re
from collections import Counter
from functools import partial
from operator import attrgetter

import pytest

from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.tests.support.races.cases import Case, make_case
from celery_proof.tests.support.races.deployment import VIEW_TASKS, deploy_races, prove_variant, prove_view
from celery_proof.tests.support.recordings import mark_recorded
from experimento.exits import Exit
from tests.support.seeds import read_seeds
from tests.support.servers import redis_server

REMINDER = Case("reminder", "check_work_mark", trigger="tick")
EXAMPLES = {  # each with a text of its report
    REMINDER: "sends the mail again. It happens if a run outlasts its 1 min interval",
    Case("fan_out", "tick_checks", trigger="child"): "So `fan_out_child` sends the mail",
    Case("late_lock", "check_work_mark", "skip_locked", True, database="postgresql"): "takes its lock",
    Case("points", "check_mark_work", work=("increment",), database="postgresql", is_atomic=True): "jobs.points",
    Case("twins", "get_or_create", work=("insert",), database="postgresql", is_atomic=True): "Before its commit",
    Case("refund", "check_work_mark", work=("credit",), database="postgresql", is_atomic=True): "`refund` reads `jobs`",
    Case("racy_refund", "check_work_mark", "racy_key", work=("credit",), is_atomic=True): "both take it",
    Case("locked_refund", "check_work_mark", "for_update", work=("credit",), database="postgresql"): "read of jobs",
    Case("counted", "check_work_mark"): "2 overlaps (effect twice: 2, no harm: 0)",
    Case("lost_update", "read_and_write", database="postgresql", is_atomic=True): "overwrites the other's change",
    Case("claim", "conditional_update", is_atomic=True): "the second run waits",
    Case("queued_once", "check_work_mark", "publication"): "does not publish the second run",
    Case("retry", "check_work_mark", "redis_retry", trigger="tick"): "the second run retries later",
    Case("short_lock", "check_work_mark", "redis_skip", trigger="tick"): "its lock expires in 1 min",
    Case("racy_key", "check_work_mark", "racy_key", trigger="tick"): "if two ticks that waited in the queue start",
    Case("racy_row", "check_work_mark", "racy_row", database="postgresql"): "Check and take the lock in one step",
    Case("racy_file", "check_work_mark", "racy_file"): "Check and take the lock in one step",
    Case("queued", "check_work_mark", "racy_row", trigger="tick"): "the queue only has to fall behind",
    Case("traced", "check_work_mark", "racy_key"): "both take it (generated.py:",
    Case("racy_update", "read_and_write", "racy_retry", database="postgresql", is_atomic=True): "both take it",
    Case("two_locks", "check_work_mark", "racy_twice", trigger="tick"): "both take it",
    Case("three_locks", "check_work_mark", "racy_thrice", database="postgresql"): "both take it",
    Case("one_sound_lock", "check_work_mark", "atomic_in_racy"): "no fault did any harm",
    Case("careless_key", "check_work_mark", "racy_key_release", trigger="tick"): "only in the run that took it",
    Case("careless_row", "check_work_mark", "racy_row_release"): "only in the run that took it",
    Case("careless_file", "check_work_mark", "racy_file_release"): "only in the run that took it",
    Case("racy_and_late", "check_work_mark", "racy_key", True): "only then check",
    Case("unique", "unique_key"): "one fails with `IntegrityError`",
    Case("always", "none"): "it repeats in sequence too",
}
# One for each way to hold a run or to start the second.
LIVE = ["fan_out", "late_lock", "refund", "claim", "queued_once", "racy_key", "careless_row"]
BRIEF_LOCK = Case("brief_lock", "check_work_mark", "redis_skip")
SLOW_PUBLICATION = """
from celery.signals import before_task_publish
before_task_publish.connect(lambda **_: time.sleep(0.6), sender="brief_lock", weak=False)
"""
LOGGED_SKIP = Case("logged_skip", "check_work_mark", "redis_skip")
LOG = 'sql("INSERT INTO notes (job) VALUES (:job)", job + "{}")'
BRIEF_MARK = Case("brief_mark", "get_then_set", trigger="tick")
PAYMENT = Case("payment", "check_work_mark", work=("call",))
UNSEEN = {Case("unseen", "none"): Exit.INCONCLUSIVE, Case("unseen_once", "conditional_update"): Exit.MET}
SLOW_CHILD = Case("slow", "check_work_mark", trigger="child")
DAILY = REMINDER._replace(name="daily")
HIGH_OVERLAPS = ("--overlaps", "--severity", "high")
RACING_COPIES = ["copies", "delayed_copy", "copies_among_others", "copies_of_task", "badly_locked_copies"]
LATE_WRITES = {  # each with a text of its report
    "wiped_in_transaction": "So the view overwrites that result in `orders.state`.",  # the task is usually slower
    "wiped_every_time": "So the view overwrites that result in `orders.state`.",  # the baselines are wiped too
    "wiped_by_save": "save(update_fields=",
    "wiped_in_child": "`convert` writes to `orders`",
    "wiped_key": "runs `SET state:*` in Redis",
    "wiped_field": "runs `HSET order:*` in Redis",
    "wiped_file": "So the view overwrites that result.",
    "wiped_before_waiting": "So the view overwrites that result in `orders.state`.",
    "skipped": "does not find that data",
}
UNHELD_VIEWS = {
    "delayed": "the task has a `countdown` or an `eta`",
    "locked": "it may be waiting for the view's lock or transaction",
    "awaited": "the view waits for the task before it writes",
}


def each_case(cases, live=()):
    return pytest.mark.parametrize("case", mark_recorded(cases, but=live, ids=attrgetter("name")))


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    sources = [case.source for case in (*EXAMPLES, DAILY)]
    sources.append(BRIEF_LOCK.source.replace("try_lock(job)", "try_lock(job, 0.5)") + SLOW_PUBLICATION)
    logged = LOGGED_SKIP.source.replace("    with try_lock", f"    {LOG.format('started')}\n    with try_lock")
    sources.append(f"{logged}        else:\n            {LOG.format('skipped')}\n")
    sources.append(
        BRIEF_MARK.source.replace('not store.get(f"done:{job}")', 'store.set(f"seen:{job}", 1, 20, nx=True)')
    )
    sources.append(PAYMENT.source.replace('"call"', '"charges"'))
    sources.append(SLOW_CHILD.source.replace("send_mail(job)", "time.sleep(0.3); send_mail(job)"))
    sources += [case.source.replace("send_mail(job)", 'os.system("true")') for case in UNSEEN]
    sources.append(VIEW_TASKS)
    with deploy_races(tmp_path_factory.mktemp("races"), sources) as races:
        yield races


@pytest.fixture
def prove(request):
    return partial(prove_variant, request, "overlap")


def compare_with_truth(report, truth):
    """Count the overlaps of a proof by their truth and their verdict."""
    results = Counter()
    for row in report.overlap_rows:
        reality = "harm" if row.request in truth["harmed"] else "safe"
        verdict = "harm" if row.findings else "safe"
        results[reality, "undecided" if row.is_undecided else verdict] += 1
    return results


def list_remedies(proof):
    return [finding.main_harm.remedy.value for finding in rank_findings(proof.report)]


@each_case(EXAMPLES, live=LIVE)
def test_an_overlap_is_judged_as_its_data_is(prove, case):
    proof = prove(case, "--overlaps")

    assert proof.code == (Exit.NOT_MET if case.has_race else Exit.MET), proof.text
    assert all(truth == verdict for truth, verdict in compare_with_truth(proof.report, proof.truth)), proof.text
    assert len(rank_findings(proof.report)) == case.has_race
    assert EXAMPLES[case] in (proof.text if case.has_race else proof.read_page())


def test_only_a_table_with_overlaps_accepts_a_race(races):
    assert races.overlap(REMINDER, "--severity", "high") == Exit.NOT_MET
    (proof,) = races.folder.glob("runs/*")
    assert races.call("accept", "1", "--reason", "rare") == Exit.MET
    file = races.folder / "experiment.toml"
    text = file.read_text()

    for key, code in (("overlaps = true", Exit.MET), ("", Exit.NOT_MET), ('errors = ["*"]', Exit.NOT_MET)):
        file.write_text(text.replace("overlaps = true", key))
        assert races.call("diagnose", "--replay", str(proof)) == code


@pytest.mark.recorded
def test_the_race_of_a_daily_task_is_low(prove):
    proof = prove(DAILY, "--overlaps", every="24h")

    assert proof.code == Exit.NOT_MET
    assert [finding.severity for finding in rank_findings(proof.report)] == ["low"]


def test_a_lock_that_expires_during_the_hold_is_undecided(races):
    assert races.overlap(BRIEF_LOCK) == Exit.INCONCLUSIVE, races.output
    assert "the hold may have used up `lock:*`" in races.output


@pytest.mark.recorded
def test_a_row_that_only_a_skipped_run_writes_is_no_race(prove):
    proof = prove(LOGGED_SKIP, "--overlaps")

    assert (proof.code, list_remedies(proof)) == (Exit.INCONCLUSIVE, ["judge_new_effect"]), proof.text


@each_case(UNSEEN, live=["unseen"])
def test_an_unseen_effect_is_undecided_unless_only_one_run_has_it(prove, case):
    proof = prove(case, "--overlaps")

    assert proof.code == UNSEEN[case], proof.text
    assert set(list_remedies(proof)) <= {"check_unseen_data"}


@pytest.mark.recorded
def test_a_mark_that_expires_before_the_next_tick_gets_a_note(prove):
    proof = prove(BRIEF_MARK, "--overlaps")

    assert proof.code == Exit.MET, proof.text
    assert "expires in 20 s" in proof.text


def test_a_high_proof_says_that_it_left_out_every_overlap(races):
    races.overlap(Case("unique", "unique_key"), "--severity", "high")

    assert not races.report.overlap_rows
    assert "Overlaps: to try them, leave out `--severity high`" in " ".join(races.output.split())


@pytest.mark.recorded
def test_a_race_that_only_repeats_a_payment_gets_an_idempotency_key(prove):
    proof = prove(PAYMENT, "--overlaps")

    assert (proof.code, list_remedies(proof)) == (Exit.NOT_MET, ["send_idempotency_key"]), proof.text


def test_the_two_copies_after_a_lost_answer_from_the_broker_run_in_sequence(races):
    races.diagnose_case(SLOW_CHILD, "--errors")

    rows = [row for row in races.report.error_rows if (row.point.task, row.point.fault) == ("slow", "answer_lost")]
    assert {races.count_work(SLOW_CHILD, row.request)["mail"] for row in rows} == {1}
    assert not any(row.findings for row in rows), races.output
    assert "--overlaps" in races.output


@pytest.mark.parametrize("view", mark_recorded(RACING_COPIES, but=["copies"]))
def test_two_copies_that_one_request_publishes_are_a_high_race(request, view):
    proof = prove_view(request, view, *HIGH_OVERLAPS)

    (finding,) = rank_findings(proof.report)
    assert (proof.code, finding.severity) == (Exit.NOT_MET, "high"), proof.text
    for row in proof.report.overlap_rows:
        assert proof.truth[row.request]["mails"] == (2 if row.findings else 1), proof.text
    assert "one request is enough, since it publishes the task twice" in proof.text


@pytest.mark.parametrize("view", mark_recorded(["claimed_copies", "locked_copies"]))
def test_two_copies_with_a_claim_or_a_lock_pass(request, view):
    proof = prove_view(request, view, *HIGH_OVERLAPS)

    assert proof.code == Exit.MET, proof.text
    assert {row.outcome for row in proof.report.overlap_rows} == {"once"}
    assert {order["mails"] for order in proof.truth.values()} == {1}


@pytest.mark.parametrize("view", mark_recorded(["other_arguments", "saved_first"]))
def test_other_arguments_and_a_write_before_the_publication_need_no_high_overlap(request, view):
    proof = prove_view(request, view, *HIGH_OVERLAPS)

    assert (proof.code, proof.report.overlap_rows) == (Exit.MET, []), proof.text


@pytest.mark.parametrize("view", mark_recorded(LATE_WRITES, but=["wiped_in_transaction"]))
def test_a_view_that_wipes_its_tasks_result_is_a_high_race(request, view):
    proof = prove_view(request, view, *HIGH_OVERLAPS)

    (finding,) = rank_findings(proof.report)
    assert (proof.code, finding.severity) == (Exit.NOT_MET, "high"), proof.text
    assert list_remedies(proof) == ["write_before_publishing"]
    assert [order["state"] in ("new", "queued") for order in proof.truth.values()] == [True]
    assert LATE_WRITES[view] in proof.text


@pytest.mark.parametrize("view", mark_recorded(["own_column", "own_field", "conditional", "other_row"]))
def test_a_late_write_that_leaves_the_tasks_result_passes(request, view):
    proof = prove_view(request, view, *HIGH_OVERLAPS)

    assert proof.code == Exit.MET, proof.text
    assert [row.outcome for row in proof.report.overlap_rows] == ["once"]
    assert [order["state"] for order in proof.truth.values()] == ["done"]


@pytest.mark.parametrize("view", mark_recorded(UNHELD_VIEWS))
def test_a_view_that_cannot_be_held_is_only_not_examined(request, view):
    proof = prove_view(request, view, *HIGH_OVERLAPS)

    assert (proof.code, rank_findings(proof.report)) == (Exit.MET, []), proof.text
    assert UNHELD_VIEWS[view] in proof.text.partition("Not examined")[2]
    assert all(order["state"] == "done" for order in proof.truth.values())


def test_one_slot_is_missing_evidence(tmp_path):
    with deploy_races(tmp_path, [REMINDER.source], "-P solo") as races:
        assert races.overlap(REMINDER) == Exit.INCONCLUSIVE
    assert "`--concurrency 2`" in races.output


@pytest.mark.page("diagnose", sections=["A periodic task, and two runs at once"], ports=[6379])
def test_the_guides_reminder_is_sent_twice_until_it_is_claimed(page):
    def count_most_copies():
        mails = page.directory / "mails.txt"
        copies = max(Counter(mails.read_text().splitlines()).values())
        mails.unlink()
        return copies

    finding = (r"✕ 1\. Demo", r"\.md\)")
    page.save("diary.py", "beat_schedule")
    with redis_server(page.directory, "--appendonly", "yes", port=page.ports[6379]):
        page.run("export")
        page.run("--detach").keep()
        page.run(" init ", until="diary.remind").keep("^✓ (Tarea periódica|Periodic task)", "^(Escrito|Written)")
        page.run("--overlaps", Exit.NOT_MET).keep(finding)
        assert count_most_copies() == 2

        source = re.sub(r"@app.task\n(?:.+\n)+", page.block("RETURNING"), page.block("beat_schedule"))
        (page.directory / "diary.py").write_text(source)
        page.run("--overlaps").keep(("(Corregido|Fixed): ", "^$"))
        assert count_most_copies() == 1
        page.run("--errors", Exit.NOT_MET).keep(finding)
        page.run("kill")


@pytest.mark.slow
@pytest.mark.timeout(0)  # each proof has its own
def test_a_range_of_seeds_has_no_missed_race_and_few_false_ones(tmp_path):
    cases = list(map(make_case, read_seeds("0-59")))
    totals = Counter()
    wrong_cases = []
    with deploy_races(tmp_path, [case.source for case in cases], os.environ.get("POOL", "-c 2")) as races:
        for case in cases:
            outcomes = set()
            for _run in range(int(os.environ.get("RUNS", "1"))):
                code = races.overlap(case)
                results = compare_with_truth(races.report, races.read_jobs(case))
                totals += results
                outcomes.add((code, *(row.outcome for row in races.report.overlap_rows)))
                if code != case.has_race or any(truth != verdict for truth, verdict in results):
                    print("DIFFERS", case, results, case.source, races.output.partition("\n\n")[0])  # noqa: T201
            if len(outcomes) > 1 or (case.has_race and code == Exit.MET):
                wrong_cases.append((case, outcomes))
    print(totals)  # noqa: T201

    assert wrong_cases == []
    assert totals["harm", "safe"] == 0
    assert totals["safe", "harm"] <= totals["harm", "harm"] / 19
