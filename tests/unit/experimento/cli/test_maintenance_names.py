"""The names that `maintenance` is given."""

import click
import pytest

from comun.config.settings import Settings
from comun.i18n.language import use_language
from experimento.cli.maintenance_windows import _check_names


@pytest.mark.parametrize(("name", "cause"), [("JOB", "¿será «job»"), ("30min", "la duración va tras --for")])
def test_a_wrong_name_is_refused_with_its_likely_cause(tmp_path, name, cause):
    (path := tmp_path / "targets.toml").write_text('[[target]]\nname = "job"\nheartbeat = "1h"')
    with use_language("es"), pytest.raises(click.UsageError, match=cause):
        _check_names([name], Settings(targets=str(path), var_dir=tmp_path))
