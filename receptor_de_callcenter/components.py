"""The call center's component, `RECEPTOR_MODEL`, as the target named `default`."""

from collections.abc import Callable, Mapping

from comun.config.receptor_model import Component, Model
from comun.config.targets import DEFAULT, Conditions, Target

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
