"""The settings that bear on delivery, and seeded combinations that cover every pair of their values."""

import random
from itertools import combinations

from tests.support.packaging import CELERY_VERSIONS

ACCEPTABLE_HOLD = 8  # seconds; it stands for five minutes
SHORT, LONG = 3, 5  # seconds: a redelivery timeout, and a run or delay that outlasts it
CIRCUMSTANCES = {
    "broker": ("redis", "rabbitmq"),
    "version": tuple(CELERY_VERSIONS),
    "pool": ("prefork", "solo", "threads", "gevent", "eventlet"),
    "kind": ("quick", "long", "backlog", "retrying", "backoff", "eta", "timing_out"),
    "fault": ("none", "kill_worker", "kill_child", "stop_worker", "kill_broker", "fill_memory"),
    "spelling": ("code", "module", "django", "old_module", "object"),
    "timeout": (SHORT, None),  # `visibility_timeout` or `consumer_timeout`; None: the default
    "declares_longest": (False, True),
    "has_results": (False, True),
    "own_early_ack": (False, True),  # the task has `acks_late=False`
    "appendonly": ("no", "yes"),
    "maxmemory-policy": ("noeviction", "allkeys-lru", "volatile-lru"),
}
SETTINGS = {
    "task_acks_late": (False, True),
    "task_reject_on_worker_lost": (False, True),
    "task_retry_on_worker_lost": (False, True),
    "task_acks_on_failure_or_timeout": (True, False),
    "task_acks_on_timeout": (None, False),
    "task_acks_on_failure": (None, False),
    "task_time_limit": (None, 7),
    "task_soft_time_limit": (None, 6.5),
    "task_default_rate_limit": (None, "3/s"),
    "task_default_delivery_mode": ("persistent", "transient"),
    "task_default_priority": (None, 5),
    "task_publish_retry": (True, False),
    "task_ignore_result": (False, True),
    "task_protocol": (2, 1),
    "worker_prefetch_multiplier": (4, 1, 0),
    "worker_disable_prefetch": (False, True),
    "worker_eta_task_limit": (None, 2),
    "worker_enable_remote_control": (True, False),
    "worker_enable_prefetch_count_reduction": (True, False),
    "worker_cancel_long_running_tasks_on_connection_loss": (False, True),
    "worker_deduplicate_successful_tasks": (False, True),
    "worker_max_tasks_per_child": (None, 1),
    "worker_soft_shutdown_timeout": (0, 1),
    "broker_connection_retry": (True, False),
    "broker_connection_max_retries": (100, 1),
    "broker_channel_error_retry": (False, True),
    "broker_heartbeat": (120, 2),
}
OPTIONS = {  # of `broker_transport_options`
    "ack_emulation": (True, False),
    "global_keyprefix": ("", "shop:"),
    "unacked_restore_limit": (None, 1),
    "unacked_restore_throttle": (10, 100_000),
    "confirm_publish": (False, True),
}
DIMENSIONS = CIRCUMSTANCES | SETTINGS | OPTIONS
_ONLY_ON = {
    "redis": {"appendonly", "maxmemory-policy", "worker_disable_prefetch", *OPTIONS} - {"confirm_publish"},
    "rabbitmq": {"confirm_publish", "broker_heartbeat", "task_default_delivery_mode"},
}
NOT_DRAWN = {  # the other task, worker and broker settings of Celery, and options of kombu's Redis transport
    "drawn under another name, or set by the harness": """
        broker_url broker_transport_options worker_pool worker_concurrency worker_lost_wait task_annotations
        broker_connection_retry_on_startup visibility_timeout unacked_restore_interval""",
    "addresses, logins and sockets": """
        broker_read_url broker_write_url broker_transport broker_host broker_port broker_user broker_password
        broker_vhost broker_login_method broker_use_ssl broker_failover_strategy broker_connection_timeout
        broker_pool_limit broker_pool_acquire_timeout broker_heartbeat_checkrate socket_timeout socket_connect_timeout
        socket_keepalive socket_keepalive_options max_connections health_check_interval retry_on_timeout client_name""",
    "names and routes, which have tests of their own": """
        task_queues task_routes task_default_queue task_default_exchange task_default_exchange_type
        task_default_routing_key task_create_missing_queues task_create_missing_queue_exchange_type worker_direct sep
        task_queue_max_priority task_inherit_parent_priority unacked_key unacked_index_key unacked_mutex_key
        fanout_prefix fanout_patterns queue_order_strategy priority_steps deadletter_queue task_serializer
        task_compression body_encoding""",
    "stated as not covered": """
        task_default_queue_type task_create_missing_queue_type worker_detect_quorum_queues unacked_mutex_expire
        broker_native_delayed_delivery_queue_type worker_autoscaler worker_consumer worker_agent worker_timer
        worker_pool_start_method""",
    "variants of a drawn setting": """
        task_publish_retry_policy worker_disable_rate_limits worker_max_memory_per_child
        worker_enable_soft_shutdown_on_idle""",
    "no message is sent": "task_always_eager task_eager_propagates task_store_eager_result",
    "logs, events, results and the pool's housekeeping": """
        task_remote_tracebacks task_repr_maxlevels task_send_sent_event task_store_errors_even_if_ignored
        task_track_started task_allow_error_cb_on_chord_header worker_hijack_root_logger worker_log_color
        worker_log_datefmt worker_log_format worker_redirect_stdouts worker_redirect_stdouts_level worker_state_db
        worker_send_task_events worker_task_log_datefmt worker_task_log_format worker_timer_precision
        worker_pool_putlocks worker_pool_restarts worker_proc_alive_timeout""",
}
_CANDIDATES = 20  # drawn for each scenario; the one that covers most new pairs is kept


