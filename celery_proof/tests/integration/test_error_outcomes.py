"""The outcome of an injected error, for each usual way of handling one. A real worker records the effects."""

import sqlite3
import uuid
from contextlib import closing
from dataclasses import replace

import pytest

from celery_accounting.faults import Fault
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.judge.excusing import list_excused
from celery_proof.proof.judge.stored_harms import add_error_doubt
from celery_proof.proof.judge.verdict import ERROR_POLICY, analyze, judge_trial
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Crash, Evidence, Observation
from celery_proof.proof.model.points import CrashPoint, NextEffect
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe.damage import find_work_state
from celery_proof.proof.wording import describe_difference
from experimento.causes.trials import Trial
from tests.support.effects_bench import open_bench

pytestmark = pytest.mark.extended
TASK = "execute"
SETUP = """
import io, json, os, pathlib, smtplib, sqlite3, time, boto3, redis, requests
from celery import current_task
from contextlib import closing, suppress
store = redis.Redis.from_url(REDIS, retry=None)

def get_id():
    return current_task.request.root_id

def sql(statement, **values):
    with closing(sqlite3.connect("shop.db", isolation_level=None)) as database:
        return database.execute(statement, {"id": get_id(), **values}).rowcount

def update(assignment, **values):
    sql(f"UPDATE orders SET {assignment} WHERE id = :id", **values)

def become(state):
    update("state = :state", state=state)

def log(text):
    sql("INSERT INTO history (ref, text) VALUES (:id, :text)", text=text)

def save(path, mode, **fields):
    with open(path, mode) as file:
        file.write(json.dumps({"order": get_id(), "error": None, **fields}) + "\\n")

def read(column):
    with closing(sqlite3.connect("shop.db")) as database:
        return database.execute(f"SELECT {column} FROM orders WHERE id = ?", [get_id()]).fetchone()[0]

def post(path="charges", key=None, **fields):
    headers = {"Idempotency-Key": key and key + get_id()}
    requests.post(f"{URL}/{path}", json={"order": get_id(), **fields}, headers=headers).raise_for_status()

def get():
    requests.get(f"{URL}/rates").raise_for_status()

def mail(subject="Thanks"):
    with smtplib.SMTP(*SMTP) as server:
        server.sendmail("shop@example.com", "ana@example.com", f"Subject: {subject}\\r\\n\\r\\n{get_id()}")

def put(**options):
    requests.put(f"{URL}/files/{get_id()}", **options).raise_for_status()

def connect_aws(service):
    return boto3.client(service, "eu-west-1", endpoint_url=URL, aws_access_key_id="a", aws_secret_access_key="b")

def upload(**options):
    file = io.BytesIO(b"%PDF" + os.urandom(99))
    connect_aws("s3").upload_fileobj(file, "bucket", get_id(), Config=boto3.s3.transfer.TransferConfig(**options))

def pay_with_stripe():
    import stripe
    stripe.HTTPClient.INITIAL_DELAY = 0
    stripe.enable_telemetry = False  # or its first call on a machine writes a file
    client = stripe.StripeClient("sk_test_1", base_addresses={"api": URL + "/json"}, max_network_retries=2)
    client.v1.charges.create({"amount": 5})

def announce(state):
    store.publish("progress", f"{get_id()}:{state}")

def lock(**options):
    return store.set(f"lock:{get_id()}", 1, nx=True, **options)

def unlock():
    store.delete(f"lock:{get_id()}")

def retry(work):
    for attempt in range(2):
        try:
            return work()
        except Exception:
            if attempt:
                raise
"""
SCHEMA = """
CREATE TABLE orders (id PRIMARY KEY, state DEFAULT 'new', receipt, points DEFAULT 0, attempts DEFAULT 0, failed_at,
    locked_until, progress DEFAULT 0, step, worker);
CREATE TABLE history (id INTEGER PRIMARY KEY, ref, text);
CREATE TABLE intentos (id INTEGER PRIMARY KEY, ref);
CREATE TABLE quiz_attempt (id INTEGER PRIMARY KEY, score, tries_left);
INSERT INTO quiz_attempt VALUES (1, 0, 50);
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with (
        open_bench(tmp_path_factory.mktemp("errors")) as bench,
        closing(sqlite3.connect(bench.folder / "shop.db", isolation_level=None)) as bench.database,
    ):
        bench.database.executescript(SCHEMA)
        bench.start_worker("--concurrency=1")
        yield bench


def run_order(bench, module, task):
    """Return the observation of one order's task, and its error."""
    bench.database.execute("INSERT INTO orders (id) VALUES (?)", [task])
    (bench.folder / f"{task}.upload").touch()
    answer = bench.send(module, task_id=task).get(timeout=60, interval=0.01)
    operations = bench.read_ended_task(task)
    reads = [operation for operation in operations if operation.is_read]
    operations = [operation for operation in operations if not operation.is_read]
    return Observation(operations, reads=reads, own_tasks={task: TASK}), answer.get("error", "")


