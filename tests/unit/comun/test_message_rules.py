"""An edit of `comun/messages.py` is accepted, or refused at startup with its reason."""

import json
import runpy
from types import SimpleNamespace

import pytest

from comun.config import message_rules
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.installation import ROOT
from comun.messages import Hop


@pytest.fixture
def edit(tmp_path, monkeypatch):
    def replace(old, new):
        source = (ROOT / "comun/messages.py").read_text("utf-8")
        assert old in source
        path = tmp_path / "edited.py"
        path.write_text(source.replace(old, new), "utf-8")
        monkeypatch.setattr(message_rules, "messages", SimpleNamespace(**runpy.run_path(str(path))))

    return replace


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("    ABANDONED = 6", '    AUDITED = 6, "Auditor", "Visto."\n    ABANDONED = 7', "cinco saltos"),
        ('"PLATFORM_CALLBACK")', '"MONITOR_CALLBACK")', "cinco saltos"),
        ('"PLATFORM_CALLBACK")', '"NOWHERE")', "cinco saltos"),
        ("Role.PLATFORM, Hop.RETURNED", "Role.MONITOR, Hop.RETURNED", "cinco saltos"),
        ("    IN_FLIGHT = 3", '    BUSY = 4, "Ocupado"\n    IN_FLIGHT = 3', "cuatro estados"),
        ('("logs", ', '("registro", ', "nombres en Role"),
        ("AVAILABILITY = 0.9", "AVAILABILITY = 90", "entre 0 y 1"),
        ("AVAILABILITY = 0.9", "AVAILABILITY = 0,5", "entre 0 y 1"),
        ("DEADLINE = 30.0", "DEADLINE = 0", "DEADLINE"),
        (", Status - {status}", "", "se repite"),
        ('"platform_callback"', '"platform_request"', "se repite"),
        ("se abandona.", "se\\nabandona.", "una línea"),
    ],
)
def test_an_edit_that_cannot_work_is_refused(edit, old, new, reason):
    edit(old, new)
    with pytest.raises(ConfigurationError, match=reason):
        Settings.load({})


@pytest.mark.parametrize(("old", "new"), [("Disponible :)", "Sí"), ('"write_log"', '"log"'), ("= 0.9", "= 1")])
def test_texts_task_names_and_numbers_may_change(edit, old, new):
    edit(old, new)
    assert Settings.load({}) == Settings()


def test_the_accepted_text_may_have_quotes(monkeypatch):
    monkeypatch.setattr(Hop.REQUESTED, "_line", 'Consulta "lista"')
    body, _headers = runpy.run_path(str(ROOT / "comun/middleware.py"))["build_accepted_response"]("1")
    assert json.loads(body) == {"status": 'Consulta "lista"', "id": "1"}
