"""What the supervisor reports about the targets file, and the copy that it keeps."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from comun.config.settings import Settings
from comun.i18n.language import use_language
from experimento.supervision import targets_keeper
from experimento.supervision.targets_keeper import LOSS_DELAY, TargetsKeeper
from observatorio.watch import targets_file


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


FIRST, LAST = web("a", "x=1"), web("b", "x=1")
KEY, WINDOW = 'body_contains = "ok"\n', '[[maintenance]]\ncron = "0 3 * * *"\nduration = "1h"\n'
WHOLE = FIRST + LAST + KEY + WINDOW


class Editor:
    """Edits a file that a keeper follows, on a clock of its own."""

    def __init__(self, settings):
        self.now, self._settings = 0.0, settings
        Path(settings.targets).write_text(WHOLE)
        self._keeper = TargetsKeeper(settings, clock=lambda: self.now)
        self._keeper.start(Mock())

    def save(self, text):
        Path(self._settings.targets).write_text(text)
        return self.wait(0)

    def wait(self, seconds):
        """Return the text in force after this time."""
        self.now += seconds
        for _poll in range(2):
            self._keeper.poll(Mock())
        return targets_file.locate_accepted(self._settings).read_text()


@pytest.mark.parametrize("part", ["", FIRST, FIRST + LAST, FIRST + LAST + KEY])
def test_half_of_a_save_is_never_in_force(settings, part):
    editor = Editor(settings)
    assert [editor.save(part), editor.wait(LOSS_DELAY - 1)] == [WHOLE, WHOLE]
    edited = WHOLE + web("c", "x=1")
    assert [editor.save(edited), editor.wait(LOSS_DELAY)] == [edited, edited]


def test_a_removal_is_applied_once_the_file_has_stayed_unchanged(settings):
    editor = Editor(settings)
    editor.save(FIRST)
    editor.wait(LOSS_DELAY - 1)
    assert [editor.save(LAST), editor.wait(LOSS_DELAY - 1), editor.wait(1)] == [WHOLE, WHOLE, LAST]


def test_a_shorter_value_in_another_target_is_applied_at_once(settings):
    edited = WHOLE.replace("x=1", "x", 1)
    assert Editor(settings).save(edited) == edited
