"""Read the delivery settings of a worker or a publisher. Credentials and task arguments are never read."""

from __future__ import annotations

import logging
import platform
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import celery
import kombu
from celery import signals
from celery.app.defaults import DEFAULTS
from celery.utils.time import rate

from celery_accounting.configuration import describe_configuration, list_overrides
from celery_accounting.masking import without_secrets
from celery_accounting.retries import describe_retries
from celery_accounting.schedule import read_intervals
from celery_accounting.settings import allows_pauses, records_effects
from celery_accounting.sources import name_module

_VISIBILITY_TIMEOUTS = {"redis": 3600, "sqs": 1800}  # kombu's defaults in seconds; other transports have none
_TRANSIENT = (1, "transient")  # delivery modes that RabbitMQ keeps only in memory
_KEY_OPTIONS = ("global_keyprefix", "sep", "master_name", "unacked_key", "unacked_index_key")
_RESTORE_OPTIONS = ("unacked_restore_interval", "unacked_restore_throttle")  # their product is the period

_log = logging.getLogger(__name__)


def describe(consumer: Any) -> dict[str, Any]:
    """Return a worker's effective settings, after its command line. Times are in seconds.

    `tasks` has every registered task, with the settings in which it differs from `defaults`.
    """
    app = consumer.app
    worker = consumer.controller
    connection = consumer.connection
    transport = connection.transport.driver_type
    options = connection.transport_options
    timeout = _VISIBILITY_TIMEOUTS.get(transport)
    defaults = _read_task_settings(app.tasks["celery.backend_cleanup"], worker)  # this task overrides nothing
    return {
        "node": consumer.hostname,
        "can_pause": allows_pauses(),
        "records_effects": records_effects(),
        "has_shutdown_hook": len(signals.worker_shutting_down.receivers) > 1,  # one is this package's
        "versions": {"celery": celery.__version__, "kombu": kombu.__version__, "python": platform.python_version()},
        "transport": transport,
        "broker_url": without_secrets(app.conf.broker_read_url),
        "broker_options": _select_key_options(options),
        "visibility_timeout": timeout and _to_seconds(options.get("visibility_timeout", timeout)),
        "persistent_messages": app.conf.task_default_delivery_mode not in _TRANSIENT,
        "pool": _get_module_name(consumer.pool),
        "concurrency": worker.concurrency,
        "prefetch_multiplier": consumer.prefetch_multiplier,
        "result_backend": "" if type(app.backend).__name__ == "DisabledBackend" else _get_module_name(app.backend),
        "result_backend_url": without_secrets(app.backend_cls or app.conf.result_backend),
        "result_backend_options": _select_key_options(app.conf.result_backend_transport_options or {}),
        "result_expires": _to_seconds(app.conf.result_expires),
        "chord_expires": _to_seconds(getattr(app.backend, "chord_expires", app.conf.result_expires)),
        "accept_content": sorted(map(str, app.conf.accept_content or ())),
        **_describe_recovery(consumer),
        "intervals": read_intervals(app),
        "defaults": defaults,
        "tasks": {
            name: {key: value for key, value in _read_task_settings(task, worker).items() if value != defaults[key]}
            for name, task in app.tasks.items()
        },
    }


def describe_publishing(app: Any) -> dict[str, Any]:
    """Return the settings with which an application publishes. It opens no connection."""
    connection = app.connection_for_write()
    transport = connection.get_transport_cls().driver_type
    options = connection.transport_options
    timeout = _VISIBILITY_TIMEOUTS.get(transport)
    return {
        "main": name_module(str(app.main or "")),
        "transport": transport,
        "broker_url": without_secrets(app.conf.broker_write_url),
        "broker_options": _select_key_options(options),
        "visibility_timeout": timeout and _to_seconds(options.get("visibility_timeout", timeout)),
        "persistent_messages": app.conf.task_default_delivery_mode not in _TRANSIENT,
        "confirm_publish": bool(options.get("confirm_publish")),
        "configuration": _read_configuration(app),
    }