def inject_error(bench, code, error, **options):
    evidence, usual = record_error(bench, code, error, **options)
    return analyze(evidence, ERROR_POLICY, usual)


def record_error(bench, code, error, occurrence=1, *, with_rerun=False, **options):
    """Run some code, whose lines `|` separates. `error` is like `retried 2 refused`: the second effect is refused."""
    *modes, position, fault = error.split()
    body = "def work():\n" + "".join(f"    {line}\n" for line in code.split(" | "))
    module = bench.write(body + ("retry(work)" if modes else "work()"), SETUP)
    baselines = [Baseline(run_order(bench, module, uuid.uuid4().hex)[0], frozenset()) for _baseline in range(2)]
    if position == "read":
        (failed,) = baselines[0].observation.reads[0].effects
    else:
        failed = baselines[0].recording.effects[int(position) - 1].effect
    task = uuid.uuid4().hex
    bench.request_fault(task, failed.site, fault, occurrence=occurrence, **options)
    observation, failure = run_order(bench, module, task)

    log = bench.read_fault_log()
    assert log[0].kind == "injected"
    observation = replace(observation, failed_runs={operation.run for operation in observation.operations})
    effect = NextEffect(failed.kind, failed.target, failed.where, failed.site, is_read=failed.is_read)
    point = CrashPoint(TASK, CrashStep.EFFECT, Trial.TASK_ERROR, effect=effect, fault=Fault(fault), **options)
    evidence = Evidence(Crash(point, has_begun=True), observation=observation, fault_log=log, failure=failure)
    if with_rerun:
        rerun_id = uuid.uuid4().hex  # the result backend keeps one answer for each id
        bench.send(module, task_id=rerun_id, root_id=task).get(timeout=60, interval=0.01)
        writes = [call._replace(task=task) for call in bench.read_ended_task(rerun_id) if not call.is_read]
        evidence = replace(evidence, rerun=replace(observation, operations=[*observation.operations, *writes]))
    return evidence, UsualRequest(baselines, frozenset([TASK]))


PAY = "post() | become('paid')"
PAY_OR_MARK = "try: post() | except OSError: return become('failed') | become('paid')"
LOG_ATTEMPT = "log('pending') | try: post() | except OSError: sql('UPDATE history SET text = 0 WHERE ref = :id'); raise"
READ_AND_ADD = "key = 'tries:' + get_id() | store.set(key, int(store.get(key) or 0) + {}) | post()"
SAVE_STATE = "state = 'bounced' | with suppress(OSError): mail(); state = 'sent' | "
CACHE = "try: store.setex(get_id(), 60, {}) | except redis.RedisError: pass"
LEASE = "update('locked_until = :time', time=time.time() + 60) | post() | "
LOG_EITHER = "text = 'failed' | try: post(); text = 'sent' | finally: log(text)"
SAVE_EITHER = "text = 'failed' | try: post(); text = 'sent' | finally: save('log.jsonl', 'a', state=text)"


