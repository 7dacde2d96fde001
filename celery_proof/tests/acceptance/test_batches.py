"""A task that works through several rows, and a retry that never runs."""

import json
from collections import Counter
from functools import partial

import pytest

from celery_proof.tests.support.races.cases import Case
from celery_proof.tests.support.races.deployment import deploy_races, prove_variant
from celery_proof.tests.support.recordings import mark_recorded
from experimento.exits import Exit

pytestmark = pytest.mark.extended
HIGH_ERRORS = ("--errors", "--severity", "high")
TASK = """

@app.task(name="{name}", bind=True, {options})
def {name}(self, job):
    sql = postgresql
{body}
"""
SHARED_BATCH = """
    total = sql("SELECT points FROM jobs WHERE id = :job", job)[0]
    for part, amount in {amounts}:
        if sql("INSERT INTO claims VALUES (:job) ON CONFLICT DO NOTHING", job + part):
            {addition}
"""
EQUAL = [("a", 1), ("b", 1)]
UNEQUAL = [("a", 20), ("b", 10)]
WRITE = (
    'sql("UPDATE jobs SET points = :points WHERE id = :job", job, '
    'points=sql("SELECT points FROM jobs WHERE id = :job{lock}", job)[0] + amount)'
)
READ_ONCE = (
    'with sql.transaction(): sql("INSERT INTO notes (job) VALUES (:job)", job + part); total += amount; '
    'sql("UPDATE jobs SET points = :points WHERE id = :job", job, points=total)'
)
TOTALS = {  # each with its amounts, its addition, and whether that can lose an update
    "equal_amounts": (EQUAL, WRITE.format(lock=""), True),
    "unequal_amounts": (UNEQUAL, WRITE.format(lock=""), True),
    "read_once": (UNEQUAL, READ_ONCE, True),
    "in_redis": (EQUAL, 'store.set(f"sum:{job}", int(store.get(f"sum:{job}") or 0) + amount)', True),
    "locked_total": (UNEQUAL, "with sql.transaction(): " + WRITE.format(lock=" FOR UPDATE"), False),
    "in_place": (UNEQUAL, 'sql("UPDATE jobs SET points = points + :n WHERE id = :job", job, n=amount)', False),
}
MARKED_BATCH = """
    sql("INSERT INTO jobs (id, task) VALUES (:job || 'a', 'new'), (:job || 'b', 'new') ON CONFLICT DO NOTHING", job)
    for part in "ab":
        try:
            post(job, part, headers={{"Idempotency-Key": job + part}})
        except OSError:
            sql("UPDATE jobs SET {failure} WHERE id = :job", job + part)
            {reaction}
        sql("UPDATE jobs SET task = 'sent' WHERE id = :job", job + part)
"""
RETRY = """
    try:
        post(job, "call", headers={{"Idempotency-Key": job}})
    except OSError:
        raise self.retry(countdown=60, args=[{argument}])
"""
ERRORS = {  # each with its options, its body, and the texts of its report
    "stops": (
        "",
        MARKED_BATCH.format(failure="task = 'failed'", reaction="return"),
        ["/hooks/*", "must not stop the others"],
    ),
    "goes_on": ("", MARKED_BATCH.format(failure="task = 'failed'", reaction="continue"), []),
    "goes_on_with_a_code": ("", MARKED_BATCH.format(failure="points = 503", reaction="continue"), []),
    "expires": ("expires=30", RETRY.format(argument="job"), ["expires (`expires`) during", "Make `expires` longer"]),
    "outlasts": ("expires=600", RETRY.format(argument="job"), []),
    "unsendable": ("", RETRY.format(argument="object()"), ["`kombu.exceptions.EncodeError`", "must be serializable"]),
}
TICK = """

@app.task(name="{name}", bind=True)
def {name}(self):
    sql = postgresql
    collected = 0
    for job in sql("SELECT id FROM jobs WHERE task = :job AND NOT done ORDER BY id", self.name):
        amount = sql("SELECT points FROM jobs WHERE id = :job", job)[0]
        {claim}
        try:
            post(job, "call", headers={{"Idempotency-Key": job}})
        except OSError:
            {handler}
        with sql.transaction():
            sql("UPDATE jobs SET done = TRUE WHERE id = :job", job)
            {each}
    {end}
"""
ADD = 'sql("UPDATE totals SET n = n + :n WHERE job = :job", self.name, n={})'
ASSIGN = 'sql("UPDATE totals SET n = :n WHERE job = :job", self.name, n={})'
READ = 'sql("SELECT n FROM totals WHERE job = :job", self.name)[0]'
SUM = 'sum(sql("SELECT points FROM jobs WHERE done AND task = :job", self.name))'
CLAIM = (
    """if not sql("UPDATE jobs SET owner = :n WHERE id = :job AND owner = ''", job, n=os.urandom(8).hex()): continue"""
)
IN_EACH_TURN = {"claim": "", "handler": "raise", "each": ADD.format("amount"), "end": ""}
AT_END = IN_EACH_TURN | {"each": "collected += amount", "end": ADD.format("collected")}
TICKS = {  # each with its parts, its exit code, and a text of its report
    "added_at_end": (AT_END, Exit.NOT_MET, "`totals.n` leaves out what the first run did"),
    "assigned_at_end": (AT_END | {"end": ASSIGN.format(f"{READ} + collected")}, Exit.NOT_MET, "keeps in memory"),
    "added_in_parts": (AT_END | {"handler": "continue"}, Exit.INCONCLUSIVE, "each run added another amount"),
    "recomputed": (AT_END | {"end": ASSIGN.format(SUM)}, Exit.MET, "No high finding"),
    "added_in_each_turn": (IN_EACH_TURN, Exit.MET, "No high finding"),
    "names_its_task": (
        IN_EACH_TURN | {"claim": 'sql("UPDATE jobs SET owner = :n WHERE id = :job", job, n=self.request.id)'},
        Exit.MET,
        "No high finding",
    ),
    "keeps_its_claim": (IN_EACH_TURN | {"claim": CLAIM}, Exit.NOT_MET, '| if not sql("***", job, n=os.urandom'),
    "releases_its_claim": (
        IN_EACH_TURN | {"claim": CLAIM, "handler": """sql("UPDATE jobs SET owner = '' WHERE id = :job", job); raise"""},
        Exit.MET,
        "No high finding",
    ),
}
WRITING_HANDLER = """
    with sql.transaction():
        try:
            post(job, "first")
        except OSError:
            sql("UPDATE jobs SET task = 'failed' WHERE id = :job", job)
        outlasts.delay(job)
"""
FAN_OUT = """
    for part in "ab":
        notifies.delay(job + part)
    post(job, "end", headers={"Idempotency-Key": job})
"""
RETRIES = "autoretry_for=(OSError,), max_retries=1"
LOCKED_TICK = """

@app.task(name="{name}", bind=True)
def {name}(self):
    with postgresql._engine.connect() as connection:
        due = "SELECT id, points FROM jobs WHERE task = %s AND NOT done ORDER BY id FOR UPDATE"
        for job, amount in connection.exec_driver_sql(due, (self.name,)).all():
            connection.exec_driver_sql("UPDATE totals SET n = n + %s WHERE job = %s", (amount, self.name))
            connection.exec_driver_sql("UPDATE jobs SET done = TRUE WHERE id = %s", (job,))
            {each}
        connection.commit()
"""
COMMITS = {"commits_each_row": "connection.commit()", "commits_once": ""}
DUES = """
INSERT INTO jobs (id, task, points) VALUES ('{{id}}a', '{name}', 10), ('{{id}}b', '{name}', 25);
INSERT INTO totals VALUES ('{name}', 0) ON CONFLICT DO NOTHING
"""


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    sources = [TASK.format(name=name, options=options, body=body) for name, (options, body, _texts) in ERRORS.items()]
    for name, (amounts, addition, _is_racy) in TOTALS.items():
        sources.append(TASK.format(name=name, options="", body=SHARED_BATCH.format(amounts=amounts, addition=addition)))
    sources += [TICK.format(name=name, **parts) for name, (parts, _code, _text) in TICKS.items()]
    sources.append(TICK.format(name="swallows", **IN_EACH_TURN | {"handler": "pass"}))
    sources.append(TASK.format(name="handles", options="", body=WRITING_HANDLER))
    sources.append(TASK.format(name="fans_out", options=RETRIES, body=FAN_OUT))
    sources.append(TASK.format(name="notifies", options=RETRIES, body='    post(job, "item")'))
    sources += [LOCKED_TICK.format(name=name, each=each) for name, each in COMMITS.items()]
    with deploy_races(tmp_path_factory.mktemp("batches"), sources) as races:
        yield races


