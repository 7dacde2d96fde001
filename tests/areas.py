"""The subjects of `make test AREA=…`."""

# A test file belongs to every area that has a part of its path. Folders have the names of the packages that they test.
PATH_PARTS = {
    "proof": (
        *("proof", "processes", "diagnos", "/causes/", "effect", "test_pause", "test_placement", "test_publishers"),
        *("test_advice", "_shop", "test_independent_tasks", "test_tutorial_celery", "test_ci_templates"),
        *("test_lost_work", "test_what_is_left"),
        *("test_overlaps", "test_batches", "test_rebuilt_bugs", "test_shared_trials", "test_broker_kills"),
    ),
    "account": ("account", "/journal/", "/system/", "test_examples"),
    "init": ("/discovery/", "test_queue_targets", "test_tutorial_celery"),
    "faults": ("faults", "/processes/", "test_detection", "test_lesson", "test_student_guides"),
    "load": (
        *("/workload/", "capacity", "/comparison/", "/judgement/", "/reports/", "/runs/", "/stats/", "/system/"),
        *("test_load", "test_golden", "test_output", "test_plan_command", "test_measuring_guides"),
    ),
    "targets": (
        *("target", "receptor", "probe", "alert", "/watch/", "test_conditions"),
        *("test_always_on", "test_unattended", "test_operator_guides", "test_panel_incident", "test_recipes"),
    ),
    "project": ("/project/", "bench", "test_released", "test_upgrade", "test_aliases", "test_makefile"),
}
DEFAULT_AREA = "suite"  # every other file: the roles, their shared code, the supervisor and the panel
AREAS = (*PATH_PARTS, DEFAULT_AREA)


def list_areas(path: str) -> list[str]:
    """Return the areas of a test file, such as `tests/unit/experimento/proof/test_clocks.py`."""
    areas = [area for area, parts in PATH_PARTS.items() if any(part in path for part in parts)]
    return areas or [DEFAULT_AREA]