@pytest.mark.parametrize(
    ("code", "error", "outcome"),
    [
        (PAY, "1 refused", "failed"),
        (PAY, "1 answer_lost", "half_done"),
        (PAY, "retried 1 unavailable", "recovered"),
        (PAY, "retried 1 answer_lost", "repeated"),
        (PAY, "retried 2 refused", "repeated"),
        ("mail()", "1 answer_lost", "failed"),
        ("with suppress(OSError): mail() | become('told')", "1 refused", "swallowed"),
        ("with suppress(OSError): mail() | become('told')", "1 answer_lost", "recovered"),
        # A handler that tries again from another line.
        ("try: post() | except OSError: post()", "1 refused", "recovered"),
        ("try: mail() | except OSError: mail()", "1 answer_lost", "repeated"),
        # Records of the failure, in the places of the usual writes.
        (PAY_OR_MARK, "1 refused", "recorded"),
        (PAY_OR_MARK, "1 answer_lost", "half_done"),
        (LOG_EITHER, "1 refused", "recorded"),
        (LOG_EITHER, "retried 1 refused", "recovered"),
        ("try: post() | except OSError: log('failed'); raise | log('sent')", "retried 1 refused", "recovered"),
        ("try: mail() | except OSError: update('failed_at = CURRENT_TIMESTAMP')", "1 refused", "recorded"),
        (
            "become('busy') | try: post() | except OSError: become('failed'); raise | become('paid')",
            "2 refused",
            "recorded",
        ),
        (LOG_ATTEMPT, "retried 2 unavailable", "recovered"),
        ("log('pending') | post()", "retried 2 unavailable", "repeated"),
        # An empty column is no record, and neither is a clean-up.
        (
            "n = None | with suppress(OSError): post(); n = get_id() | update('state = 1, receipt = :n', n=n)",
            "1 refused",
            "swallowed",
        ),
        ("lock() | try: post() | except OSError: return unlock() | unlock()", "2 refused", "swallowed"),
        ("try: post() | except OSError: store.incr('errors')", "1 refused", "swallowed"),
        ("try: post() | except OSError: store.hincrby('stats', 'errors')", "1 refused", "swallowed"),
        ("try: post() | except OSError: store.hincrby('faults', get_id())", "1 refused", "recorded"),
        ("try: post() | except OSError: update('points = NULL')", "1 refused", "swallowed"),
        ("try: post() | except OSError: store.rpush('failed', get_id())", "1 refused", "recorded"),
        # A failure may be recorded in any form.
        (SAVE_STATE + "become(json.dumps({'id': get_id(), 'state': state}))", "1 refused", "recorded"),
        (SAVE_STATE + "become(json.dumps({'id': get_id(), 'state': 'sent'}))", "1 refused", "swallowed"),
        (SAVE_STATE + "log(f'mail {get_id()}: {state}')", "1 refused", "recorded"),
        (SAVE_STATE + "store.set(get_id(), json.dumps([get_id(), state]))", "1 refused", "recorded"),
        ("try: mail() | except OSError: return put(json={'state': 'failed'}) | put(json={})", "1 refused", "recorded"),
        (
            "save = pathlib.Path(get_id()).write_text | try: mail() | except OSError: return save('no') | save('ok')",
            "1 refused",
            "recorded",
        ),
        ("try: post() | except OSError: mail('It failed')", "1 refused", "recorded"),
        ("become('busy') | try: post() | except OSError: mail('It failed'); raise", "2 refused", "half_done"),
        (SAVE_STATE + "update('receipt = :is_sent', is_sent=state == 'sent')", "1 refused", "recorded"),
        # One line writes either outcome to a file.
        (SAVE_EITHER, "1 refused", "recorded"),
        (SAVE_EITHER, "retried 1 refused", "recovered"),
        ("n = 0 | try: post(); n = 200 | finally: save('log.jsonl', 'a', n=n)", "retried 1 refused", "undecided"),
        ("save('log.jsonl', 'a') | post()", "retried 2 refused", "repeated"),
        ("post() | save('log.jsonl', 'a') | mail()", "retried 3 refused", "repeated"),
        (SAVE_STATE + "print('mails failed:', int(state != 'sent'), file=open('n.txt', 'a'))", "1 refused", "recorded"),
        (SAVE_STATE + "save(get_id(), 'w', ok=state == 'sent')", "1 refused", "recorded"),
        (SAVE_STATE + "save('log.jsonl', 'a', state='sent')", "1 refused", "swallowed"),
        (SAVE_STATE + "save(get_id(), 'w', state=state) | save(get_id(), 'w', state='sent')", "1 refused", "swallowed"),
        # A record that is overwritten is none, and neither is a fallback.
        ("try: post() | except OSError: become('failed') | become('paid')", "1 refused", "swallowed"),
        ("try: post() | except OSError: become('failed'); raise | finally: become('paid')", "1 refused", "half_done"),
        (
            "try: post() | except OSError: store.set(get_id(), 'failed') | store.set(get_id(), 'ok')",
            "1 refused",
            "swallowed",
        ),
        (SAVE_STATE + "update('state = 1, receipt = :n', n='yes' * (state == 'sent'))", "1 refused", "swallowed"),
        (SAVE_STATE + "update('state = 1, points = :n', n=500 * (state == 'sent'))", "1 refused", "swallowed"),
        ("try: post(); become(1) | except OSError: update('state = 1, receipt = NULL')", "1 refused", "swallowed"),
        # Nothing ran again.
        ("announce('started') | try: post() | except OSError: announce('aborted'); raise", "2 refused", "recorded"),
        ("try: announce('started'); post() | except Exception: announce('failed'); raise", "1 answer_lost", "recorded"),
        ("log('busy') | with store.lock(get_id()), suppress(OSError): post()", "3 refused", "swallowed"),
        # One object is overwritten, unless its body has values.
        ("put(data=b'%PDF-1.4 ' + os.urandom(9).hex().encode())", "retried 1 answer_lost", "recovered"),
        ("put(json={'balance': int.from_bytes(os.urandom(3))})", "retried 1 answer_lost", "repeated"),
        ("put(data=b'%d' % int.from_bytes(os.urandom(3)))", "retried 1 answer_lost", "repeated"),
        ("upload() | post()", "retried 2 refused", "recovered"),
        ("upload(multipart_threshold=1) | post()", "retried 4 refused", "recovered"),
        ("connect_aws('secretsmanager').get_secret_value(SecretId='a') | post()", "retried 1 refused", "recovered"),
        ("connect_aws('sqs').send_message(QueueUrl=URL, MessageBody='a') | post()", "retried 2 refused", "repeated"),
        ("pay_with_stripe()", "1 answer_lost", "recovered"),
        # A best-effort key is a cache, unless it guards an effect.
        ("store.get(get_id()) | " + CACHE.format(1.17) + " | post()", "1 refused", "recovered"),
        (CACHE.format(1.17) + " | post()", "2 refused", "failed"),
        ("if store.get(get_id()): return | post() | " + CACHE.format(1.17), "2 refused", "swallowed"),
        ("if store.get(get_id()): return | " + CACHE.format(1) + " | post()", "1 refused", "swallowed"),
        # Only a counter of attempts may grow with them.
        ("update('attempts = attempts + 1') | post()", "retried 2 refused", "recovered"),
        ("update('points = points + 1') | post()", "retried 2 refused", "repeated"),
        ("update('attempts = attempts + 10') | post()", "retried 2 refused", "repeated"),
        ("sql('UPDATE quiz_attempt SET score = score + 10') | post()", "retried 2 refused", "repeated"),
        ("sql('UPDATE quiz_attempt SET tries_left = tries_left - 1') | post()", "retried 2 refused", "recovered"),
        ("sql('INSERT INTO intentos (ref) VALUES (:id)') | post()", "retried 2 refused", "recovered"),
        ("store.incr(f'attempts:{get_id()}') | post()", "retried 2 refused", "recovered"),
        ("store.hincrby(f'attempts:{get_id()}', 'n', 10) | post()", "retried 2 refused", "repeated"),
        ("store.hincrby(f'attempt:{get_id()}', 'score') | post()", "retried 2 refused", "repeated"),
        ("store.hincrby(f'order:{get_id()}', 'retries') | post()", "retried 2 refused", "recovered"),
        (READ_AND_ADD.format(1), "retried 2 refused", "recovered"),
        (READ_AND_ADD.format(10), "retried 2 refused", "repeated"),
        # Handlers that undo work.
        (
            "log('paid') | try: post() | except OSError: sql('DELETE FROM history WHERE ref = :id'); raise",
            "retried 2 refused",
            "recovered",
        ),
        ("become('paid') | try: post() | except OSError: become('new'); raise", "2 refused", "failed"),
        ("become('paid') | try: post() | except OSError: become('new'); raise", "2 answer_lost", "half_done"),
        ("post() | try: become('paid') | except Exception: post('refunds'); raise", "2 refused", "undecided"),
        ("post() | try: become('paid') | except Exception: mail('Alert'); raise", "2 refused", "half_done"),
        ("try: post() | except OSError: mail('Alert'); raise | mail()", "retried 1 refused", "recovered"),
        # An alert undoes no charge, and neither does a write to another key. Nor does progress record one.
        ("try: post() | except OSError: post('alerts'); raise", "retried 1 answer_lost", "repeated"),
        (
            "store.incr('a/sold') | try: post() | except OSError: store.incr('a/errors'); raise",
            "retried 2 refused",
            "repeated",
        ),
        (
            "try: post(); store.set('progress', 9); become(1) | except Exception: become('failed')",
            "3 refused",
            "half_done",
        ),
        # Locks.
        (LEASE + "update('locked_until = NULL')", "3 refused", "locked"),
        (LEASE + "update('locked_until = NULL, state = 1')", "3 refused", "half_done"),
        ("if not lock(): return | post() | unlock()", "retried 2 refused", "skipped"),
        ("lock(ex=60) | try: post() | finally: unlock()", "2 refused", "failed"),
        ("lock(ex=60) | try: post() | finally: unlock()", "1 answer_lost", "failed"),
        ("lock(ex=60) | try: post() | finally: unlock()", "3 refused", "locked"),
        ("if not lock(): return | post() | unlock()", "retried 2 answer_lost", "locked"),
    ],
)
def test_the_outcome_follows_what_the_code_left(bench, code, error, outcome):
    assert ERROR_POLICY.decide(inject_error(bench, code, error)).kind.error_outcome == outcome