def make_case(name):
    return Case(name, "none", database="postgresql")


@pytest.fixture
def prove(request):
    return partial(prove_variant, request, "batch")


@pytest.mark.parametrize("name", mark_recorded(TOTALS, but=["equal_amounts"]))
def test_two_runs_that_share_a_batch_are_harmful_when_their_total_is_wrong(prove, name):
    amounts, _addition, is_racy = TOTALS[name]
    proof = prove(make_case(name), "--overlaps")

    assert proof.code == (Exit.NOT_MET if is_racy else Exit.MET), proof.text
    for row in proof.report.overlap_rows:
        counts = Counter(proof.truth["work"][row.request])
        is_wrong = counts["increment"] + counts["sum"] != sum(amount for _part, amount in amounts)
        assert bool(row.findings) == is_wrong, proof.text
    assert ("overwrites the other's change" in proof.text) == is_racy


@pytest.mark.parametrize("name", mark_recorded(ERRORS, but=["expires"]))  # the test of edited code proves `stops` live
def test_work_that_one_error_strands_is_a_high_finding_until_it_is_fixed(prove, name):
    _options, _body, texts = ERRORS[name]
    proof = prove(make_case(name), *HIGH_ERRORS)

    assert proof.code == (Exit.NOT_MET if texts else Exit.MET), proof.text
    assert all(text in proof.text for text in texts), proof.text


