"""Watch each library from the moment that the application imports it.

`start_celery_accounting.pth` calls `install_hooks` as Python starts, before gevent or eventlet patch anything. So
nothing here imports a watched library, Celery, `socket` or `threading`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any

from celery_accounting.effects import drivers, files, processes, sockets
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import RECORDER, guard, make_unseen

# Each table maps a library's module to the function of this package that receives it.
# These watchers find out which task and which code of the application cause an effect.
_CONTEXT_WATCHERS = {
    "celery.app.base": "celery.watch_application",
    "celery.app.trace": "celery.watch_tracer",
    "celery.worker.worker": "celery.watch_worker",
    "threading": "threads.watch_threads",
    "concurrent.futures.thread": "threads.watch_executor",
    "flask.app": "web.watch_flask",
    "fastapi.applications": "web.watch_fastapi",
    "starlette.background": "web.watch_background_tasks",
    "django.conf": "django.watch_settings",
}
# These report the use of anything whose effects the agent cannot see.
_UNSEEN_WATCHERS = {
    "psycopg2": "psycopg2.watch",
    **dict.fromkeys(sockets.CLASSES, "sockets.watch"),
    "uvloop": "sockets.watch_uvloop",
    "subprocess": "processes.watch_subprocess",
    "gevent.subprocess": "processes.watch_subprocess",
    "multiprocessing.process": "processes.watch_multiprocessing",
    "billiard.process": "processes.watch_multiprocessing",
    **dict.fromkeys(drivers.MODULES, "drivers.watch"),
}
# These record effects. They are merged last, so a new kind takes over a driver that was unseen.
_EFFECT_WATCHERS = {name: watcher for kind in EffectKind for name, watcher in kind.watchers.items()}
_WATCHERS = _CONTEXT_WATCHERS | _UNSEEN_WATCHERS | _EFFECT_WATCHERS

_AUDITED: dict[str, Callable[..., Any]] = {**files.AUDITED, **processes.AUDITED, **sockets.AUDITED, **drivers.AUDITED}


class _Finder:
    """Finds what the other finders find, and has it watched once it is loaded."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in _WATCHERS:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if spec := hasattr(finder, "find_spec") and finder.find_spec(name, path, target):
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
                return spec
        return None


class _Loader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        if module.__spec__.loader is self:
            module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        _watch(module.__spec__.name, module)


_FINDER = _Finder()


def install_hooks(journal: Any = None) -> None:
    """Start recording effects, in the folder of `journal` if there is one. Safe to repeat."""
    RECORDER.journal = journal or RECORDER.journal
    if _FINDER in sys.meta_path:
        return
    sys.meta_path.insert(0, _FINDER)
    sys.addaudithook(_audit)
    for name in [name for name in _WATCHERS if sys.modules.get(name)]:
        _watch(name, sys.modules[name])
    if journal:
        guard(import_module(f"{__package__}.late").catch_up)


def _watch(name: str, module: ModuleType) -> None:
    if vars(module).get("_celery_accounting") is module.__spec__ is not None:  # another import hook found it twice
        return
    vars(module)["_celery_accounting"] = module.__spec__
    watcher, _dot, function = _WATCHERS[name].partition(".")
    try:
        getattr(import_module(f"{__package__}.{watcher}"), function)(module)
    except Exception:  # noqa: BLE001 - a version that the agent does not know
        guard(RECORDER.add_open_end, name, make_unseen(EffectKind.DRIVER, name.partition(".")[0]), lambda: True)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _AUDITED and (intent := guard(_AUDITED[event], *arguments)):
        RECORDER.record(intent)
