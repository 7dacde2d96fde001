"""The warnings of `up` about settings that do not reach the suite."""

import pytest

from experimento.cli.unread_settings import describe_env_files, describe_misspelt_settings


@pytest.mark.parametrize(("text", "warnings"), [("RECEPTOR_AVAILABILITY=0", 1), ("FLASK_DEBUG=1", 0)])
def test_a_file_in_a_roles_folder_is_named_unless_it_is_only_for_flask(tmp_path, text, warnings):
    (tmp_path / "monitor").mkdir()
    (tmp_path / "monitor/.flaskenv").write_text(text)
    assert ["monitor/.flaskenv" in line for line in describe_env_files(tmp_path)] == [True] * warnings


@pytest.mark.parametrize("name", ["RECEPTOR_AVAILABILTY", "receptor_availability", "RECEPTORAVAILABILITY"])
def test_a_misspelt_receptor_setting_is_named_with_the_right_one(name):
    (warning,) = describe_misspelt_settings({name: "0", "RECEPTOR_SEED": "1", "RECEPTOR_URL": "x", "TARGET": "x"})
    assert warning.endswith("RECEPTOR_AVAILABILITY?")
