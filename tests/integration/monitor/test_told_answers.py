"""The ledger's answers are compared with those in a real store."""

from comun import store
from comun.checks import Check
from comun.messages import Status
from comun.store.result_codec import encode_result, make_result_key
from experimento.reconciliation.told_answers import apply_told_answers, read_stored_statuses
from tests.support.made_run import make_run
from tests.support.waiting import free_port


def test_an_answer_that_differs_from_the_stored_one_is_altered_and_a_missing_one_is_not(broker_url):
    client = store.connect(broker_url)
    run = make_run(1_200, available=1.0)
    ids = list(run.trails)
    run.trails[ids[-3]] = run.trails[ids[-3]]._replace(status=1)  # the ledger gives plain numbers
    for check_id, status in zip(ids[-3:], (Status.AVAILABLE, Status.UNAVAILABLE, Status.UNAVAILABLE), strict=True):
        client.hset(
            make_result_key(check_id), check_id, encode_result(Check(check_id, status, run.trails[check_id].times))
        )
    client.hset(make_result_key(ids[500]), ids[500], "damaged")
    client.set(make_result_key(ids[0]), "not a hash")
    reconciliation = {**run.reconciliation, "notes": []}

    apply_told_answers(reconciliation, run.trails, read_stored_statuses(client, ids))

    assert reconciliation["altered"]["count"] == 2
    assert (reconciliation["available"], reconciliation["unavailable"]) == (1_198, 2)
    assert [check_id for check_id in ids if not run.trails[check_id].status] == ids[-2:]


def test_an_unreachable_store_tells_nothing():
    assert read_stored_statuses(store.connect(f"redis://127.0.0.1:{free_port()}"), list(make_run(3).trails)) == {}
