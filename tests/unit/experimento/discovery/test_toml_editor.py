"""Editing a file that the user may have rewritten."""

import tomllib

import pytest

from experimento.discovery.toml_editor import TomlEditor


@pytest.mark.parametrize(
    "text",
    [
        "name = 'a'\n[ \"put\" ] # mine\nurl = 'u'",
        "# mine\nput.url = 'u'\n[request]\nstatus = [200]\n",
        "note = '''\n[put]\nvary = 1\n'''\n[put]\nvary = [\n 'old', # why\n]\n[put.form]\nvary = 'x'\n",
        "[put.form]\r\na = 1\r\n[put]\r\nurl = 'u'\r\n",
    ],
)
def test_setting_a_key_changes_nothing_else(text):
    expected = tomllib.loads(text)
    expected["put"]["vary"] = ["email"]
    editor = TomlEditor(text)
    editor.set_key("put", "vary", ["email"])
    assert tomllib.loads(editor.text) == expected
    assert all(line in editor.text for line in text.splitlines())


def test_the_users_tables_win_over_new_ones():
    editor = TomlEditor("[load]\nrate = 1")
    editor.add_missing_tables(["", "[[hop]]", "", "[[hop]]", "", "# why", "[load]", "rate = 2"])
    assert editor.text == "[load]\nrate = 1\n\n[[hop]]\n\n[[hop]]\n"
