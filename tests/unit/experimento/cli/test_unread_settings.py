"""The warning of `up` about settings in a `.env`."""

import os

import pytest

from experimento.cli.unread_settings import describe_misspelt_settings, describe_unread_settings

SETTING = "RECEPTOR_AVAILABILITY=0"


def list_exports(folder, **environment):
    warnings = describe_unread_settings(folder, environment)
    return [line.strip() for warning in warnings for line in warning.splitlines()[1:]]


@pytest.mark.parametrize(
    "content",
    [
        SETTING.encode(),
        b"export RECEPTOR_AVAILABILITY = '0' # never\r\n",
        f"{SETTING}\r\n".encode("utf-8-sig"),
        f"{SETTING}\r\n".encode("utf-16"),  # PowerShell's `>`
        b"SECRET_KEY=x\n" + f"{SETTING}\r\n".encode("utf-16-le"),  # its `>>`
        f"# año\n{SETTING}\n".encode("cp1252"),
        f'not a line\nHOME_DIR=${{HOME}}\nOPEN="quote\n{SETTING}\n'.encode(),
        f"RECEPTOR_AVAILABILITY=1\n{SETTING}\n".encode(),
    ],
)
@pytest.mark.parametrize("name", [".env", ".flaskenv", "monitor/.flaskenv"])
def test_a_setting_is_found_however_the_file_was_saved(tmp_path, name, content):
    (tmp_path / "monitor").mkdir()
    (tmp_path / name).write_bytes(content)
    assert list_exports(tmp_path) == [f"export {SETTING}"]


@pytest.mark.parametrize(
    ("text", "environment"),
    [
        ("FLASK_DEBUG=1\nSECRET_KEY=x", {}),
        (f"# {SETTING}", {}),
        ("RECEPTOR_AVAILABILITY=", {}),
        (SETTING, {"RECEPTOR_AVAILABILITY": "0"}),
        ("RECEPTOR_AVAILABILITY=50%", {"RECEPTOR_AVAILABILITY": "0.5"}),
        (f"{SETTING}\nCOMPOSE_FILE=compose.yaml", {}),
    ],
)
def test_nothing_is_said_of_other_variables_of_applied_ones_or_of_composes_file(tmp_path, text, environment):
    (tmp_path / ".env").write_text(text)
    assert list_exports(tmp_path, **environment) == []


def test_a_value_that_differs_from_the_environments_is_named_even_if_it_is_invalid(tmp_path):
    (tmp_path / ".env").write_text("RECEPTOR_AVAILABILITY=mucho")
    assert list_exports(tmp_path, RECEPTOR_AVAILABILITY="0.5") == ["export RECEPTOR_AVAILABILITY=mucho"]


def test_no_secret_is_shown(tmp_path):
    (tmp_path / ".env").write_text("MONITOR_TOKEN=hunter2\nBROKER_URL=redis://:hunter2@db\nALERT_COMMAND=mail hunter2")
    exports = list_exports(tmp_path)
    assert len(exports) == 3
    assert "hunter2" not in str(exports)


@pytest.mark.parametrize(
    "create",
    [
        os.mkdir,
        os.mkfifo,
        lambda path: path.symlink_to(path),
        lambda path: path.write_bytes(bytes(range(256)) * 20_000),
    ],
)
def test_looking_at_what_is_no_such_file_neither_fails_nor_waits(tmp_path, create):
    create(tmp_path / ".env")
    assert list_exports(tmp_path) == []


@pytest.mark.parametrize("name", ["RECEPTOR_AVAILABILTY", "receptor_availability", "RECEPTORAVAILABILITY"])
def test_a_misspelt_receptor_setting_is_named_with_the_right_one(name):
    (warning,) = describe_misspelt_settings({name: "0", "RECEPTOR_SEED": "1", "RECEPTOR_URL": "x", "TARGET": "x"})
    assert warning.endswith("RECEPTOR_AVAILABILITY?")
