"""Spell the paths of a process's command so that the experiment file also works in another checkout, as in CI."""

import os
import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from shutil import which

_SKIPPED_FOLDERS = (".git", "__pycache__", "node_modules", "site-packages")
_PYTHON = re.compile(r"python[\d.]*")
_ANY_FOLDER = r"(\S*/)?"


@dataclass(frozen=True, slots=True)
class PathSpeller:
    """Rewrites the absolute paths of a command that runs in `cwd`."""

    root: Path  # of the checkout; a path outside it stays absolute
    cwd: Path
    search_path: str  # the PATH with which the command will run; empty if it is unknown
    has_moved: bool = False  # the program leaves `cwd`, so a path that it opens itself has to stay absolute

    @classmethod
    def of(cls, folder: Path, cwd: Path | None, search_path: str) -> PathSpeller:
        """The checkout is the Git repository that holds the experiment file's `folder`, or else that folder."""
        repositories = (path for path in (folder, *folder.parents) if (path / ".git").exists())
        root = next(repositories, folder)
        return cls(root, cwd or folder, search_path)

    def spell_path(self, text: str) -> str:
        """Return a path inside the checkout as a relative one, and any other text unchanged."""
        if Path(text).is_relative_to(self.root) and self.cwd.is_relative_to(self.root):
            return os.path.relpath(text, self.cwd)
        return text

    def spell_variable(self, name: str, value: str) -> str:
        """Make the paths in PYTHONPATH or CELERY_ACCOUNTING_DIR relative. Other variables may need absolute paths."""
        if self.has_moved or name not in ("PYTHONPATH", "CELERY_ACCOUNTING_DIR"):
            return value
        return os.pathsep.join(map(self.spell_path, value.split(os.pathsep)))

    def spell_command(self, words: Sequence[str]) -> list[str]:
        """Return the command as a user would type it: `/app/venv/bin/python /app/venv/bin/celery` becomes `celery`."""
        if len(words) > 1 and self._is_on_path(words[1]) and _read_interpreter(words[1]) == words[0]:
            words = words[1:]
        program, *arguments = words
        if self._is_on_path(program):
            program = Path(program).name
        elif (relative := self.spell_path(program)) != program:
            program = relative if os.sep in relative else f"./{relative}"
        if self.has_moved:
            return [program, *arguments]
        return [program, *(option + self.spell_path(value) for option, value in map(_split_option, arguments))]

    def build_pattern(self, word: str, *, is_program: bool) -> str:
        """Return a regular expression that matches a word of a command line in this checkout and in any other.

        For example, the pattern of `/app/venv/bin/celery` matches `celery` in any folder.
        """
        option, path = _split_option(word)
        relative = self.spell_path(path)
        if " " in word:  # spaces separate the words of a command line, so its folder could not be left open
            return escape_pattern(word)
        if is_program and _PYTHON.fullmatch(Path(word).name):
            return _ANY_FOLDER + _PYTHON.pattern
        if is_program and Path(word).is_absolute() and (relative != word or self._is_on_path(word)):
            return _ANY_FOLDER + escape_pattern(Path(word).name)
        if relative == path:
            return escape_pattern(word)
        tail = re.sub(r"^(?:\.\.?(?:/|$))+", "", relative)  # without the leading `./` and `../`
        if not tail:
            return escape_pattern(option) + r"\S+"
        return escape_pattern(option) + _ANY_FOLDER + escape_pattern(tail)

    def _is_on_path(self, program: str) -> bool:
        """Return whether PATH finds this program. Compares folders, since virtual environments link to one Python."""
        if not Path(program).is_absolute():
            return False
        on_path = which(Path(program).name, path=self.search_path)
        with suppress(OSError):
            return on_path is not None and Path(on_path).parent.samefile(Path(program).parent)
        return False


def escape_pattern(word: str) -> str:
    """Escape only what an expression needs escaped. `re.escape` would also mark every dash."""
    return re.sub(r"[][\\.^$*+?{}|()]", r"\\\g<0>", word)


def _split_option(word: str) -> tuple[str, str]:
    """Split `--name=value` after its equals sign. Any other word is all value."""
    match = re.match(r"--[\w-]+=", word)
    option = match[0] if match else ""
    return option, word.removeprefix(option)


def _read_interpreter(script: str) -> str:
    """Return the program in a script's `#!` line, or ""."""
    with suppress(OSError), Path(script).open("rb") as file:
        line = file.readline(4_096)
        return os.fsdecode(line[2:].strip()) if line.startswith(b"#!") else ""
    return ""


def walk_project(folders: Iterable[Path]) -> Iterator[str]:
    """Yield the files and folders below some folders, breadth-first, without installed packages."""
    roots = dict.fromkeys(map(str, folders))
    pending = deque(roots)
    while pending:
        with suppress(OSError), os.scandir(pending.popleft()) as entries:
            for entry in entries:
                yield entry.path
                is_skipped = entry.name in _SKIPPED_FOLDERS or entry.path in roots
                if entry.is_dir(follow_symlinks=False) and not is_skipped:
                    pending.append(entry.path)
