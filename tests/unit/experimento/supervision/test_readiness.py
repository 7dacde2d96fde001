"""The notification that lets `systemctl start` return."""

import pytest

from experimento.supervision.readiness import ReadinessNotifier
from tests.support.systemd import listening_as_systemd


@pytest.mark.parametrize("is_abstract", [False, True])
def test_systemd_is_notified_once(tmp_path, is_abstract):
    said = []
    with listening_as_systemd(None if is_abstract else tmp_path / "notify") as systemd:
        notifier = ReadinessNotifier(systemd.address)
        notifier.start(said.append)
        notifier.stop()
        assert systemd.read_messages() == [b"READY=1"]
    assert said == []


@pytest.mark.parametrize("name", ["missing", "too-long" * 20])
def test_an_unusable_address_is_reported_and_stops_nothing(tmp_path, name):
    said = []
    ReadinessNotifier(str(tmp_path / name)).start(said.append)
    (message,) = said
    assert f"NOTIFY_SOCKET={tmp_path / name}: " in message