STRICT = Declarations(is_lost_work_high=True)
ON_ERROR = "try: post() | except OSError: {} | become('paid')"
SAVE_RATE = "rate = 1.5 | with suppress(OSError): post(); rate = 2.5 | "


@pytest.mark.parametrize(
    ("code", "record"),
    [
        # A value that only the handler stores, or that takes the place of the usual one.
        (ON_ERROR.format("update('points = 5')"), "undecided"),
        (ON_ERROR.format("return update('receipt = :text', text='N/A')"), "undecided"),
        (ON_ERROR.format("store.set(f'rate:{get_id()}', 1.5)"), "undecided"),
        (ON_ERROR.format("pathlib.Path(get_id()).write_text('placeholder')"), "undecided"),
        (SAVE_RATE + "update('state = 1, points = :rate', rate=rate)", "undecided"),
        (SAVE_RATE + "update('points = :rate, failed_at = CURRENT_TIMESTAMP', rate=rate)", "undecided"),  # as usual
        (SAVE_RATE + "log(rate)", "undecided"),
        (SAVE_RATE + "save('log.jsonl', 'a', risk='low' if rate < 2 else 'high')", "undecided"),
        ("try: post() | except OSError: return update('points = 5') | update('state = 1, points = 9')", "undecided"),
        # An entry that only the handler adds, and that says nothing of a failure.
        (ON_ERROR.format("log('approved')"), "undecided"),
        (ON_ERROR.format("save('finished.txt', 'a')"), "undecided"),
        (ON_ERROR.format("store.sadd('cleared', get_id())"), "undecided"),
        # A state or a count beside every value of a success.
        ("try: mail() | except OSError: become('sent')", "undecided"),
        (ON_ERROR.format("store.hset(get_id(), 'status', 'declined')"), "undecided"),
        (ON_ERROR.format("update('attempts = attempts + 1')"), "undecided"),
        ("n = 1 | with suppress(OSError): mail(); n = 0 | update('state = 1, attempts = :n', n=n)", "undecided"),
        # Another state, which does not say that the work is undone.
        (ON_ERROR.format("return become('approved')"), "undecided"),
        (ON_ERROR.format("return store.hset(get_id(), 'status', 'low')"), "undecided"),
        (
            "try: mail() | except OSError: return update('state = :s, points = 1', s='done') | become('sent')",
            "undecided",
        ),
        # A setback or a count in place of a success.
        (ON_ERROR.format("return update('receipt = :text', text='NO_ENVIADO')"), "presumed"),
        ("try: post() | except OSError: return become(3) | become(2)", "presumed"),
        (ON_ERROR.format("return update('attempts = attempts + 1')"), "presumed"),
        (ON_ERROR.format("return become('declined')"), "presumed"),
        (ON_ERROR.format("return store.hset(get_id(), 'status', 'declined')"), "presumed"),
        (SAVE_STATE + "become(state)", "presumed"),
        (SAVE_STATE + "save('log.jsonl', 'a', state=state)", "presumed"),
        (SAVE_STATE + "store.set(f'status:{get_id()}', state)", "presumed"),
        # A word or a name for the failure, an entry in a backlog, or an error that leaves the task.
        (ON_ERROR.format("update('receipt = :text', text='charge failed')"), "certain"),
        (ON_ERROR.format("update('points = 5, failed_at = CURRENT_TIMESTAMP')"), "certain"),
        (ON_ERROR.format("log('declined')"), "certain"),
        (ON_ERROR.format("store.rpush('dlq', get_id())"), "certain"),
        (ON_ERROR.format("save(f'outbox-{get_id()}', 'w')"), "certain"),
        (SAVE_STATE + "save('log.jsonl', 'a', state=state.replace('bounced', 'failed'))", "certain"),
        (ON_ERROR.format("store.sadd('to_review', get_id())"), "certain"),
        (ON_ERROR.format("update('points = 5'); raise"), "certain"),
    ],
)
def test_a_value_that_may_be_a_fallback_is_no_proof_of_a_record(bench, code, record):
    lenient = inject_error(bench, code, "1 refused")
    strict = replace(lenient, declared=STRICT)
    assert ERROR_POLICY.decide(strict).kind.error_outcome == ("undecided" if record == "undecided" else "recorded")
    assert lists_guess(strict) is (record == "presumed")
    # A file without `lost_work` keeps its result.
    assert ERROR_POLICY.decide(lenient).kind.error_outcome == "recorded"
    assert lists_guess(lenient) is (record != "certain")


