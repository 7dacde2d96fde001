"""A protocol's own error is not served. Any other mark of an error is kept with the condition that would refuse it."""

import json
import tomllib

import pytest

from comun.http.conditions import json_matches
from comun.secrets import mask
from experimento.runs.records import Record, RequestOutcome
from experimento.system.file.scaffold import suggest_where
from experimento.system.file.schema import Put, Request
from experimento.system.file.success_flags import find_unfinished_state
from experimento.system.request.answers import Answer
from experimento.system.request.error_marks import ErrorMarkReader, is_graphql, reads_error_marks

URL = "http://127.0.0.1:8000/api"
PLAIN = Put(url=URL)
GRAPHQL = Put(url=URL, method="POST", body={"query": "{ order { id } }"})
ACCEPTED = Record("id", 1, 1, 2, RequestOutcome.ACCEPTED, 200)
BUSY = {"message": "database is busy"}
CALL = {"jsonrpc": "2.0", "id": 1}


def revise(*bodies, put=PLAIN, code=200):
    reader = ErrorMarkReader(put, mask)
    return [reader.revise(ACCEPTED, Answer(code, json.dumps(body).encode())) for body in bodies][-1]


@pytest.mark.parametrize(
    ("put", "body"),
    [
        (GRAPHQL, {"data": None, "errors": [BUSY]}),
        (GRAPHQL, {"errors": [BUSY]}),
        (GRAPHQL, [{"errors": [BUSY]}, {"errors": [BUSY]}]),
        (PLAIN, {**CALL, "error": {"code": -32000, **BUSY}}),
        (PLAIN, [{**CALL, "error": BUSY}]),
    ],
)
def test_a_protocols_error_is_refused_with_its_message(put, body):
    record = revise(body, put=put)

    assert (record.outcome, record.success_if) == (RequestOutcome.REFUSED, None)
    assert "database is busy" in record.reason


@pytest.mark.parametrize(
    ("put", "sound", "marked", "condition"),
    [
        (PLAIN, {"ok": True}, {"error": "no replica", "ok": False}, '"/ok" = true'),
        (PLAIN, {"price": 3}, {"ok": False}, '"/ok" = []'),  # a success has no such key
        (PLAIN, {"imported": 99, "errors": []}, {"imported": 98, "errors": ["row 3"]}, '"/errors" = []'),
        (PLAIN, {"status": "done"}, {"status": "error"}, '"/status" = "done"'),
        (PLAIN, {"Estado": "listo"}, {"Estado": "FALLIDO"}, '"/Estado" = "listo"'),
        (PLAIN, {"success": 1}, {"success": 0}, '"/success" = 1'),
        (PLAIN, {"éxito": True}, {"éxito": False}, '"/éxito" = true'),
        (PLAIN, {"hasErrors": False}, {"hasErrors": True}, '"/hasErrors" = false'),
        (PLAIN, {"error": False}, {"error": "timeout"}, '"/error" = false'),
        (PLAIN, {"errcode": 0, "errmsg": "ok"}, {"errcode": 40001, "errmsg": "boom"}, '"/errcode" = 0'),
        (PLAIN, {"statusCode": 200}, {"statusCode": 503}, '"/statusCode" = 200'),
        (PLAIN, {}, {"errorMessage": "Task timed out"}, '"/errorMessage" = []'),
        (PLAIN, {"data": 1}, {"data": None, "errors": [BUSY]}, '"/errors" = []'),  # nothing says that it is GraphQL
        (GRAPHQL, {"data": {"a": 1}}, {"data": {"a": None}, "errors": [BUSY]}, '"/errors" = []'),  # partial data
        (PLAIN, [CALL, CALL], [CALL, {**CALL, "error": BUSY}], '"/1/error" = []'),  # a part of a batch
    ],
)
def test_another_mark_stays_accepted_with_a_condition_that_tells_it_from_a_success(put, sound, marked, condition):
    record = revise(sound, marked, put=put)

    assert (record.outcome, record.success_if) == (RequestOutcome.ACCEPTED, condition)
    where = Request(**tomllib.loads(f"where = {{ {condition} }}")).where
    assert json_matches(where, sound)
    assert not json_matches(where, marked)


