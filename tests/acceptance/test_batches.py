"""A task that works through several rows, and a retry that never runs."""

import pytest

from experimento.exits import Exit
from tests.support.races.cases import Case
from tests.support.races.deployment import deploy_races

pytestmark = pytest.mark.extended
TASK = """

@app.task(name="{name}", bind=True, {options})
def {name}(self, job):
    sql = postgresql
{body}
"""
SHARED_BATCH = """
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
TOTALS = {  # each with its amounts, its addition, and whether that can lose an update
    "equal_amounts": (EQUAL, WRITE.format(lock=""), True),
    "unequal_amounts": (UNEQUAL, WRITE.format(lock=""), True),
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


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    sources = [TASK.format(name=name, options=options, body=body) for name, (options, body, _texts) in ERRORS.items()]
    for name, (amounts, addition, _is_racy) in TOTALS.items():
        sources.append(TASK.format(name=name, options="", body=SHARED_BATCH.format(amounts=amounts, addition=addition)))
    with deploy_races(tmp_path_factory.mktemp("batches"), sources) as races:
        yield races


def make_case(name):
    return Case(name, "none", database="postgresql")


@pytest.mark.parametrize("name", TOTALS)
def test_two_runs_that_share_a_batch_are_harmful_when_their_total_is_wrong(races, name):
    amounts, _addition, is_racy = TOTALS[name]
    case = make_case(name)
    assert races.overlap(case) == (Exit.NOT_MET if is_racy else Exit.MET), races.output

    for row in races.report.overlap_rows:
        counts = races.count_work(case, row.request)
        is_wrong = counts["increment"] + counts["sum"] != sum(amount for _part, amount in amounts)
        assert bool(row.findings) == is_wrong, races.output
    assert ("overwrites the other's change" in " ".join(races.output.split())) == is_racy


@pytest.mark.parametrize("name", ERRORS)
def test_work_that_one_error_strands_is_a_high_finding_until_it_is_fixed(races, name):
    _options, _body, texts = ERRORS[name]
    code = races.diagnose_case(make_case(name), "--errors", "--severity", "high")

    assert code == (Exit.NOT_MET if texts else Exit.MET), races.output
    assert all(text in " ".join(races.output.split()) for text in texts), races.output
