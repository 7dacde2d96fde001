"""The call center's component, `RECEPTOR_MODEL`, as the target named `default`."""

from collections.abc import Callable, Mapping

from comun.causes import Code
from comun.config.receptor_model import WEB, Component, Model
from comun.config.targets import DEFAULT, Conditions, Target
from observatorio.probes import build_probe
from observatorio.probes.base import MAX_STUCK_THREADS
from observatorio.probes.cause_log import CauseLog
from observatorio.probes.probe_queue import ProbeQueue

Ask = Callable[[str], bool]


def build_default_target(model: Model | Component, timeout: float, headers: Mapping[str, str]) -> Target:
    """Describe the call center as a target. `timeout` (seconds) applies unless a component has its own."""
    if isinstance(model, Model):
        return Target(DEFAULT, model, timeout=timeout)
    return Target(
        DEFAULT,
        model,
        timeout=model.timeout or timeout,
        headers=tuple(headers.items()),
        conditions=Conditions(statuses=frozenset([model.expect])),
    )


def connect(component: Component, timeout: float, headers: Mapping[str, str]) -> Ask:
    """Return a blocking function that takes a check's id and tells whether the component is available.

    It raises TimeoutError for a late answer, and the original error for a Python function's failure or a client limit.
    Raises ConfigurationError, as `build_probe` does.
    """
    target = build_default_target(component, timeout, headers)
    queue = ProbeQueue(
        target, build_probe(target, component), at_once=MAX_STUCK_THREADS, observe=CauseLog(target).observe
    )

    def ask(check_id: str) -> bool:
        (failure,) = queue.run_all([check_id])
        if failure is None:
            return True
        if failure.cause.code is Code.TIMEOUT:
            raise TimeoutError
        is_limit = failure.cause.code is Code.CLIENT or (component.kind in WEB and failure.cause.code is Code.STATUS)
        if failure.error and (component.kind == "python" or is_limit):
            raise failure.error
        return False

    return ask
