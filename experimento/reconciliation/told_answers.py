"""Compare the ledger's answers with those that clients get from `GET /status/<id>`.

An edit can change an answer after the monitor has stored it. The two files then agree with the ledger, and not with
what any client was told.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import redis

from comun import store
from comun.errors import StoreUnavailable
from comun.i18n.language import _
from comun.messages import Hop, Status
from comun.store.result_codec import decode_result, make_result_key
from experimento.runs.trails import Trail

_BATCH = 1_000  # results in one round trip
_SAMPLES = 20
CLIENT_WITNESS = "GET /status/<id>"
_ANSWERS = (Status.AVAILABLE, Status.UNAVAILABLE)


def read_stored_statuses(client: redis.Redis, ids: Sequence[str]) -> dict[str, Status]:
    """Return the status that the monitor has stored for each check, without the trimmed and the unreadable ones."""
    statuses: dict[str, Status] = {}
    with suppress(StoreUnavailable, redis.RedisError), store.translate_errors():
        for start in range(0, len(ids), _BATCH):
            statuses |= _read_batch(client, ids[start : start + _BATCH])
    return statuses


def _read_batch(client: redis.Redis, ids: Sequence[str]) -> dict[str, Status]:
    pipeline = client.pipeline(transaction=False)
    for check_id in ids:
        pipeline.hget(make_result_key(check_id), check_id)
    statuses = {}
    for check_id, packed in zip(ids, pipeline.execute(raise_on_error=False), strict=True):
        if not isinstance(packed, str):
            continue
        with suppress(ValueError, OverflowError):
            status = decode_result(check_id, packed).status
            if status is not None:
                statuses[check_id] = status
    return statuses


def apply_told_answers(reconciliation: dict[str, Any], trails: dict[str, Trail], told: Mapping[str, Status]) -> None:
    """Count each logged answer that differs from the client's as `altered`, in place.

    Its trail and the totals take the client's answer, so that a report's counts agree with its `reported`.
    """
    altered = reconciliation["altered"]
    earlier_count = altered["count"]
    for check_id, told_status in told.items():
        logged_status = trails[check_id].status
        if logged_status not in _ANSWERS or logged_status == told_status:
            continue
        trails[check_id] = trails[check_id]._replace(status=told_status)
        _move_end(reconciliation, Status(logged_status), told_status)
        altered["count"] += 1
        if len(altered["samples"]) < _SAMPLES:
            detail = _(
                "el cliente lee «{told}», y los dos archivos dicen «{logged}»",
                told=told_status.text,
                logged=Status(logged_status).text,
            )
            sample = {"id": check_id, "hop": int(Hop.RECEIVED), "detail": detail, "witness": CLIENT_WITNESS, "count": 1}
            altered["samples"].append(sample)
    if altered["count"] > earlier_count:
        note = _(
            "GET /status/<id> y los dos archivos dan respuestas distintas. "
            "Cambie una respuesta antes de store_answers, no después"
        )
        reconciliation["notes"].append(note)


def _move_end(reconciliation: dict[str, Any], logged: Status, told: Status) -> None:
    if reconciliation[logged.name.lower()]:  # a check that ended during the reconciliation may be in no total yet
        reconciliation[logged.name.lower()] -= 1
        reconciliation[told.name.lower()] += 1
