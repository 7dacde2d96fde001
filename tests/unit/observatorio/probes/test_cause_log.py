"""The receptor logs changes of a target's cause, without flooding its log."""

import logging

import pytest

from comun.causes import Cause, Code
from comun.config.receptor_model import parse
from comun.config.targets import Target
from observatorio.probes.cause_log import BURST, REFILL, CauseLog
from observatorio.probes.failures import Failure

SHOP = Target("shop", parse("http://127.0.0.1:1/"))
ERROR, BUSY = (Failure(Cause(Code.STATUS, f"HTTP {status}")) for status in (500, 503))


@pytest.fixture(autouse=True)
def _info(caplog):
    caplog.set_level(logging.INFO)


def test_only_changes_are_logged(caplog):
    log = CauseLog(SHOP)
    slow = [Failure(Cause(Code.LATENCY, f"{ms} ms > 500 ms")) for ms in (600, 700)]
    for failure in (None, ERROR, ERROR, BUSY, None, None, *slow):
        log.observe(failure)
    assert caplog.messages == [
        "«shop» no disponible: código de estado inesperado (HTTP 500)",
        "«shop» no disponible: código de estado inesperado (HTTP 503)",
        "«shop» vuelve a estar disponible",
        "«shop» no disponible: respuesta demasiado lenta (600 ms > 500 ms)",
    ]


def test_a_flapping_target_is_limited_and_a_lasting_failure_is_logged_later(caplog):
    now = 0.0
    log = CauseLog(SHOP, lambda: now)
    for failure in (ERROR, None) * 100 + (BUSY,):
        log.observe(failure)
    assert len(caplog.messages) == 2 * BURST
    now = REFILL
    log.observe(BUSY)
    assert "HTTP 503" in caplog.messages[-1]
