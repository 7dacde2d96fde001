"""Build the probe of a target. `RECEPTOR_MODEL` is the target named `default`."""

from collections.abc import Callable, Mapping

from comun.causes import Code
from comun.config.receptor_model import WEB, Component, Model
from comun.config.targets import DEFAULT, Conditions, Target
from receptor_de_callcenter.cause_log import CauseLog
from receptor_de_callcenter.probe_queue import ProbeQueue
from receptor_de_callcenter.probes import FunctionProbe, Probe, RedisProbe, TcpProbe, import_function

Ask = Callable[[str], bool]
LARGEST = 65_536  # maximum bytes read from a response body that no condition needs
MOST_STUCK = 256  # maximum abandoned threads of the call center
MOST_STUCK_NAMED = 32  # the same for each named target


def default_target(model: Model | Component, timeout: float, headers: Mapping[str, str]) -> Target:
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


def probe_of(target: Target, component: Component) -> Probe:
    """Return the probe for a target's component.

    Raises ConfigurationError for a missing function, or an invalid proxy or certificate variable.
    """
    most_stuck = MOST_STUCK if target.name == DEFAULT else MOST_STUCK_NAMED
    if component.kind in WEB:
        from receptor_de_callcenter.http_probe import HttpProbe  # noqa: PLC0415 aiohttp takes 0.2 s to import

        return HttpProbe(component.target, dict(target.headers), target.conditions, LARGEST)
    if component.kind == "tcp":
        return TcpProbe(component.target)
    if component.kind == "python":
        setting = "RECEPTOR_MODEL=" if target.name == DEFAULT else f"«{target.name}»: url = "
        return FunctionProbe(import_function(component.target, f"{setting}python:{component.target}"), most_stuck)
    return RedisProbe(component.target, target.timeout, most_stuck)


def connect(component: Component, timeout: float, headers: Mapping[str, str]) -> Ask:
    """Return a blocking function that takes a check's id and tells whether the component is available.

    It raises TimeoutError for a late answer, and the original error for a Python function's failure or a client limit.
    Raises ConfigurationError, as `probe_of` does.
    """
    target = default_target(component, timeout, headers)
    queue = ProbeQueue(target, probe_of(target, component), at_once=MOST_STUCK, observe=CauseLog(target).observe)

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