@pytest.mark.parametrize(
    "body",
    [
        {"data": {"order": 7}, "errors": []},
        {"ok": True, "error": None},
        {"orders": [{"failed": True}]},
        {"result": {"ok": False}},
        [{"ok": False}],
        {"status": "Solicitud de consulta de estado encolada exitosamente."},
        {"status": 0, "errors": 0, "error": "", "errorCode": "0", "failed": False},
        {**CALL, "result": 3, "error": None},
        "error",
    ],
)
@pytest.mark.parametrize("put", [PLAIN, GRAPHQL])
def test_data_is_served(put, body):
    if put is GRAPHQL and isinstance(body, list):  # there, a list is a batch
        body = [{"data": body}]
    assert revise(body, put=put) == ACCEPTED


@pytest.mark.parametrize(
    "body",
    [
        b'\xef\xbb\xbf{"ok": false}',
        b'{"mean": NaN, "ok" : false}',
        b'{"name": "caf\xe9", "ok": false}',
        json.dumps({"before": [0] * 9_999, "errors": ["row 3"] * 99, "after": [0] * 9_999}).encode(),
    ],
    ids=["byte order mark", "NaN", "Latin-1", "amid data"],
)
def test_a_mark_is_found_in_an_untidy_or_large_body(body):
    assert ErrorMarkReader(PLAIN, mask).revise(ACCEPTED, Answer(200, body)).success_if


def test_an_error_status_that_the_file_admits_may_explain_itself():
    assert revise({"error": "circuit open"}, code=503) == ACCEPTED


def test_a_quoted_message_is_masked_and_leaves_out_the_data():
    record = revise({"ok": False, "customer": "Ana María", "error": "redis://:girasol@db refused"})

    assert "refused" in record.reason
    assert "girasol" not in record.reason
    assert "Ana" not in record.reason


@pytest.mark.parametrize(
    ("keys", "is_open"), [({}, True), ({"where": {}}, False), ({"where": {"/a": 1}}, False), ({"text": "a"}, False)]
)
def test_the_files_own_condition_decides_alone(keys, is_open):
    assert reads_error_marks(Request(**keys)) is is_open


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({"url": "http://h/v1/graphql"}, True),
        ({"url": URL + "?query=%7Border%7D"}, True),
        ({"url": URL, "body": '{"query": "# mine\\nmutation Pay { pay }"}'}, True),
        ({"url": URL, "body": "{ order }", "headers": {"Content-Type": "application/graphql"}}, True),
        ({"url": URL, "body": {"query": "red shoes"}}, False),
        ({"url": URL, "body": {"query": '{"match": "shoes"}'}}, False),
    ],
)
def test_graphql_is_known_by_its_address_type_or_document(keys, expected):
    assert is_graphql(Put(**keys)) is expected


def test_no_error_is_suggested_as_the_value_to_require():
    assert suggest_where(b'{"status": "error"}') == '{ "/status" = "ok" }'


@pytest.mark.parametrize(
    ("document", "pointer"),
    [
        ({"state": "PENDING"}, "/state"),
        ({"order": {"id": 7, "estado": "en cola"}}, "/order/estado"),
        ({"task_status": "FAILURE"}, "/task_status"),
        ({"ready": False}, "/ready"),
        ({"phase": "Pending"}, "/phase"),
        ({"status": "new"}, "/status"),
        ({"finished_at": None}, "/finished_at"),
        ({"error": "no such job"}, "/error"),
        ({"state": "shipped", "items": [{"state": "pending"}]}, None),
    ],
)
def test_a_state_that_usually_means_unfinished_is_found(document, pointer):
    assert (find_unfinished_state(document) or [None])[0] == pointer
