"""The definitions that a supervisor keeps from its start. As a program, it prints those of the code on disk."""

import json
import sys

from comun.config.message_rules import check_messages
from comun.config.settings import RELOADED, Settings
from comun.errors import exit_if_misconfigured
from comun.messages import Role


def list_pinned() -> dict[str, str]:
    """Return the roles, and the defaults of the settings that `up` passes to its processes, by name."""
    defaults = {name: value for name, value in Settings().environment({}).items() if not name.startswith(RELOADED)}
    return {**defaults, "Role": " ".join(f"{role.id}={role.module}" for role in Role)}


if __name__ == "__main__":
    with exit_if_misconfigured():
        check_messages()
    sys.stdout.write(f"\n{json.dumps(list_pinned())}\n")
