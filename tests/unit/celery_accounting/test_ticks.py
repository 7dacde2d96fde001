"""What a worker reports about a task that it was asked to publish."""

import json
from contextvars import Context
from types import SimpleNamespace

import pytest
from celery import Celery

from celery_accounting import pause
from celery_accounting.effects.origin import find_origin
from celery_accounting.effects.runs import Run
from celery_accounting.ticks import TICK, Ticks


def serve(folder, apply_async):
    app = Celery(broker="memory://", set_as_current=False)
    app.tasks["remind"] = SimpleNamespace(apply_async=apply_async)
    (folder / pause.LEASE).touch()
    ticks = Ticks()
    ticks._journal = SimpleNamespace(folder=folder)
    Context().run(ticks._serve, app, {"name": "remind", "id": "1"})
    return json.loads(pause.get_path(folder, TICK, "status").read_text())


@pytest.mark.parametrize(
    ("error", "outcome"),
    [("", "refused"), ("AlreadyQueued", "refused"), ("DuplicateTaskError", "refused"), ("EncodeError", "failed")],
)
def test_a_refusal_is_told_from_an_error(tmp_path, error, outcome):
    def apply_async(*_arguments, **_options):
        if error:
            raise type(error, (Exception,), {})("an argument")

    assert serve(tmp_path, apply_async) == {"id": "1", "outcome": outcome, "error": error}


def test_what_a_library_does_at_publication_is_an_effect(tmp_path):
    origins = []
    library = {"__name__": "queue_lock", "__file__": "/site-packages/queue_lock.py"}
    library |= {"origins": origins, "find_origin": find_origin, "run": Run()}
    serve(tmp_path, eval("lambda *_a, **_k: origins.append(find_origin(run))", library))  # noqa: S307
    assert [origin.is_private for origin in origins] == [False]
