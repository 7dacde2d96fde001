"""A mistake in TOML's spelling gets the right spelling."""

import re

import pytest

from comun.errors import ConfigurationError
from experimento.system.reading import read_system


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        *(
            (f"[{name}]\nname = 'a'", f"empieza con [[{name}]]")
            for name in ("fault", "accept", "hop", "setup", "process")
        ),
        ("[fault]\nname = 'a'\n[fault]\nname = 'b'", "empieza con [[fault]]"),
        ("[[monitor]]\nlog = 'a'", "empieza con [monitor]"),
        ("[request]\nstatus = { a = 1 }", "debe ser una lista"),
        ("[[accept]]\nerrors = True", "escriba true en minúsculas"),
        ('[request]\nwhere = { "/ok" = FALSE }  # True', "escriba false en minúsculas"),
    ],
)
def test_the_error_gives_the_right_spelling(tmp_path, text, advice):
    file = tmp_path / "experiment.toml"
    file.write_text(f"name = 'shop'\n[put]\nurl = 'http://127.0.0.1:1/'\n{text}\n")
    with pytest.raises(ConfigurationError, match=re.escape(advice)):
        read_system(file, {}.get)
