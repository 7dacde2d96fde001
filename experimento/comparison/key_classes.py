"""What a difference means, for each key of the experiment file, of the settings and of `run.json`."""

from enum import Enum, auto

from experimento.reports.provenance import LOCATION_SETTINGS


class KeyClass(Enum):
    """What it means that two runs differ in a key."""

    TEST = auto()  # the test itself changed
    SYSTEM = auto()  # it is the change under test
    TARGET = auto()  # TEST in the `[[process]]` that the run's fault hit, and SYSTEM in the others
    RECEPTOR = auto()  # TEST while the receptor is simulated in every run, and SYSTEM otherwise
    MONITOR = auto()  # TEST on the same source, and SYSTEM on another: a new monitor has its own words
    NONE = auto()  # nothing: it is a name, a place, a credential or a result, or another key says the same


_HTTP = "url method headers omit_headers cookies body body_file form files parts multipart insecure"
# A row is a class, the prefix of some keys, and their names. `*` stands for every key with that prefix.
_ROWS = (
    # The experiment file. Of its `[[fault]]` tables, only the one that was injected counts.
    (KeyClass.NONE, "", "version name hypothesis env_file accept.* require.that require.outage"),
    (KeyClass.NONE, "", "load.* require.deadline fault.lasts"),  # `run.json` has the values that were really used
    (KeyClass.TEST, "put.", f"{_HTTP} task args kwargs queue in_worker prepare command vary read_whole"),
    (KeyClass.TEST, "setup.", f"{_HTTP} status capture"),
    (KeyClass.NONE, "", "put.token put.every setup.token witness.token monitor.token"),
    (KeyClass.TEST, "request.", "status where text redirect known_as.sql known_as.database"),
    (KeyClass.TEST, "request.id.", "json header text task within like"),
    (KeyClass.TEST, "hop.", "task times optional"),
    (KeyClass.TEST, "witness.", "command file line sql database redis key url where headers cookies insecure"),
    (KeyClass.TEST, "witness.", "result_backend table transport_options ssl times"),
    (KeyClass.NONE, "", "request.count_by hop.name witness.name witness.ledger"),
    (KeyClass.TEST, "app.", "ignore longest"),
    (KeyClass.SYSTEM, "app.", "broker transport_options ssl consumer_timeout"),
    (KeyClass.NONE, "app.", "prefix journals ignore_effects errors overlaps lost_work long_tasks brief_tasks treat_as"),
    (KeyClass.TEST, "fault.", "inject undo log command sql database line component confirm_url confirm_command"),
    (KeyClass.TEST, "fault.", "unserved"),
    (KeyClass.NONE, "fault.", "name recovers"),
    (KeyClass.TARGET, "process.", "pid_file command cwd unit container part stop kill wrapper grace"),
    (KeyClass.SYSTEM, "process.", "start exec"),
    (KeyClass.NONE, "process.", "name start_timeout sigterm"),
    (KeyClass.SYSTEM, "monitor.", "log command database url target period"),
    (KeyClass.MONITOR, "monitor.", "sql down up status where headers poll"),
    (KeyClass.TEST, "monitor.", "timeout"),  # it decides what is a miss
    (KeyClass.NONE, "monitor.", "repeat"),
    (KeyClass.TEST, "measure.", "log command sql database line unit decimal"),
    (KeyClass.NONE, "", "measure.name run.measures"),
    # The suite's settings.
    (KeyClass.NONE, "", " ".join((*LOCATION_SETTINGS, "RECEPTOR_SEED"))),
    (KeyClass.TEST, "RECEPTOR_", "AVAILABILITY"),
    (KeyClass.RECEPTOR, "RECEPTOR_", "MODEL"),
    (KeyClass.SYSTEM, "RECEPTOR_", "TIMEOUT CONCURRENCY HEADER"),
    (KeyClass.SYSTEM, "", "BROKER_URL BROKER_FSYNC STORE_URL STORE_REPLICAS CHECK_DEADLINE WORKER_CONTROL TARGETS"),
    (KeyClass.SYSTEM, "", "LOG_FORMAT LEDGER_KEPT LOGS_MAX_SIZE LOGS_KEPT"),
    (KeyClass.SYSTEM, "MONITOR_", "WORKERS ACCEPT_TIMEOUT MAX_IN_FLIGHT RESEND_GRACE RESEND_LIMIT TARGET INTERVAL"),
    (KeyClass.SYSTEM, "MONITOR_", "ALLOW_PUBLIC TRACES_URL RESULTS_KEPT SHORTCUT"),
    (KeyClass.SYSTEM, "ALERT_", "WEBHOOK COMMAND FAILURES SUCCESSES REMINDER URLS STOPPED_AFTER"),
    (KeyClass.SYSTEM, "ALERT_", "PING_URL PING_INTERVAL"),
    # `run.json`.
    (KeyClass.TEST, "run.", "model threads pause lockstep rate arrivals shape replay maintenance timeout deadline"),
    (KeyClass.TEST, "run.", "request reconciled timed_by_witness fault receptor_availability connection_mode no_load"),
    (KeyClass.SYSTEM, "run.", "system_files"),
    (KeyClass.NONE, "run.", "experiment_file made_with made_with.settings"),  # each of their keys has its own class
    (KeyClass.NONE, "run.", "version experiment seed requests duration planned sequential"),
    (KeyClass.NONE, "run.", "hypothesis requirements outage outage_requests count_by is_connection_mode_chosen"),
    # The experiment file, the fault or `made_with` says the same.
    (KeyClass.NONE, "run.", "url system_options status_only hops declared_hops clock_step edited_files"),
    (KeyClass.NONE, "run.", "receptor_has_outages replaced_receptors"),
    (KeyClass.NONE, "run.", "is_deadline_default"),
    # What happened in the run.
    (KeyClass.NONE, "run.", "accepted_statuses error_marks sufficient_deadline"),
    (KeyClass.NONE, "run.", "started ended joined interrupted abandoned recorded evidence events_from generator"),
    (KeyClass.NONE, "run.", "warnings stalled problems independent_tasks surplus_checks buffered_witnesses"),
    (KeyClass.NONE, "run.", "connections handshake repeated redirected affinity_cookie are_problems_masked"),
    (KeyClass.TEST, "run.made_with.", "machine clock"),
    (KeyClass.SYSTEM, "run.made_with.", "application services service_digests api_processes"),
    # These are the system's only when the suite is tested.
    (KeyClass.SYSTEM, "run.made_with.", "commit changes code versions edits named_files"),
    (KeyClass.NONE, "run.made_with.", "of is_code_unknown named_edits unloaded_files reloaded_files"),
)
_CLASSES = {prefix + name: key_class for key_class, prefix, names in _ROWS for name in names.split()}


def find_class(key: str) -> KeyClass | None:
    """Return the class of a key such as `put.url`, `CHECK_DEADLINE` or `run.rate`; None if it has none."""
    return _CLASSES.get(key) or _CLASSES.get(f"{key.partition('.')[0]}.*")


def classify(key: str) -> KeyClass:
    """Return the class of a key. One without a class, as from a later release, counts as part of the test."""
    return find_class(key) or KeyClass.TEST