def lists_guess(analysis):
    return any(effect.rule == "presumed_record" for effect in list_excused(analysis))


LOOK_UP = "rate = 1.5 | with suppress(OSError): get(); rate = 2.5 | "


@pytest.mark.parametrize(
    ("code", "outcome"),
    [
        (LOOK_UP + "store.set(f'rate:{get_id()}', rate)", "undecided"),
        (LOOK_UP + "pathlib.Path(get_id()).write_text(str(rate))", "undecided"),
        (LOOK_UP + "update('points = :rate', rate=rate)", "undecided"),
        (LOOK_UP + "become('cleared')", "undecided"),  # the fallback equals the usual answer
        (LOOK_UP + "become('approved' if rate < 2 else 'held')", "undecided"),
        (LOOK_UP + "become('failed' if rate < 2 else 'held')", "recorded"),
        (LOOK_UP + "log('lookup failed') if rate < 2 else 0 | become('cleared')", "recovered"),
        ("try: get() | except OSError: get() | become('cleared')", "recovered"),
        ("retry(get) | become('cleared')", "recovered"),
        ("become('cleared') | with suppress(OSError): get()", "recovered"),  # nothing depends on the answer
    ],
)
def test_work_that_goes_on_after_a_failed_read_is_undecided(bench, code, outcome):
    evidence, usual = record_error(bench, code, "read refused")
    row = judge_trial(evidence, replace(usual, declared=STRICT))
    assert row.error.outcome == outcome


