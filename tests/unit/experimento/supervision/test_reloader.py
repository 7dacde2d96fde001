import asyncio
import py_compile
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from experimento.supervision import reloader
from experimento.supervision.reloader import Reloader


class Watch:
    """A reloader on a folder, and what it has done."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.messages, self.restarts = folder, [], 0

    def restart(self) -> None:
        self.restarts += 1

    async def save(self, name: str, text: str = "") -> str:
        """Save a file until it is noticed, since the watch starts in the background, and return the message."""
        self.messages.clear()
        async with asyncio.timeout(60):
            while not (found := [message for message in self.messages if name in message]):
                write(self.folder / name, text)
                await asyncio.sleep(0.2)
        return found[0]

    def run(self, scene: Callable[[], Awaitable[None]]) -> None:
        async def whole() -> None:
            watcher = Reloader([self.folder], ignored=[self.folder / "var"])
            task = asyncio.create_task(watcher.run(self.restart, self.messages.append))
            await self.save("first.py")
            await scene()
            task.cancel()

        asyncio.run(whole())


def write(path: Path, text: str = "") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def watch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Watch:
    monkeypatch.chdir(tmp_path)
    return Watch(tmp_path)


def test_sources_and_templates_are_watched_also_in_new_folders(watch: Watch) -> None:
    async def scene() -> None:
        for name in ("new/deep/module.py", "new/deep/other.py", "templates/page.html"):
            assert "se recarga" in await watch.save(name)

    watch.run(scene)
    assert watch.restarts >= 4


def test_data_environments_and_editors_files_are_ignored(watch: Watch) -> None:
    ignored = ("var/a.py", "env/pyvenv.cfg", "env/a.py", ".git/a.py", ".#a.py", "a.py~", "logs.txt", "out/a.html")
    for name in ignored:
        write(watch.folder / name)

    async def scene() -> None:
        for name in ignored:
            write(watch.folder / name, "changed")
        await watch.save("last.py")
        named = ", ".join(watch.messages).replace("Cambios en ", "").replace(": se recarga.", "")
        assert set(named.split(", ")) <= {"first.py", "last.py"}

    watch.run(scene)


def test_nothing_restarts_until_a_syntax_error_is_fixed(watch: Watch) -> None:
    async def scene() -> None:
        message = await watch.save("broken.py", "\ndef broken(:")
        assert 'File "broken.py", line 2' in message
        assert "SyntaxError" in message
        before = watch.restarts
        watch.messages.clear()
        write(watch.folder / "fine.py")
        while not watch.messages:
            await asyncio.sleep(0.05)
        assert watch.restarts == before
        while "se recarga." not in (message := await watch.save("broken.py", "fixed = True")):
            pass
        assert "fine.py" in message
        assert watch.restarts > before

    watch.run(scene)


def test_the_bytecode_of_a_saved_file_is_removed(watch: Watch) -> None:
    write(watch.folder / "module.py", "a = 1")
    bytecode = Path(py_compile.compile(str(watch.folder / "module.py")))
    watch.run(lambda: watch.save("module.py", "a = 2"))
    assert not bytecode.exists()


def test_a_watch_limit_is_reported_and_ends_nothing(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError("OS file watch limit reached")

    monkeypatch.setattr(reloader, "awatch", refuse)
    asyncio.run(Reloader([watch.folder]).run(watch.restart, watch.messages.append))
    assert watch.messages == ["No se pueden vigilar los archivos; se sigue sin --reload: OS file watch limit reached"]
