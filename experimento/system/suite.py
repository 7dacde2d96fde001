"""The suite's own call center as a system under test: its experiment file and its address."""

from collections.abc import Callable
from urllib.parse import SplitResult, urlsplit, urlunsplit

from comun.config import addresses
from comun.config.settings import Settings, variable
from comun.errors import ConfigurationError
from comun.i18n.language import _
from experimento.supervision import external_workers as found
from experimento.supervision import running
from experimento.system.reading import SUITE_FILE, System, read_system
from experimento.system.suite_address import is_own_suite

OWN = SUITE_FILE


def load_suite_system(settings: Settings, url: str | None = None) -> System:
    """Return the suite as a system under test, at `url` or at the address of the locally running suite."""
    return read_system(OWN, make_variable_lookup(settings, url))


def complete_status_url(url: str) -> str:
    """Return the URL to request, adding `/status` if it has no path. Raises ConfigurationError."""
    parts = split_url_option(url)
    return urlunsplit(parts._replace(path="/status") if parts.path in ("", "/") else parts)


def split_url_option(url: str, label: str = "--url") -> SplitResult:
    """Split an HTTP URL of the command line. Raises ConfigurationError, which does not quote its login."""
    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and (parts.hostname or "").encode("idna") and parts.port != 0
    except ValueError:
        usable = False
    if not usable or addresses.has_cut_login(url):
        message = _(
            "{label} {url}: no es una dirección como http://127.0.0.1:5000/status",
            label=label,
            url=addresses.hide_login(url),
        )
        raise ConfigurationError(addresses.add_login_hint(message, url))
    return parts


def make_variable_lookup(settings: Settings, url: str | None = None) -> Callable[[str], str | None]:
    """Return the variable lookup for experiment files: `SUITE_*` from the running suite, others from the environment.

    `url` overrides the address of the suite's monitor.
    """

    def look_up(name: str) -> str | None:
        if not name.startswith("SUITE_"):
            return variable(name)
        suite = running.find(settings)
        address = complete_status_url(url or found.find_monitor_url(suite) or suite.url)
        return {
            "SUITE_URL": suite.url,
            "SUITE_STATUS": address,
            "SUITE_TOKEN": settings.monitor_token
            if is_own_suite(address, settings)
            else "",  # never sent to other hosts
            "SUITE_BROKER": suite.broker_url,
            "SUITE_LOGS": str(suite.logs_dir),
        }.get(name)

    return look_up
