"""`${NAME}` in a command for cmd.exe reaches the program as one word, or is refused."""

import pytest

from experimento.supervision import windows
from experimento.system.file.expansion import expand

INJECT = ("fault", "inject")


@pytest.fixture(autouse=True)
def on_windows(monkeypatch):
    monkeypatch.setattr(windows, "IS_WINDOWS", True)


@pytest.mark.parametrize(
    ("command", "value", "expanded"),
    [
        ("stop ${X}", "replica-1", "stop replica-1"),
        ("stop ${X:-a b}", None, "stop a b"),  # a default is part of the file
        ("${X}", "stop a & stop b", "stop a & stop b"),  # and so is a whole command
        ("stop ${X}", "a & b | c > d ^", 'stop "a & b | c > d ^"'),
        ("stop ${X}", "", 'stop ""'),
        ('stop "the ${X}"', "a & b", 'stop "the a & b"'),
        ('stop "a" ${X}', "a & b", 'stop "a" "a & b"'),
        ("stop '${X}'", "a & b", "stop '\"a & b\"'"),  # single quotes mean nothing to cmd
        ('stop ^"${X}', "a & b", 'stop ^""a & b"'),  # nor does an escaped quote
        ("stop ^${X}", "a & b", 'stop "a & b"'),
        (r"stop C:\data\${X}", "a b", r'stop C:\data"\a b"'),  # no backslash may escape a quote
        ("stop ${X}", "C:\\a b\\", r'stop "C:\a b\\"'),
        ('stop "${X}"', "C:\\data\\", r'stop "C:\data\\"'),
        ("cd app && ${X} kill", "docker compose", "cd app && docker compose kill"),
        ("${X} a.py", r'"C:\a b\py.exe" -u & c', r'"C:\a b\py.exe" -u "&" c a.py'),
        ("powershell -c stop ${X}", "replica-1", "powershell -c stop replica-1"),
        ("stop ${'${X}'}", "a", "stop ${X}"),
    ],
)
def test_a_value_is_quoted_for_its_place(command, value, expanded):
    assert expand(command, INJECT, lambda _variable: value) == expanded


def test_the_path_of_a_program_may_have_spaces(tmp_path):
    program = tmp_path / "my python.exe"
    program.touch()
    assert expand("${X} a.py", INJECT, lambda _variable: str(program)) == f'"{program}" a.py'


@pytest.mark.parametrize(
    ("command", "value"),
    [
        ("stop ${X}", 'secret" & b'),
        ('stop "${X}"', "secret%PATH%"),
        ("stop ${X}", "secret\nb"),
        ('powershell -c "stop ${X}"', "secret; b"),
        ('cmd.exe /c "stop ${X}"', "secret & b"),
    ],
)
def test_a_value_that_cannot_be_quoted_is_refused_and_not_shown(command, value):
    with pytest.raises(ValueError, match="valor de X") as refusal:
        expand(command, INJECT, lambda _variable: value)
    assert "secret" not in str(refusal.value)


def test_a_second_line_is_refused_because_cmd_would_drop_it():
    with pytest.raises(ValueError, match="primera línea"):
        expand("stop a\nstop b", INJECT, lambda _variable: None)
    assert expand("\nstop a\n", INJECT, lambda _variable: None) == "stop a"