@pytest.mark.parametrize("name", mark_recorded(TICKS, but=["added_at_end"]))
def test_a_tick_is_red_only_if_its_errors_leave_the_total_short(prove, name):
    _parts, expected_code, text = TICKS[name]
    proof = prove(make_case(name)._replace(trigger="tick"), *HIGH_ERRORS, script=DUES.format(name=name))

    assert proof.code == expected_code, proof.text
    assert text in proof.text
    assert (proof.truth["work"][name]["upsert"] < proof.truth["points"]) == (proof.code == Exit.NOT_MET)


@pytest.mark.recorded
def test_a_call_that_took_effect_and_is_marked_as_failed_is_half_done_in_any_turn(prove):
    proof = prove(make_case("goes_on"), *HIGH_ERRORS)

    rows = [row for row in proof.report.error_rows if not row.point.is_permanent]
    outcomes = {row.point.effect.occurrence: row.error.outcome for row in rows if row.point.fault == "answer_lost"}
    assert outcomes == {1: "half_done", 2: "half_done"}, proof.text


def test_a_parent_that_publishes_its_items_again_has_restarted_its_batch(prove):
    proof = prove(make_case("fans_out"), *HIGH_ERRORS)

    assert "`fans_out` starts its batch again, and `notifies` calls" in proof.text
    exhausted = [row for row in proof.report.error_rows if row.error.outcome == "gave_up"]
    assert {row.error.left for row in exhausted if row.point.task == "notifies"} == {()}  # its sibling made the call


@pytest.mark.recorded
def test_a_tick_that_marks_an_item_after_its_error_has_swallowed_that_error(prove):
    name = "swallows"
    proof = prove(make_case(name)._replace(trigger="tick"), *HIGH_ERRORS, script=DUES.format(name=name))

    causes = {finding.diagnosis.value for row in proof.report.error_rows for finding in row.findings}
    assert causes == {"error_swallowed"}, proof.text


def test_a_write_that_only_an_injected_error_causes_is_no_early_publication_in_the_next_diagnosis(races):
    races.diagnose_case(make_case("handles"), *HIGH_ERRORS, "--task", "handles")
    assert races.report.error_rows

    races.call("diagnose")
    assert "published_before_commit" not in {risk.diagnosis.value for risk in races.report.risks}


@pytest.mark.parametrize("name", mark_recorded(COMMITS, but=["commits_each_row"]))
def test_a_locked_batch_races_only_if_it_commits_before_its_last_row(prove, name):
    proof = prove(make_case(name)._replace(trigger="tick"), "--overlaps", script=DUES.format(name=name))

    is_racy = bool(COMMITS[name])
    assert proof.code == (Exit.NOT_MET if is_racy else Exit.MET), proof.text
    assert (proof.truth["work"][name]["upsert"] > proof.truth["points"]) == is_racy
    assert any(row.findings and row.point.effect.is_read for row in proof.report.overlap_rows) == is_racy


def test_a_worker_with_pauses_is_restarted_only_if_its_code_was_edited(tmp_path):
    options, body, _texts = ERRORS["stops"]
    with deploy_races(tmp_path, [TASK.format(name="stops", options=options, body=body)]) as races:
        assert races.diagnose_case(make_case("stops"), *HIGH_ERRORS) == Exit.NOT_MET
        with (tmp_path / "experiment.toml").open("a") as file:
            file.write(f"start = {json.dumps(races.worker_command)}\n")
        source = tmp_path / "generated.py"
        added_task = TASK.format(name="added", options=options, body="    pass")
        source.write_text(source.read_text().replace("return", "continue") + added_task)

        for is_restarted in (True, False):
            assert races.call("diagnose", *HIGH_ERRORS) == Exit.MET, races.output
            assert ("Restarting" in races.output) == is_restarted
            assert "1 of 2 tasks examined" in races.output
