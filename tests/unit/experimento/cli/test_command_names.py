"""The commands are imported on first use, and click still knows their names."""

import click
import pytest

from experimento.__main__ import main


@pytest.mark.parametrize(("typed", "meant"), [("lod", "load"), ("fault", "faults"), ("dead-leters", "dead-letters")])
def test_a_mistyped_command_gets_a_suggestion(typed, meant):
    with pytest.raises(click.NoSuchCommand) as refusal:
        main([typed], standalone_mode=False)
    assert f"'{meant}'" in refusal.value.format_message()
