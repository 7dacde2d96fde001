import json
from unittest.mock import Mock

import pytest

from observatorio.watch.alerts.failed_start import alert_failed_start


@pytest.fixture
def post(monkeypatch, tmp_path):
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    monkeypatch.setenv("ALERT_WEBHOOK", "http://127.0.0.1:9/alerts")
    monkeypatch.setenv("ALERT_URLS_FILE", str(tmp_path / "missing"))  # one unusable channel does not silence another
    post = Mock()
    monkeypatch.setattr("observatorio.watch.alerts.channels.post", post)
    return post


def test_the_alert_is_repeated_only_until_it_is_delivered(post, tmp_path):
    post.side_effect = [OSError(), None]
    for _start in range(3):
        alert_failed_start(tmp_path / "state", "redis://me:hunter2@db", Mock(), attempts=1)
    assert post.call_count == 2
    assert "hunter2" not in str(post.call_args)


def test_an_open_interruption_keeps_its_start(post, tmp_path):
    (tmp_path / "state").write_text(json.dumps(["broker", "", 1.7e9, 1.7e9]))
    alert_failed_start(tmp_path / "state", "port", Mock())
    assert post.call_args.args[1]["first_failure"] == 1.7e9


def test_an_alert_that_cannot_be_recorded_delays_the_next_start(post, tmp_path):
    (tmp_path / "file").touch()
    sleep = Mock()
    alert_failed_start(tmp_path / "file" / "state", "disk", Mock(), sleep=sleep)
    assert (post.call_count, sleep.call_count) == (1, 1)
