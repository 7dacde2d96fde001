"""Find where and in which spelling an application writes its Celery settings, and which of them Celery ignores."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from types import ModuleType
from typing import Any

from celery.app.annotations import resolve_all
from celery.app.defaults import _TO_NEW_KEY, _TO_OLD_KEY

from celery_accounting.settings import read_loader
from celery_accounting.sources import SCRIPTS, configures_at_top_level, find_sites, is_installed, name_module

_OPTIONS = "broker_transport_options"
_TRANSPORT_OPTIONS = ("visibility_timeout", "confirm_publish")  # often mistaken for settings
_TASK_OPTIONS = ("acks_late", "reject_on_worker_lost", "acks_on_timeout", "acks_on_failure_or_timeout")
_SETTINGS = (  # those that advice may name
    *("task_acks_late", "task_reject_on_worker_lost", "task_retry_on_worker_lost", "task_acks_on_timeout"),
    *("task_acks_on_failure_or_timeout", "task_time_limit", "task_soft_time_limit", "task_annotations"),
    *("task_default_delivery_mode", "task_serializer", "task_routes", "accept_content", "imports", "include"),
    *("worker_prefetch_multiplier", "worker_enable_remote_control", "result_expires", "result_chord_expires"),
    *("worker_cancel_long_running_tasks_on_connection_loss", "worker_deduplicate_successful_tasks"),
    *("broker_connection_retry", "broker_connection_max_retries", "broker_heartbeat", _OPTIONS),
)


def describe_configuration(app: Any) -> dict[str, Any]:
    """Return the names and places of the application's settings. The only value is an ignored timeout."""
    conf = app.conf
    prefix = app.conf.prefix or ""
    module, variables = _find_settings_module(app)
    is_old_style = _TO_OLD_KEY["task_acks_late"] in conf.maps[-1]  # the defaults have the style that Celery detected
    is_django = hasattr(getattr(conf.maps[-2], "obj", None), "SETTINGS_MODULE")
    names = {}
    in_code = []
    in_module = []
    for setting in (setting for setting in _SETTINGS if setting in _TO_OLD_KEY):
        prefixed = prefix + (setting.upper() if prefix.isupper() else setting)
        names[setting] = _TO_OLD_KEY[setting] if is_old_style and not prefix else prefixed
        keys = (prefixed, setting, _TO_OLD_KEY[setting])  # in Celery's order of precedence
        if written := [key for key in keys if key in conf.changes]:
            in_code.append(setting)
            names[setting] = min((names[setting], written[0]), key=keys.index)
        elif names[setting] in variables:
            in_module.append(setting)
        elif any(key in source for source in conf.maps[1:-1] for key in keys):
            in_code.append(setting)  # under another name, or in an object that is no module
        elif is_django and not names[setting].isupper():
            in_code.append(setting)  # Django drops such names
    app_module, variable = _find_variable(app)
    ignored = list(_find_ignored(conf, variables, names))
    timeouts = [value.get("visibility_timeout") if setting == _OPTIONS else value for _key, setting, value in ignored
                if setting in (_OPTIONS, "visibility_timeout")]  # fmt: skip
    return {
        "names": names,
        "module": module,
        "in_module": in_module,
        "in_code": in_code,
        "app_module": name_module(app_module),
        "app_variable": variable,
        "is_django": is_django,
        **_describe_sources(app, module, app_module, variable, needs_code=bool(in_code) or not module),
        "has_annotations": bool(conf.task_annotations),
        "ignored": {key: setting for key, setting, _value in ignored},
        "ignored_timeout": max((value for value in timeouts if isinstance(value, (int, float))), default=None),
    }


def list_overrides(task: Any) -> list[str]:
    """Return the acknowledgement options that a task sets for itself, so that no setting changes them.

    Binding a task class sets `__bound__` and then copies the settings, so its own options precede that attribute.
    """
    names = {name for annotation in resolve_all(task.app.annotations, task) for name in annotation}
    for variables in map(vars, type(task).__mro__):
        own = takewhile(lambda name: name != "__bound__", variables)
        names.update(name for name in own if variables[name] is not None)
    return [option for option in _TASK_OPTIONS if option in names]


