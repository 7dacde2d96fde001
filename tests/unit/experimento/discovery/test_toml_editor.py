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


def test_tables_and_their_comments_stay_in_their_places():
    text = "[[hop]]\nargs = [\n[1]\n]\n\n# the request\n[put]\nvary = ['a'] # mine\nurl = 'u'\n\n# second\n[[hop]]\n"
    editor = TomlEditor(text)
    editor.set_key("put", "vary", ["b"])
    assert editor.text == text.replace("vary", "# vary").replace("'u'\n", "'u'\nvary = [\"b\"]\n")


@pytest.mark.parametrize(
    "text",
    [
        "request = { status = [200], id = { json = '/a' } }\n",
        "request.status = [200]\nrequest.id.json = '/a'\n",
        "[request]\nid.json = '/a'\nstatus = [200]\nid.text = 'b'\n",
        "[request.id]\njson = '/a'\n[request]\nstatus = [200]\n",
        "[request]\nstatus = [200]\n[request.id]\njson = '/a'\n",
    ],
)
def test_a_key_is_replaced_however_it_is_spelt(text):
    editor = TomlEditor(text)
    editor.set_key("request", "id", {"header": "X-Id"})
    assert tomllib.loads(editor.text) == {"request": {"status": [200], "id": {"header": "X-Id"}}}
    assert all(line in editor.text for line in text.splitlines())


def test_the_users_tables_win_over_new_ones():
    editor = TomlEditor("[load]\nrate = 1")
    editor.add_missing_tables(["", "[[hop]]", "", "[[hop]]", "", "# why", "[load]", "rate = 2"])
    assert editor.text == "[load]\nrate = 1\n\n[[hop]]\n\n[[hop]]\n"
