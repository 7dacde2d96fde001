"""Say when a reload cannot apply an edited default. As a program, this prints the defaults of the code on disk."""

import json
import subprocess
import sys
from contextlib import suppress

import redis

from comun.config.message_rules import check_messages
from comun.config.settings import RELOADED, Settings, is_configured
from comun.errors import StoreUnavailable, exit_if_misconfigured
from comun.i18n.language import _
from comun.installation import ROOT, python_command
from comun.messages import Role
from comun.store import receptor_choice
from comun.text import clean, clean_lines

FILES = {ROOT / "comun/messages.py", ROOT / "comun/config/settings.py"}  # the supervisor has loaded these too
_IMPORT_TIMEOUT = 30  # seconds
_AVAILABILITY = "RECEPTOR_AVAILABILITY"


class EditedDefaults:
    """Compares the defaults on disk with those of the last reload."""

    def __init__(self, client: redis.Redis | None) -> None:
        self._client = client
        self._defaults = _list_defaults()

    def check(self) -> tuple[str, list[str]]:
        """Return why the edit must be refused, or "", and a notice for each new default that something overrides."""
        argv = python_command(__name__)
        try:
            loaded = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=_IMPORT_TIMEOUT)
            if loaded.returncode:
                return clean_lines(loaded.stderr), []
            edited = json.loads(loaded.stdout.splitlines()[-1])  # edited code may print too
        except subprocess.TimeoutExpired, ValueError, IndexError:  # the roles will name the line
            return "", []
        names = [name for name, value in self._defaults.items() if edited.get(name) != value]
        if fixed := [name for name in names if not name.startswith(RELOADED)]:
            return describe_needed_restart(", ".join(fixed)), []
        notices = list(filter(None, map(self._describe_override, names)))
        self._defaults = edited
        return "", notices

    def _describe_override(self, name: str) -> str:
        if is_configured(name):
            return _("El nuevo valor por omisión de {name} no se usa, porque esa variable está definida.", name=name)
        if name == _AVAILABILITY and self._client:
            with suppress(StoreUnavailable):
                choice = receptor_choice.read(self._client)
                if choice and (choice.overrides or choice.expected != float(self._defaults[name])):
                    return _("AVAILABILITY no se usa mientras responda {model}.", model=clean(choice.shown))
        return ""


def describe_needed_restart(names: str) -> str:
    return _("Para cambiar {names}, detenga la suite y arránquela de nuevo.", names=names)


def _list_defaults() -> dict[str, str]:
    """Return the roles and the settings' defaults, by name."""
    return {**Settings().environment({}), "Role": " ".join(f"{role.id}={role.module}" for role in Role)}


if __name__ == "__main__":
    with exit_if_misconfigured():
        check_messages()
    sys.stdout.write(f"\n{json.dumps(_list_defaults())}\n")
