"""What the workers' application takes for granted of its libraries."""

import inspect

import pytest
from billiard import pool

from comun.config.settings import Settings
from comun.messaging.celery_app import SuiteCelery


def test_a_child_of_the_pool_still_reads_how_long_it_waits_for_its_parent() -> None:
    assert "in range(GUARANTEE_MESSAGE_CONSUMPTION_RETRY_LIMIT)" in inspect.getsource(pool.Worker)


@pytest.mark.parametrize(("library", "version"), [("celery", "5.8.0"), ("kombu", "5.6.2"), ("celery", "5.70.0")])
def test_another_series_is_refused_at_the_start(monkeypatch: pytest.MonkeyPatch, library: str, version: str) -> None:
    monkeypatch.setattr(f"{library}.__version__", version)
    with pytest.raises(SystemExit, match=f"{library} 5.7.x y hay {version}.*pip install"):
        SuiteCelery(Settings(), "logs")
