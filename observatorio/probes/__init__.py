"""Probes of real targets, and their registry.

A kind is one module with a `build_probe` function, and one row in PROBE_MODULES.
"""

from importlib import import_module

from redis import Redis

from comun.config.receptor_model import PROBE_MODULES, Component
from comun.config.targets import Target
from comun.errors import ConfigurationError
from comun.i18n.language import _
from observatorio.probes.base import Probe


def build_probe(target: Target, component: Component, store: Redis | None = None) -> Probe:
    """Return the probe for a target's component. A queue needs `store`, the suite's own.

    Raises ConfigurationError for an unknown kind, a missing function, or an invalid proxy or certificate variable.
    """
    if component.kind not in PROBE_MODULES:
        raise ConfigurationError(_("el receptor no sabe consultar un destino de tipo {kind}", kind=component.kind))
    probe: Probe = import_module(f"{__name__}.{PROBE_MODULES[component.kind]}").build_probe(target, component)
    probe.store = store
    return probe
