"""Make a role's process behave as its user expects: `print` shows at once, and Run in an editor says what to type."""

import ast
import importlib
import io
import sys
from pathlib import Path

from comun.consumers import format_api_command, format_worker_command
from comun.i18n.language import _, use_session_language
from comun.installation import ROOT, spell_script
from comun.messages import Role

_ROLE_PACKAGES = frozenset(role.module.partition(".")[0] for role in Role)
_STARTING_METHODS = ("run", "start", "worker_main")  # of a Flask or a Celery application


def flush_printed_lines() -> None:
    """Write each printed line at once. Under `up`, stdout is a pipe, for which Python would gather 8 kB."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)


def qualify_module_name(name: str) -> str:
    """Return the name that a loaded module has from the project's root.

    In a role's folder, `celery -A app.celery` imports `monitor/app.py` as `app`, and Flask as `monitor.app`.
    """
    file = getattr(sys.modules.get(name), "__file__", None)
    if not file:
        return name
    path = Path(file).resolve().with_suffix("")
    if path.name == "__init__":
        path = path.parent
    for package in _ROLE_PACKAGES:
        if name in ("__main__", "__mp_main__") and path.parent == ROOT / package:
            return f"{package}.{path.name}"
        if path == ROOT.joinpath(package, *name.split(".")):
            return f"{package}.{name}"
    return name


def share_launcher() -> None:
    """Give a launcher that is being imported as `app` its full name too, so that it runs only once.

    Otherwise a module beside it, with `from log_manager.app import celery`, would make a second application.
    """
    full_name = qualify_module_name("app")
    if full_name != "app" and full_name not in sys.modules:
        sys.modules[full_name] = sys.modules["app"]
        vars(importlib.import_module(full_name.removesuffix(".app")))["app"] = sys.modules["app"]


def explain_direct_run(role: Role, port: int) -> None:
    """Say how to start a role whose `app.py` was run as a script, unless that file starts something itself.

    The launchers do not call this themselves: a new line there could conflict with a user's edit at `git pull`.
    """
    launcher = ROOT / role.module.partition(".")[0] / "app.py"
    script = getattr(sys.modules["__main__"], "__file__", None)
    if not script or Path(script).resolve() != launcher:
        return
    if _starts_something(ast.parse(launcher.read_bytes())):
        return

    commands = [format_api_command(port)] if role is Role.MONITOR else []
    commands.append(format_worker_command(role.id))
    with use_session_language():
        text = _(
            "{file} solo define el rol, y no lo arranca. Desde la raíz del proyecto, arranque toda la suite con "
            "«{python} -m experimento up», o solo este rol con:",
            file=launcher.relative_to(ROOT).as_posix(),
            python=spell_script("python"),
        )
    sys.stderr.write("\n  ".join([text, *commands]) + "\n")


def _starts_something(module: ast.Module) -> bool:
    """Return whether a file has `if __name__ == "__main__":`, or a call such as `app.run()` at its top level."""
    for statement in module.body:
        match statement:
            case ast.If(test=test) if "__main__" in ast.unparse(test):
                return True
            case ast.Expr(ast.Call(ast.Attribute(ast.Name("app" | "celery"), method))) if method in _STARTING_METHODS:
                return True
    return False
