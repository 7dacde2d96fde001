"""The keys for forms, uploads, set-up steps and the env file, and the cookie jar."""

import pytest

from comun.errors import ConfigurationError
from comun.i18n.language import use_language
from experimento.system.file import env_file
from experimento.system.file.schema import Request
from experimento.system.reading import parse_system
from experimento.system.request.answers import Answer, read_answer

PUT = "name = 'a'\n[put]\nurl = 'http://a/'\n"
STEP = "[[setup]]\nurl = 'http://a/login'\n"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (PUT + "body = 'a'\nform = { a = 1 }", "una sola de estas claves: body, body_file, form/files"),
        ("name = 'a'\n[put]\ncommand = 'a'\nform = { a = 1 }", "«form» necesita «url»"),
        (PUT + "files = { a = { pth = 'a' } }", "pth: no se conoce; ¿será «path»?"),
        (PUT + "token = '{tokn}'\n" + STEP + "capture.token.json = '/t'", "anterior captura «{tokn}»"),
        (PUT + STEP + "form.a = '{a}'\ncapture.a.field = 'a'", "anterior captura «{a}»"),
        (PUT + STEP + "capture.a = { json = '/t', cookie = 'a' }", "json, header, cookie, field, text"),
        (PUT + STEP + "capture.a = { feild = 'a' }", "¿será «field»?"),
        (PUT + STEP + "capture.id.json = '/id'", "y no «id»"),
        (PUT + "[request]\nid.task = 'a'", "«request.id.task» necesita «[app]»"),
        (PUT + "[app]\njournals = []", "una lista de carpetas"),
        (
            "env_file = 'none.env'\n" + PUT + "token = '${A}'",
            "falta la variable A, en el entorno o en none.env, que no existe",
        ),
    ],
)
def test_errors_name_their_cause(tmp_path, text, said):
    with pytest.raises(ConfigurationError) as caught:
        parse_system(text, tmp_path / "a.toml", {}.get)
    assert said in str(caught.value)


def test_journals_are_one_folder_or_several(tmp_path):
    for given, names in (("'a'", "a"), ("['a', 'b', 'a']", "ab")):
        system = parse_system(f"{PUT}body = '{{id}}'\n[app]\njournals = {given}", tmp_path / "a.toml", {}.get)
        assert system.journals == tuple(tmp_path / name for name in names)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_env_file_supplies_what_the_environment_lacks(tmp_path, encoding):
    values = {"A": 'it\'s "$HOME" `a` \\n\r\n#ñ ', "B": " a # b\\", "C": "stored"}
    by_hand = '\n# a comment\nexport D = a#b c  # note\nE=\nF="a\\"b" # note'
    (tmp_path / "a.env").write_text(env_file.format_variables(values) + by_hand, encoding, newline="\r\n")
    assert env_file.read(tmp_path / "a.env") == {**values, "D": "a#b c", "E": "", "F": 'a"b'}
    text = f"env_file = 'a.env'\n{PUT}form = {{ a = '${{A}}', c = '${{C}}' }}"
    assert parse_system(text, tmp_path / "a.toml", {"C": "set"}.get).tables.put.form == {"a": values["A"], "c": "set"}


def test_a_bad_line_of_the_env_file_is_not_quoted(tmp_path):
    (tmp_path / "a.env").write_text("A=1\nB='hidden\n")
    with pytest.raises(ConfigurationError, match=r"línea 2: se espera NOMBRE=valor$"):
        env_file.read(tmp_path / "a.env")
    with use_language("en"), pytest.raises(ConfigurationError, match=r"line 2: expected NAME=value$"):
        env_file.read(tmp_path / "a.env")


@pytest.mark.parametrize(
    ("asked", "reason"),
    [
        ({"where": {"/total": 42}}, "respuesta incorrecta: /total es 41 y se esperaba 42"),
        ({"text": "4[23]"}, "respuesta incorrecta: no contiene «4[23]»"),
        ({"where": {"/total": 41}, "text": "41"}, None),
    ],
)
def test_a_wrong_answer_says_how_it_differs(asked, reason):
    assert read_answer(Answer(200, b'{"total": 41}'), Request(**asked), "made")[2] == reason


@pytest.mark.parametrize(
    ("line", "value"), [("A= # paste here", ""), ("A=\t#x", ""), ("A=#x", "#x"), ("A = b#c # d", "b#c")]
)
def test_a_comment_in_an_env_file_follows_a_space(tmp_path, line, value):
    (tmp_path / "a.env").write_text(line)
    assert env_file.read(tmp_path / "a.env") == {"A": value}


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("“abc123”", "tipográficas"),
        ("‘abc123’", "tipográficas"),
        ("abc123\u200b", "invisible"),
        ("${abc123}", "no se expanden"),
    ],
)
def test_a_value_that_cannot_be_meant_is_refused_without_quoting_it(tmp_path, value, cause):
    (tmp_path / "a.env").write_text(f"B=1\nA={value}\n")
    with pytest.raises(ConfigurationError, match=f"línea 2: .*{cause}") as caught:
        env_file.read(tmp_path / "a.env")
    assert "abc123" not in str(caught.value)


@pytest.mark.parametrize("line", ["ITEM=", "ITEM=''", "export ITEM= # later"])
def test_an_empty_variable_of_the_env_file_is_called_empty(tmp_path, line):
    (tmp_path / "a.env").write_text(line)
    with pytest.raises(ConfigurationError, match="ITEM está vacía en a"):
        parse_system("env_file = 'a.env'\n" + PUT + "token = '${ITEM}'", tmp_path / "a.toml", {}.get)