def is_possible(values):
    """Return whether some values of dimensions can be part of one scenario."""
    brokers = {broker for broker, names in _ONLY_ON.items() if not names.isdisjoint(values)}
    brokers |= {values["broker"]} if "broker" in values else set()
    brokers |= {"redis"} if values.get("fault") == "fill_memory" else set()
    return len(brokers) < 2 and (values.get("fault") != "kill_child" or values.get("pool", "prefork") == "prefork")


def list_pairs(dimensions=DIMENSIONS):
    """Return every possible pair of values, each as two (dimension, value) items in the table's order."""
    items = [(name, value) for name, values in dimensions.items() for value in values]
    return [
        pair
        for pair in combinations(items, 2)
        if pair[0][0] != pair[1][0]
        and any(is_possible({"broker": broker} | dict(pair)) for broker in dimensions["broker"])
    ]


def draw_scenarios(seed, **fixed):
    """Return scenarios that cover all pairs. `fixed` narrows the values of some dimensions."""
    chance, dimensions = random.Random(seed), DIMENSIONS | fixed
    uncovered, scenarios = dict.fromkeys(list_pairs(dimensions)), []
    while uncovered:
        candidates = [_draw_scenario(chance, dimensions, uncovered) for _ in range(_CANDIDATES)]
        best = max(candidates, key=lambda values: sum(pair in uncovered for pair in combinations(values.items(), 2)))
        scenarios.append(best)
        for pair in combinations(best.items(), 2):
            uncovered.pop(pair, None)
    return scenarios


def _draw_scenario(chance, dimensions, uncovered):
    """Start from an uncovered pair, and add the value of each other dimension that covers most new pairs."""
    values = dict(chance.choice(list(uncovered)))
    for name in ["broker", *chance.sample(list(dimensions), len(dimensions))]:
        items = [(name, value) for value in dimensions[name] if is_possible(values | {name: value})]
        if name not in values and items:
            chance.shuffle(items)
            values[name] = max(
                items,
                key=lambda item: sum((item, old) in uncovered or (old, item) in uncovered for old in values.items()),
            )[1]
    return {name: values[name] for name in dimensions if name in values}


def make_scenario(**values):
    """Return a scenario with the first value, usually Celery's default, in every dimension that is not given."""
    values = {"broker": "redis", "version": "5.7", "timeout": None} | values
    defaults = {name: options[0] for name, options in DIMENSIONS.items()}
    return {name: value for name, value in defaults.items() if is_possible({name: value} | values)} | values
