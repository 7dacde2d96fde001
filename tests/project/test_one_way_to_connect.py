"""Only `comun.network` opens TCP connections by name."""

from comun.installation import ROOT
from tests.project.test_one_tls_context import PACKAGES


def test_no_module_tries_a_names_addresses_one_by_one():
    paths = [path.relative_to(ROOT) for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    sources = [path for path in paths if "tests" not in path.parts]
    assert [path for path in sources if "socket.create_connection(" in (ROOT / path).read_text()] == []