@pytest.mark.parametrize(
    ("handler", "needs_rerun"),
    [
        ("raise", True),
        ("return log('failed')", True),
        ("become('failed'); raise", False),
        ("become('new'); raise", False),
    ],
)
def test_only_a_state_that_stays_calls_for_another_run(bench, handler, needs_rerun):
    code = f"become('busy') | try: post() | except OSError: {handler} | become('paid')"
    assert Continuation(inject_error(bench, code, "2 refused")).may_be_turned_away is needs_rerun


@pytest.mark.parametrize(
    ("start", "error", "needs_rerun"), [("become('told')", "2 refused", True), (PAY, "3 refused", False)]
)
def test_a_recorded_failure_calls_for_another_run_if_the_work_began_with_a_claim(bench, start, error, needs_rerun):
    code = f"{start} | try: mail() | except OSError: log('failed')"
    assert Continuation(inject_error(bench, code, error)).may_be_turned_away is needs_rerun


@pytest.mark.parametrize(
    ("start", "remedy"), [("become('told')", "record_failure"), ("announce('started')", "surface_error")]
)
def test_a_progress_message_before_a_swallowed_error_is_no_claim(bench, start, remedy):
    (harm,) = ERROR_POLICY.decide(inject_error(bench, f"{start} | with suppress(OSError): mail()", "2 refused")).harms
    assert harm.remedy.value == remedy


@pytest.mark.parametrize(("code", "remedy"), [(PAY, "retry_safely"), (PAY_OR_MARK, "retry_in_handler")])
def test_autoretry_is_advised_only_for_an_error_that_leaves_the_task(bench, code, remedy):
    (harm,) = ERROR_POLICY.decide(inject_error(bench, code, "1 answer_lost")).harms
    assert harm.remedy.value == remedy


COMPLETE_ROW = "log(None) | post() | sql('UPDATE history SET text = 1 WHERE ref = :id')"


@pytest.mark.parametrize(
    ("code", "half_done_remedy", "stuck_remedy"),
    [
        (COMPLETE_ROW, "retry_safely", "mark_last"),
        ("become('done') | post()", "retry_safely", "mark_last"),
        ("become('busy') | post() | become('done')", "release_on_failure", "release_on_failure"),
        (
            "log('lock') | post() | sql('DELETE FROM history WHERE ref = :id')",
            "release_on_failure",
            "release_on_failure",
        ),
    ],
)
def test_only_a_task_that_holds_a_claim_is_told_to_release_it(bench, code, half_done_remedy, stuck_remedy):
    analysis = inject_error(bench, code, "2 refused")
    (half_done,) = ERROR_POLICY.decide(analysis).harms
    (stuck,) = ERROR_POLICY.decide(replace(analysis, rerun=analysis)).harms

    assert (half_done.remedy.value, stuck.remedy.value) == (half_done_remedy, stuck_remedy)


@pytest.mark.parametrize("turn", [1, 2])
def test_a_task_that_is_stuck_on_a_removed_file_is_not_said_to_have_a_mark(bench, turn):
    code = "for part in 'ab': |     name = get_id() + part |     os.mknod(name) |     os.remove(name) |     log(part)"
    analysis = inject_error(bench, code, "2 refused", occurrence=turn)

    (harm,) = ERROR_POLICY.decide(replace(analysis, rerun=analysis)).harms
    assert (harm.cause.value, harm.remedy.value) == ("stuck_after_error", "repair_leftovers")


def test_a_repeat_does_not_hide_the_work_that_the_retry_skipped(bench):
    analysis = inject_error(bench, "mail() | if not lock(): return | post() | unlock()", "retried 3 refused")
    assert [harm.cause.value for harm in ERROR_POLICY.decide(analysis).harms] == ["retry_repeats", "retry_skips"]


@pytest.mark.parametrize("work", ["open(get_id(), 'w').close()", "mail()", "post()", "upload()", "log('paid')"])
def test_marking_a_job_as_failed_has_one_result_with_or_without_raise(bench, work):
    code = f"try: |  become('busy') |  {work} |  become('done') | except Exception: become('failed')"

    for ending in ("", "; raise"):
        analysis = inject_error(bench, code + ending, "3 refused")
        assert ERROR_POLICY.decide(analysis).kind.error_outcome == ("half_done" if work == "post()" else "recorded")
        assert not Continuation(analysis).may_be_turned_away


@pytest.mark.parametrize(("error", "outcome"), [("2 refused", "half_done"), ("retried 2 refused", "gave_up")])
def test_the_retries_of_a_library_are_one_error_and_those_of_the_application_are_not(bench, error, outcome):
    analysis = inject_error(bench, "become('busy') | pay_with_stripe()", error, is_permanent=True)

    assert ERROR_POLICY.decide(analysis).kind.error_outcome == outcome


def test_the_calls_that_share_a_key_count_once(bench):
    analysis = inject_error(bench, "pay_with_stripe()", "retried 1 answer_lost", is_permanent=True)

    assert analysis.evidence.failed_attempts == 6
    assert [difference.count for difference in analysis.differences] == [2]


