"""`init` requires the booleans that mean success, and none that is data."""

import tomllib

import pytest

from experimento.system.file.scaffold import pick_operation, render_starter_file
from experimento.system.file.success_flags import find_success_flags


@pytest.mark.parametrize(
    ("document", "where"),
    [
        ({"ok": True, "cached": True, "done": False, "created": True, "is_admin": False}, {"/ok": True}),
        ({"isSuccess": True, "has_errors": False}, {"/isSuccess": True, "/has_errors": False}),
        ({"Éxito": True}, {"/Éxito": True}),
        ({"healthy": True}, {"/healthy": True}),
        ({"status": True, "message": "saved"}, {"/status": True}),
        ({"data": {"create/Order": {"ok": True}}}, {"/data/create~1Order/ok": True}),
        ({"result": {"id": 7, "success": True}}, {"/result/success": True}),
        ({"ok": True, "replica": {"healthy": True}}, {"/ok": True}),  # the service may do without that part
        ({"ok": False}, {"/ok": True}),  # the first response was a failure
        ({"error": True}, {"/error": False}),
        ({"ready": False, "successful": False}, {}),  # a job that was just accepted
        ({"id": 3, "name": "salad", "healthy": True}, {}),
        ({"items": [{"ok": True}]}, {}),
        ([{"ok": True}], {}),
        ({"last_build": {"success": True}, "user": {"id": 1, "status": True}}, {}),
        ({"orders": {"a81f": {"ok": True}}}, {}),  # the key is an id
        ({"ok": "true", "success": 1, "error": None}, {}),
    ],
)
def test_only_a_boolean_that_means_success_is_required(document, where):
    assert find_success_flags(document) == where


def test_deferred_work_has_not_failed_for_not_having_succeeded_yet():
    assert find_success_flags({"success": False}, is_deferred=True) == {}


def test_an_openapi_document_gives_the_booleans_that_every_response_has():
    properties = {name: {"type": "boolean"} for name in ("ok", "error", "cached", "success")}
    schema = {"properties": properties, "required": ["ok", "error", "cached"]}
    responses = {"200": {"content": {"application/json": {"schema": schema}}}}
    operation = pick_operation({"paths": {"/orders": {"post": {"responses": responses}}}})
    text = render_starter_file("shop", "http://127.0.0.1:8000", "", operation, [])
    assert tomllib.loads(text)["request"]["where"] == {"/ok": True, "/error": False}
