"""The receptor of a real component, without a store."""

from types import SimpleNamespace

from comun.config.settings import Settings
from receptor_de_callcenter.receptor import Receptor


def make_receptor(model, **settings):
    """Return the receptor of a RECEPTOR_MODEL. Its `causes` has None for each available check."""
    settings = Settings(receptor_model=model, **settings)
    return Receptor(settings, SimpleNamespace(now=lambda: (settings.receptor, 0.0)), bool)


def ask(model, **settings):
    """Return why a component is unavailable, or None."""
    (cause,) = make_receptor(model, **settings).causes(["an id"])
    return cause