def consumed(consumer: Any) -> dict[str, list[str]]:
    """Return the queues that a worker consumes now, which remote control can change; empty while it reconnects."""
    queues = getattr(consumer.task_consumer, "queues", None)
    if queues is None:
        return {}
    return {
        "queues": sorted(queue.name for queue in queues),
        "transient_queues": sorted(queue.name for queue in queues if not queue.durable),
    }


def _describe_recovery(consumer: Any) -> dict[str, Any]:
    """Return the settings that decide what happens after a crash, and how the application spells its settings."""
    conf = consumer.app.conf
    connection = consumer.connection
    options = connection.transport_options
    is_redis = connection.transport.driver_type == "redis"
    interval, throttle = (
        _to_seconds(options.get(name, 10)) if is_redis and hasattr(connection.transport.Channel, name) else 10
        for name in _RESTORE_OPTIONS
    )
    return {
        "configuration": _read_configuration(consumer.app),
        "has_event_loop": bool(getattr(consumer, "hub", None)),
        "restore_period": (interval or 10) * (throttle or 1) if is_redis else None,
        "ack_emulation": bool(options.get("ack_emulation", True)),
        "confirm_publish": bool(options.get("confirm_publish")),
        "heartbeat": _to_seconds(getattr(consumer, "amqheartbeat", None)),
        "reconnects": bool(conf.broker_connection_retry),
        "max_reconnections": _to_seconds(conf.broker_connection_max_retries),
        "remote_control": bool(conf.worker_enable_remote_control),
        "cancels_on_disconnection": bool(conf.worker_cancel_long_running_tasks_on_connection_loss),
        "has_prefetch_option": consumer.prefetch_multiplier != conf.worker_prefetch_multiplier,
        "deduplicates": bool(conf.worker_deduplicate_successful_tasks),
        "prefetch_disabled": is_redis and "worker_disable_prefetch" in DEFAULTS and bool(conf.worker_disable_prefetch),
    }


def _read_configuration(app: Any) -> dict[str, Any] | None:
    try:
        return describe_configuration(app)
    except Exception as exc:  # noqa: BLE001 - the source of the settings may be any object
        _log.warning("cannot read how the application spells its settings (%s)", type(exc).__name__)
        return None


def _read_task_settings(task: Any, worker: Any) -> dict[str, Any]:
    acks_on_error = task.acks_on_failure_or_timeout  # newer versions of Celery split it in two
    retries = getattr(task, "retry_on_worker_lost", None)  # None: this Celery does not have the setting
    return {
        "acks_late": bool(task.acks_late),
        "reject_on_worker_lost": bool(task.reject_on_worker_lost),
        "retry_on_worker_lost": None if retries is None else bool(retries),
        "acks_on_failure": bool(getattr(task, "acks_on_failure", acks_on_error)),
        "acks_on_timeout": bool(getattr(task, "acks_on_timeout", acks_on_error)),
        "time_limit": _to_seconds(task.time_limit or worker.time_limit),
        "soft_time_limit": _to_seconds(task.soft_time_limit or worker.soft_time_limit),
        "expires": _to_seconds(task.expires),
        "ignore_result": bool(task.ignore_result),
        "serializer": str(task.serializer),
        "overrides": list_overrides(task),
        **describe_retries(task),
        "default_retry_delay": _to_seconds(task.default_retry_delay),
        "rate_limit": None if task.app.conf.worker_disable_rate_limits else _to_seconds(rate(task.rate_limit)),
    }


def _select_key_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the transport options that locate an application's keys. Others may hold passwords."""
    selected: dict[str, Any] = {name: str(options[name]) for name in _KEY_OPTIONS if options.get(name)}
    if steps := options.get("priority_steps"):
        selected["priority_steps"] = [int(step) for step in steps]
    return selected


def _get_module_name(instance: object) -> str:
    """Name a pool or a result backend by its module: `prefork`, `thread`, `redis`, `database`."""
    return type(instance).__module__.rpartition(".")[2]


def _to_seconds(value: object) -> float | None:
    """Return a duration in seconds; None if it is unset, zero or not a duration."""
    if isinstance(value, timedelta):
        return value.total_seconds() or None
    try:
        seconds = float(value)  # type: ignore[arg-type]  # settings from the environment are strings
    except (TypeError, ValueError):
        return None
    return seconds if 0 < seconds < float("inf") else None
