"""A queue target with several workers.

This file is not marked `early`: it needs prompt workers, and the acceptance tests keep the machine busiest.
"""

import signal

import pytest

from comun.causes import Cause, Code

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("fault", ["stop_polling", "freeze"])
def test_one_stalled_worker_among_healthy_ones_is_named_and_one_that_leaves_is_not(app, watch, fault):
    app.variables["TASK_DELAY"] = "0.07"  # as on a busy machine, four probes outlast the wait for a single one
    workers = [app.start_worker(name=name) for name in ("one", "two", "three")]
    target = watch(app, max_wait="8s")
    target.await_health(workers=3)
    app.kill(workers[2])
    target.await_health(workers=2)
    assert set(target.codes) == {None}
    if fault == "freeze":
        workers[1].send_signal(signal.SIGSTOP)
    else:
        app.command(fault, "two")
    assert target.await_cause() == Cause(Code.WORKER_STALLED, "two@test")