@pytest.mark.parametrize(
    ("work", "handler", "outcome"),
    [
        # Another way to do the same work.
        ("post()", "post('second/charges')", "undecided"),
        ("post()", "post('failover')", "undecided"),
        ("post()", "post('second/charges', reason='the first one failed')", "undecided"),
        ("post()", "log('failed'); post('alerts'); post('second/charges')", "undecided"),
        ("post(key='a')", "post('second/charges', key='b')", "undecided"),
        ("post(key='a')", "post('second/charges', key='a')", "undecided"),
        ("post('sms')", "post('texts', status='pending')", "undecided"),
        ("post()", "post('transactions', metadata={'primary_error': 'timeout'})", "undecided"),
        ("post()", "post('transactions', note='primary failed')", "undecided"),
        ("post()", "post('transactions', metadata={'error': 'timeout'}, first_status='failed')", "undecided"),
        ("post()", "requests.post(URL + '/sales?why=error', data={'ref': get_id(), 'memo': 'A failed'})", "undecided"),
        ("post('sms', text='Hi')", "post('texts', text='Hi', client_ref='primary-failed')", "undecided"),
        ("post('sms', text='It failed')", "post('texts', message='It failed')", "undecided"),
        ("post('send')", "mail()", "undecided"),
        ("post('alerts')", "post('second/alerts')", "undecided"),
        ("mail()", "mail('Your order')", "undecided"),
        ("mail('Payment failed')", "post('send', subject='Payment failed')", "undecided"),
        ("mail('Could not bill you')", "post('send', subject='Could not bill you')", "undecided"),
        ("mail()", "os.system('true')", "undecided"),
        # A log, a report of the failure, or a call that cannot do that work.
        ("post()", "log('failed')", "recovered"),
        ("post()", "post('logs')", "recovered"),
        ("post()", "post('billing/alerts')", "recovered"),
        ("post()", "post('chat', text='The charge failed')", "recovered"),
        ("post()", "post('chat', attachments=[{'text': 'Could not charge it'}])", "recovered"),
        ("post()", "post('hooks', status='failed')", "recovered"),
        ("post()", "post('hooks', event='charge.failed')", "recovered"),
        ("post()", "post('hooks', error={'reason': 'timeout'})", "recovered"),
        ("post()", "post('hooks', error_message='timeout')", "recovered"),
        ("post()", "requests.post(URL + '/hooks', data={'order': get_id(), 'state': 'error'})", "recovered"),
        ("post()", "requests.post(URL + '/hooks?status=failed')", "recovered"),
        ("post()", "requests.post(URL + '/topic', data='The charge failed')", "recovered"),
        ("post()", "mail('Look at this')", "recovered"),
        ("post(key='a')", "post(key='a')", "recovered"),
        ("mail()", "mail('Could not send it')", "recovered"),
        ("mail()", "mail('Error')", "recovered"),
        ("mail('It is pending')", "post('hooks', status='failed')", "recovered"),
    ],
)
def test_a_second_call_after_a_lost_answer_may_repeat_the_work(bench, work, handler, outcome):
    evidence, usual = record_error(bench, f"try: {work} | except OSError: {handler}", "1 answer_lost")
    row = add_error_doubt(judge_trial(evidence, usual))

    assert row.error.outcome == outcome
    assert [finding.remedy.value for finding in row.findings] == ["narrow_fallback"] * (outcome == "undecided")


@pytest.mark.parametrize(
    "code",
    [
        "for name in ('first', 'second'): |   with suppress(OSError): return post(name + '/charges')",
        "for name in ('first', 'second'): |   with suppress(OSError): return post(name + '/charges', key=name)",
        "for name in ('first', 'second'): |   with suppress(OSError): return post(name + '/charges', key='a')",
        "with suppress(OSError): return post() | post('second/charges')",
        "with suppress(OSError): return post(key='a') | post('second/charges', key='a')",
    ],
)
def test_a_failover_outside_an_except_block_is_never_harmless(bench, code):
    assert judge_trial(*record_error(bench, code, "1 answer_lost")).error.outcome in ("repeated", "undecided")


@pytest.mark.parametrize(("fields", "outcome"), [("status='failed'", "recorded"), ("note='A failed'", "undecided")])
def test_a_fallback_that_mentions_the_failure_does_not_record_it(bench, fields, outcome):
    evidence, usual = record_error(bench, f"try: post() | except OSError: post('sales', {fields})", "1 refused")
    assert judge_trial(evidence, usual).error.outcome == outcome
    assert find_work_state(evidence, usual) == {"recorded": "unfinished", "undecided": "unknown"}[outcome]


