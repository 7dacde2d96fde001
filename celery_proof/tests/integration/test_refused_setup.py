"""The proof explains a setup step that the server refuses."""

import pytest

from celery_proof.proof.observe.sending import LockedOut, RateLimited, Refused, Reply
from experimento.system.reading import read_system
from tests.integration.experimento.discovery.test_init_vary import origin

__all__ = ["origin"]  # fixtures
pytestmark = [pytest.mark.extended, pytest.mark.broker]


@pytest.mark.parametrize(
    ("path", "error", "words"),
    [
        ("limited", RateLimited, "Retry-After: 30.*Slow down"),
        ("once/page?setup", LockedOut, "límite de peticiones.*Too Many"),
        ("once/error?setup", Refused, r"«Database error for \*\*\*».*registro del servidor"),
    ],
)
def test_the_proof_quotes_a_refused_setup_step(origin, tmp_path, path, error, words):
    step = f"[[setup]]\nmethod = 'POST'\nurl = '{origin}/{path}'\n"
    file = tmp_path / "a.toml"
    file.write_text(f"name = 'a'\nput.url = '{origin}/signup'\n{step}{step}")
    with pytest.raises(error, match=rf"^\[\[setup.*{words}"):
        Reply.fetch(read_system(file, {}.get)).read_id()
