"""The provenance of a run: machine, clock, package versions and code revision."""

import hashlib
import os
import platform
import re
import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from fnmatch import fnmatch
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, cast

import psutil
import redis

from celery_accounting.masking import list_secrets
from comun import store
from comun.config.addresses import is_rabbitmq
from comun.config.settings import Settings, get_bare_environment
from comun.errors import StoreUnavailable
from comun.installation import ROOT
from comun.text import clean
from experimento.output.command_masking import mask_command
from experimento.runs.digest_key import digest_masked_text
from experimento.runs.models import Provenance
from experimento.supervision.plan import ChildSpec

PACKAGES = ("celery", "kombu", "redis", "flask", "granian")
_CPUS = Path("/proc/cpuinfo")
_CLOCK = Path("/sys/devices/system/clocksource/clocksource0/current_clocksource")
_GIT_TIMEOUT = 5.0  # seconds for git


def describe_suite(settings: Settings) -> dict[str, Any]:
    """Return the settings, package versions and code revision that the supervisor starts the suite with."""
    return {"settings": settings.shown(), "versions": read_versions(), **read_revision()}


def describe_services(specs: Sequence[ChildSpec], var_dir: Path) -> Provenance:
    """Return the masked command of each service, and of each worker beyond the first of its role, with its digest."""
    names = [spec.name for spec in specs]
    described: Provenance = {"services": {}, "service_digests": {}}
    for spec in specs:
        if spec.is_service or spec.name != spec.role:
            program, *arguments = (word for word in spec.argv if word != "--broker=")  # `up` adds that option
            command = shlex.join([Path(program).name, *arguments])
            masked = mask_command(command, spec.directory or ROOT, names, list_secrets(spec.environment or {}))
            described["services"][spec.name] = clean(masked)
            described["service_digests"][spec.name] = digest_masked_text(var_dir, command)
    return described


def describe_machine() -> dict[str, Any]:
    """Describe this machine and its clock. Unavailable values are None."""
    clock = time.get_clock_info("time")
    return {
        "machine": {
            "system": f"{platform.system()} {platform.release()} {platform.machine()}".strip(),
            "cpu": _read_cpu_model(),
            "cores": len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count(),
            "memory": _read_memory_size(),
        },
        "clock": {
            "source": _read(_CLOCK).strip() or None,
            "call": clock.implementation,
            "resolution": clock.resolution,
        },
    }


def describe_load_generator() -> Provenance:
    """Return the provenance of the load generator alone, for a run against a system that is not supervised here."""
    return cast("Provenance", {"of": "load", **describe_machine(), "versions": read_versions(), **read_revision()})


def read_versions() -> dict[str, str]:
    """Return the versions of Python and of the installed PACKAGES."""
    installed = {"python": platform.python_version()}
    for name in PACKAGES:
        try:
            installed[name] = version(name)
        except PackageNotFoundError:
            continue
    return installed


def read_broker_version(url: str) -> str | None:
    """Return the broker's product name and version; None if it is unreachable."""
    try:
        if is_rabbitmq(url):
            from comun.messaging.rabbitmq import RabbitQueues  # noqa: PLC0415 needed only with RabbitMQ

            return RabbitQueues(url).version()
        with store.translate_errors():
            server: Any = store.connect(url).info("server")
    except StoreUnavailable, redis.RedisError:
        return None
    name = server.get("server_name", "redis")
    return f"{name} {server.get(f'{name}_version') or server.get('redis_version')}"


def read_revision(root: Path = ROOT) -> dict[str, str | None]:
    """Return the checked-out commit and a digest of the uncommitted changes. Both are None outside a repository."""
    commit = run_git(root, "rev-parse", "HEAD") if (root / ".git").exists() else b""
    if not commit:
        return {"commit": None, "changes": None}
    diff = run_git(root, "diff", "HEAD", "--binary")
    return {
        "commit": commit.decode(errors="replace").strip(),
        "changes": hashlib.sha256(diff).hexdigest()[:12] if diff else None,
    }


def is_ignored_by_git(path: Path, root: Path) -> bool:
    """Return whether git ignores a file under `root`.

    A ZIP download has no repository. There, any matching pattern of a `.gitignore` counts, and no `!` exception.
    """
    if run_git(root, "rev-parse", "--git-dir"):
        return bool(run_git(root, "check-ignore", "--", str(path)))
    return _matches_gitignore(path, root)


def make_ignore_check(root: Path) -> Callable[[Path], bool]:
    """Return `is_ignored_by_git` for a walk of `root` that enters no ignored folder. It runs no further git.

    A folder that a repository ignores as a whole is treated like a ZIP download.
    """
    if not run_git(root, "rev-parse", "--git-dir") or run_git(root, "check-ignore", "."):
        return partial(_matches_gitignore, root=root)
    listing = run_git(root, "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")
    ignored = {root / os.fsdecode(name) for name in listing.split(b"\0") if name}
    return ignored.__contains__


def _matches_gitignore(path: Path, root: Path) -> bool:
    entries = [entry for entry in (path, *path.parents) if root in entry.parents]
    for folder in (entry.parent for entry in entries):
        patterns = [line.strip().removeprefix("**/") for line in _read(folder / ".gitignore").splitlines()]
        names = [entry.relative_to(folder) for entry in entries if folder in entry.parents]
        if any(_matches_ignore_pattern(name, pattern) for name in names for pattern in patterns):
            return True
    return False


def _matches_ignore_pattern(name: Path, pattern: str) -> bool:
    is_anchored = "/" in pattern.rstrip("/")
    return fnmatch(name.as_posix() if is_anchored else name.name, pattern.strip("/"))


def run_git(root: Path, *words: str) -> bytes:
    """Return the output of a git command; nothing if it fails, or if git is missing."""
    command = ["git", "-C", str(root), *words]
    try:
        result = subprocess.run(
            command, capture_output=True, check=False, timeout=_GIT_TIMEOUT, env=get_bare_environment(), cwd=root
        )
    except OSError, subprocess.TimeoutExpired:
        return b""
    return result.stdout if result.returncode == 0 else b""


def _read_cpu_model() -> str | None:
    match = re.search(r"^(?:model name|Hardware|Model)\s*:\s*(.+)$", _read(_CPUS), re.MULTILINE)
    return match[1].strip() if match else platform.processor() or None


def _read_memory_size() -> int | None:
    try:
        return psutil.virtual_memory().total
    except OSError:
        return None


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except OSError:
        return ""