@pytest.mark.parametrize(
    ("second", "remedy", "text"),
    [("labels", "narrow_fallback", "/labels"), ("shipments", "keep_key", "/shipments dos veces")],
)
def test_a_loop_over_providers_names_the_second_and_advises_no_key(bench, second, remedy, text):
    code = f"for name in ('shipments', '{second}'): |   with suppress(OSError): return post(name)"
    row = judge_trial(*record_error(bench, code, "1 answer_lost"))
    assert [finding.remedy.value for finding in row.findings] == [remedy]
    assert describe_difference(row.effects[0]).endswith(text)


IMPORT = """upload = pathlib.Path(get_id() + '.upload') | try: |   {start} |   mail() |   {end} |   become('done') | \
except Exception as error: update('state = :state, receipt = :why', state='failed', why=repr(error)) | {after}"""
REMOVE = "upload.unlink(missing_ok=True)"
IF_NEW = "if read('state') != 'new': return |   "
TAKE, FREE = "update('worker = 1')", "update('worker = NULL')"


@pytest.mark.parametrize(
    ("start", "end", "after", "outcome"),
    [
        # Progress, under any name.
        ("update('progress = 10'); upload.read_text()", "update('progress = 100')", REMOVE, "recorded"),
        ("upload.read_text(); update('points = 10')", "update('points = 100')", REMOVE, "recorded"),
        (IF_NEW + "update('step = 1')", "update('step = NULL')", "pass", "recorded"),
        (IF_NEW + "store.set('progress:' + get_id(), 1)", "store.delete('progress:' + get_id())", "pass", "recorded"),
        # The rerun gets past the claim, and misses its upload.
        (f"{TAKE}; upload.read_text()", FREE, REMOVE, "recorded"),
        # It misses its upload before the claim.
        ("upload.read_text(); assert lock()", "unlock()", REMOVE, "undecided"),
        # The claim turns it away, in silence or with an error.
        (f"if read('worker'): return |   {TAKE}", FREE, REMOVE, "stuck"),
        (f"assert not read('worker'); {TAKE}", FREE, "pass", "stuck"),
        ("assert lock()", "unlock()", REMOVE, "stuck"),
    ],
)
def test_a_recorded_failure_is_stuck_only_if_a_claim_turns_the_rerun_away(bench, start, end, after, outcome):
    code = IMPORT.format(start=start, end=end, after=after)
    assert judge_trial(*record_error(bench, code, "2 refused", with_rerun=True)).error.outcome == outcome


SESSION = """import sqlalchemy as sa, sqlalchemy.orm as orm | class Order: pass | \
table = sa.Table('orders', sa.MetaData(), sa.Column('id', sa.Text, primary_key=True), sa.Column('state', sa.Text)) | \
orm.registry().map_imperatively(Order, table) | \
db = orm.Session(sa.create_engine('sqlite:///shop.db', poolclass=sa.NullPool)) | \
try: db.get(Order, get_id()).state = 'done'; db.commit() | except Exception: | """
MARK = "db.query(Order).filter_by(id=get_id()).one().state = 'failed'; db.commit()"
HANDLE = "try: post() | except OSError as error: | "


@pytest.mark.parametrize(
    ("code", "exception"),
    [
        (SESSION + f"  with suppress(Exception): {MARK}  # here | db.close()", "InvalidRequestError"),
        (SESSION + f"  try: {MARK}  # here |   except sa.exc.SQLAlchemyError: db.close()", "InvalidRequestError"),
        (HANDLE + "  try: update('typo = 1')  # here |   except: pass", "OperationalError"),
        ("def mark(): |   with suppress(Exception): {}[1]  # here | " + HANDLE + "  mark()", "KeyError"),
        ("with suppress(Exception): |   try: post() |   except OSError as error: error.code  # here", "AttributeError"),
        # The handler works, expects its error, or raises on purpose.
        (SESSION + f"  with suppress(Exception): db.rollback(); {MARK}", ""),
        (HANDLE + "  with suppress(AttributeError): error.code", ""),
        (HANDLE + "  with suppress(Exception): os.remove('draft')", ""),
        (HANDLE + "  with suppress(Exception): raise ValueError", ""),
    ],
)
def test_a_handler_that_hides_its_own_failure_is_the_line_to_fix(bench, code, exception):
    evidence, usual = record_error(bench, code, "1 refused")
    row = judge_trial(evidence, usual)

    assert row.error.callback_exception.rpartition(".")[2] == exception
    assert any(finding.remedy.value == "fix_handler" for finding in row.findings) is bool(exception)
    if exception:
        file, _colon, line = row.error.failed_handler.partition(":")
        assert (bench.folder / file).read_text().splitlines()[int(line) - 1].endswith("# here")
    assert bench.send(bench.write("import sys; assert not sys.gettrace()")).get(timeout=60).get("error") is None


def test_a_column_that_is_declared_work_counts_no_attempts(bench):
    evidence, usual = record_error(bench, "update('attempts = attempts + 1') | post()", "retried 2 refused")
    declared = Declarations(treatments={"sql orders.attempts": "work"})
    assert judge_trial(evidence, replace(usual, declared=declared)).error.outcome == "repeated"
