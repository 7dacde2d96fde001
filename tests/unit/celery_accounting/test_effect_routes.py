"""Calls whose URLs come from the settings keep distinct targets, so that each can be accepted alone."""

import sys
from types import ModuleType

import pytest

from celery_accounting.effects.targets import _generalise_url, find_masked_payment, generalise_path, name_request


@pytest.mark.parametrize("start", ['"https://bank.test', 'f"{BANK}', 'BANK + "'])
def test_a_route_is_kept_only_if_a_url_in_the_settings_has_it(tmp_path, monkeypatch, start):
    _generalise_url.cache_clear()
    source = tmp_path / "base.py"
    source.write_text(f'CARD_URL = {start}/v1/authorisations"\nADMINS = ["garcia"]\n')
    settings = ModuleType("shop.settings.base")
    settings.__file__ = str(source)
    monkeypatch.setitem(sys.modules, settings.__name__, settings)
    assert name_request("POST", "bank.test", "/v1/authorisations", (), tmp_path) == "POST bank.test/v1/authorisations"
    assert name_request("POST", "bank.test", "/v1/garcia", (), tmp_path) == "POST bank.test/v1/*"


def test_every_temporary_folder_has_one_target():
    names = ["tmpk3x9a0bq", "tmp_3x9a0bq", "tmp__x9a0b_", "tmpk_x9a0bq"]
    assert {generalise_path(f"data/{name}/cache.txt", ()) for name in names} == {"data/*/cache.txt"}


@pytest.mark.parametrize(
    ("url", "target", "word"),
    [
        ("bank.test/hooks/transaction-refund-requested", "bank.test/hooks/*", "refund"),
        ("bank.test/v1/debits", "bank.test/v1/*", "debit"),
        ("bank.test/rpc/createPayment", "bank.test/rpc/*", "pay"),
        ("bank.test/jobs/17:WITHDRAW", "bank.test/jobs/*:*", "withdraw"),
        ("cobros.bank.test/v1", "*.bank.test/v1", "cobro"),
        ("bank.test/charges", "bank.test/charges", ""),  # nothing is hidden
        ("bank.test/hooks/payload/ricardo/payne/x7Pay2", "bank.test/hooks/*/*/*/*", ""),
        ("bank.test/users/billing", "bank.test/users/*", ""),  # the rest are values
        ("pay:card@bank.test/mail/billing@shop.test?about=refund", "bank.test/mail/*", ""),
    ],
)
def test_masking_hides_no_payment(tmp_path, url, target, word):
    host, path = url.split("/", 1)
    assert name_request("POST", host, f"/{path}", (), tmp_path) == f"POST {target}"
    assert find_masked_payment(host, f"/{path}", target) == word
