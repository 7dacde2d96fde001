"""Calls whose URLs come from the settings keep distinct targets, so that each can be accepted alone."""

import sys
from types import ModuleType

from celery_accounting.effects.targets import name_request


def test_a_route_is_kept_only_if_a_url_in_the_settings_has_it(tmp_path, monkeypatch):
    source = tmp_path / "base.py"
    source.write_text('CARD_URL = "https://bank.test/v1/authorisations"\nADMINS = ["garcia"]\n')
    settings = ModuleType("shop.settings.base")
    settings.__file__ = str(source)
    monkeypatch.setitem(sys.modules, settings.__name__, settings)
    assert name_request("POST", "bank.test", "/v1/authorisations", (), tmp_path) == "POST bank.test/v1/authorisations"
    assert name_request("POST", "bank.test", "/v1/garcia", (), tmp_path) == "POST bank.test/v1/*"
