"""What the supervisor reports about the targets file, and the copy that it keeps."""

from unittest.mock import Mock

import pytest

from comun.config import targets_file
from comun.config.settings import Settings
from comun.i18n.language import use_language
from experimento.supervision import targets_keeper
from experimento.supervision.targets_keeper import TargetsKeeper


def web(name, query):
    return f'[[target]]\nname = "{name}"\nurl = "http://127.0.0.1:1/health?{query}"\n'


@pytest.fixture
def settings(tmp_path, monkeypatch):
    for name in ("Loop", "store", "monitoring"):  # the test polls, and there is no store
        monkeypatch.setattr(targets_keeper, name, Mock())
    monkeypatch.setattr(targets_keeper.target_status.TargetNotices, "poll", lambda _self, _client: [])
    (tmp_path / "var").mkdir(mode=0o700)
    with use_language("es"):
        yield Settings(targets=str(tmp_path / "targets.toml"), var_dir=tmp_path / "var")


def test_each_target_with_url_options_is_reported_once(settings, tmp_path):
    messages, path = [], tmp_path / "targets.toml"

    def take_notices():
        notices = [(text.partition(":")[0], "no se envían" in text) for text in messages if "expect=" in text]
        messages.clear()
        return notices

    def edit(text):
        path.write_text(text)
        for _poll in range(2):  # a file is read once it has stopped changing
            keeper.poll(Mock())
        return take_notices()

    path.write_text(text := web("a", "expect=200") + web("b", "timeout=1s") + web("c", "full=1"))
    keeper = TargetsKeeper(settings)
    keeper.start(messages.append)
    assert take_notices() == [("a", True), ("b", False)]
    assert edit(text + "interval = 5\n") == []
    assert edit(text + web("d", "expect=204")) == [("d", True)]
    assert edit(text + web("d", "expect=204") + "status = 204\n") == [("d", False)]


def test_after_a_crash_the_copy_of_an_earlier_release_stays_in_force(settings, tmp_path):
    accepted = targets_file.locate_accepted(settings)
    for path in (tmp_path / "targets.toml", accepted):
        path.write_text('[[target]]\nname = "a"\ncron = "30 3 * * * *"\n')
    for targets in (TargetsKeeper(settings).targets, targets_file.FollowedTargets(accepted, settings)):
        assert targets.named("a").probe.period == 3_600