def _describe_sources(app: Any, module: str, app_module: str, variable: str, *, needs_code: bool) -> dict[str, Any]:
    """Return the functions that configure the application, and which of its modules an upgrade would overwrite."""
    is_configured = configures_at_top_level(app_module, variable)
    is_created = is_configured and configures_at_top_level(app_module, variable, creating=True)
    sites = find_sites(app, is_global=is_created) if needs_code or is_installed(module) else []
    # A loader cannot change a setting that the code assigns after Celery has read them, nor replace the code's loader.
    is_loader_free = app.loader_cls in (read_loader(), "celery.loaders.app:AppLoader")
    early = {_TO_NEW_KEY.get(key, key): value for key, value in app._preconf.items()}
    late = {
        _guess_setting(key, app.conf.prefix)
        for key, value in app.conf.changes.items()
        if early.get(_TO_NEW_KEY.get(key, key), early) is not value
    }
    return {
        "sites": [site._asdict() for site in sites],
        "is_set_in_app_module": is_configured and not (is_created and sites),
        "installed": sorted(filter(is_installed, {module, app_module, *(site.module for site in sites)})),
        "beyond_loader": [setting for setting in _SETTINGS if setting in late or not is_loader_free],
    }


def _find_settings_module(app: Any) -> tuple[str, Mapping[str, Any]]:
    """Return the name and the variables of the module that holds the settings; empty if no module does."""
    source = getattr(app.conf.maps[-2], "obj", None)
    if not isinstance(source, ModuleType) and not getattr(source, "CONFIGURATION", None):  # django-configurations
        source = sys.modules.get(getattr(source, "SETTINGS_MODULE", None) or "")
    return (source.__name__, vars(source)) if isinstance(source, ModuleType) else ("", {})


def _find_variable(app: Any) -> tuple[str, str]:
    """Return the module and the variable that hold the application."""
    holders = [
        (name, variable)
        for name, module in list(sys.modules.items())
        if type(module) is ModuleType and name.partition(".")[0] not in ("celery", "celery_accounting")
        for variable, value in list(vars(module).items())
        if value is app and variable.isidentifier()
    ]
    # `sys.modules` lists a module before its importers, except while they are still being imported.
    holders.sort(key=lambda holder: holder[0] in SCRIPTS)
    creators = (holder for holder in holders if configures_at_top_level(*holder, creating=True))
    return next(creators, holders[0] if holders else ("", ""))


def _find_ignored(conf: Any, variables: Mapping[str, Any], names: Mapping[str, str]) -> Iterator[tuple[str, str, Any]]:
    """Yield each written name that has no effect, the setting or transport option that was meant, and the value."""
    written = dict(variables)
    for source in reversed(conf.maps[:-1]):
        for key in (key for key in source if isinstance(key, str) and _guess_setting(key, conf.prefix)):
            with suppress(KeyError):
                written[key] = source[key]
    options = conf.get(_OPTIONS) or {}
    for key, value in written.items():
        setting = _guess_setting(key, conf.prefix)
        if setting in _TRANSPORT_OPTIONS:
            is_ignored = setting not in options and isinstance(value, (int, float))
        elif setting == _OPTIONS:
            is_ignored = isinstance(value, Mapping) and not value.keys() <= options.keys()
        else:  # a value that differs from the default was set under another name, which is in effect
            default = conf.maps[-1].get(setting, conf.maps[-1].get(_TO_OLD_KEY.get(setting)))
            is_ignored = setting in names and value != conf[setting] == default
        if is_ignored and key != names.get(setting):
            yield key, setting, value


def _guess_setting(key: str, prefix: str | None) -> str:
    """Return the delivery setting that a name spells in any style, right or wrong; empty if there is none."""
    name = key.upper()
    stems = {name.removeprefix(start) for start in ("", (prefix or "").upper(), "CELERY_", "CELERYD_")}
    candidates = {_TO_NEW_KEY.get(stem, stem.lower()) for stem in stems}
    if stems != {name} or key.islower():  # a name such as TIME_LIMIT may be the application's own
        candidates |= {f"{group}_{stem.lower()}" for group in ("task", "worker") for stem in stems}
    if stems != {name} or key.islower() or name.startswith("BROKER_"):
        candidates |= {stem.lower().removeprefix("broker_") for stem in stems}
    else:
        candidates -= {*_TRANSPORT_OPTIONS, "imports", "include"}
    return next((setting for setting in (*_SETTINGS, *_TRANSPORT_OPTIONS) if setting in candidates), "")
