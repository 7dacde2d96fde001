"""Check that the system under test works and is idle, as it must be before and after a fault."""

import requests

from comun import store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.ids import get_key
from comun.messages import QUEUES
from comun.store.outbox import Outbox
from experimento.faults.inject.injector import get_running_suite
from experimento.processes.find import is_table_running
from experimento.processes.waiting import wait_until
from experimento.runs.records import RequestOutcome
from experimento.supervision.running import Running
from experimento.system.reading import System
from experimento.workload.client import send_one_request


def is_system_steady(system: System) -> bool:
    """Return whether the system's processes are running and, if its file has a request, it accepts one."""
    if not all(is_table_running(system, process) for process in system.tables.process):
        return False
    if not system.has_load or system.tables.own_faults:  # a request may draw such a fault, and raise an alarm
        return True
    return send_one_request(system)[0].outcome is RequestOutcome.ACCEPTED


def wait_for_steady_suite(settings: Settings, seconds: float) -> bool:
    """Return whether, within this time, every process is ready, a check is accepted and then nothing is in flight.

    It sends one check, not one for each look. A check stays in flight after its answer, until its lines are synced.
    """
    suite = get_running_suite(settings)
    has_sent_check = False

    def is_steady() -> bool:
        nonlocal has_sent_check
        if any(process.state != "ready" for process in get_running_suite(settings).processes.values()):
            return False
        has_sent_check = has_sent_check or _send_check(suite, settings)
        return has_sent_check and _is_idle(suite)

    return wait_until(is_steady, seconds)


def _send_check(suite: Running, settings: Settings) -> bool:
    """Return whether the suite accepted a check."""
    try:
        return requests.get(f"{suite.url}/status?wait=2", headers=_build_auth_headers(settings), timeout=5).ok
    except requests.RequestException:
        return False


def _is_idle(suite: Running) -> bool:
    try:
        with store.translate_errors():
            client = store.connect(suite.store)
            in_flight = [check_id for check_id in Outbox(client).all_ids() if not get_key(check_id)]
            # Named targets are checked all the time, so with them the queues may never be empty.
            is_drained = "TARGETS" in suite.receptor or not any(client.llen(queue) for queue in QUEUES)
            return not in_flight and is_drained
    except StoreUnavailable:
        return False


def _build_auth_headers(settings: Settings) -> dict[str, str]:
    return {"Authorization": f"Bearer {settings.monitor_token}"} if settings.monitor_token else {}
