"""Check targets once, in this process, for `python -m experimento check`."""

import time
import uuid
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from comun.brokers.address import BrokerAddress
from comun.causes import Cause, Code, Obstacle
from comun.checks import Reading
from comun.config.receptor_model import Component, Model
from comun.config.targets import CeleryQueue, Job, Target
from comun.errors import ConfigurationError
from comun.installation import WORK_DIR
from observatorio.probes import build_probe
from observatorio.probes.failures import Failure
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.probes.queue_once import CheckOutcome, check_queues_once
from observatorio.probes.simulated import SimulatedProbe

_BROKERS_AT_ONCE = 16


def check_once(targets: Sequence[Target], folder: Path) -> dict[str, CheckOutcome]:
    """Check the targets concurrently, and return the outcomes by name. A job has none.

    `folder` keeps how long each queue has been waiting. Raises ConfigurationError for a broker's invalid address.
    """
    brokers: dict[str, list[tuple[Target, CeleryQueue]]] = defaultdict(list)
    pending = {}
    for target in targets:
        if isinstance(queue := target.probe, CeleryQueue):
            brokers[repr((queue.target, queue.options, queue.tls))].append((target, queue))
        elif not isinstance(target.probe, Job):
            pending[target.name] = _start_probe(target, target.probe)
    outcomes: dict[str, CheckOutcome] = {}
    with ThreadPoolExecutor(_BROKERS_AT_ONCE) as pool:
        for of_broker in pool.map(lambda group: _check_broker(group, folder), brokers.values()):
            outcomes |= of_broker
    return outcomes | {name: future.result() for name, future in pending.items()}


def _check_broker(targets: list[tuple[Target, CeleryQueue]], folder: Path) -> dict[str, CheckOutcome]:
    queue = targets[0][1]
    return check_queues_once(BrokerAddress(queue.target, queue.options, queue.tls).within(WORK_DIR), targets, folder)


def _start_probe(target: Target, source: Model | Component) -> Future[CheckOutcome]:
    future = Future[CheckOutcome]()

    def finish(failure: Failure | None, reading: Reading) -> None:
        if failure is None:
            obstacle = Obstacle(reading.obstacle) if reading.obstacle else None
            future.set_result(CheckOutcome(is_up=True, seconds=reading.latency / 1e6, obstacle=obstacle))
        else:  # `client` is a failure of this process, which says nothing about the target
            future.set_result(CheckOutcome(None if failure.cause.code is Code.CLIENT else False, failure.cause))

    try:
        probe = SimulatedProbe(source, time.time()) if isinstance(source, Model) else build_probe(target, source)
    except ConfigurationError as exc:
        future.set_result(CheckOutcome(None, Cause(Code.CLIENT, target.redact(str(exc)))))
    else:
        ProbeQueue(target, probe, at_once=1).submit_measured(str(uuid.uuid4()), finish)
    return future
