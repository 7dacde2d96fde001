"""Which test files belong to an area, and which of them a change selects. `areas.txt` has the table.

All paths are relative to the project's root, with forward slashes.

New, moved and deleted files count as changes. With a branch, such as `origin/main`, changes count from where the work
left that branch. A changed file selects:

- the areas in its row. Code in `comun/` and the root's lock files have all areas, a catalogue has `project`, and a page
  or an example has `docs`;
- for a test, a helper or a `conftest.py`, the test files that use it, directly or through other helpers;
- nothing, if its row says `none`, as the changelog's does.

A changed file without a row fails the command, which names the file.
"""

import re
import subprocess
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from pathlib import Path, PurePosixPath

TABLE = "tests/areas.txt"
TEST_FOLDERS = ("tests", "celery_proof/tests")
NOT_SOURCE = ("celery_proof/tests", "celery_proof/benchmarks")  # inside a package, but not shipped with it
AREAS = ("suite", "targets", "load", "faults", "account", "init", "proof", "docs", "project")
TEST_CODE = "users of changed test code"  # these are found by their imports, and not by an area
AREAS_BY_WORD = {"all": set(AREAS), "none": set()} | {area: {area} for area in AREAS}


class SelectionError(Exception):
    """Raised when the tests cannot be selected, because a table or an option is wrong."""


@dataclass(frozen=True)
class Selection:
    """The tests that some changes need."""

    test_files: set[str]
    causes: dict[str, list[str]]  # an area, or TEST_CODE → the changed files that select it

    def describe(self) -> list[str]:
        """Return a line for each area, such as `targets: observatorio/watch/incidents.py and 2 more`."""
        return [
            f"{area}: {first} and {len(others)} more" if others else f"{area}: {first}"
            for area, (first, *others) in sorted(self.causes.items())
        ]


class Project:
    """The files of a checkout, with their areas."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.areas_by_path = _parse_table((root / TABLE).read_text(encoding="utf-8"))

    @cached_property
    def _test_code(self) -> dict[str, str]:
        """The text of each Python file of the tests, helpers included."""
        files = sorted(file for folder in TEST_FOLDERS for file in self._root.glob(f"{folder}/**/*.py"))
        return {file.relative_to(self._root).as_posix(): file.read_text(encoding="utf-8") for file in files}

    @cached_property
    def _named_modules(self) -> dict[str, set[str]]:
        return {path: _list_named_modules(code) for path, code in self._test_code.items()}

    def list_test_files(self) -> list[str]:
        return [path for path in self._test_code if _is_test_file(path)]

    def list_extended_files(self) -> list[str]:
        """Return the files that have at least one extended test."""
        return [path for path in self.list_test_files() if self._is_extended(path)]

    def _is_extended(self, path: str) -> bool:
        return strip_package(path).startswith("tests/acceptance/") or "mark.extended" in self._test_code[path]

    def find_areas(self, path: str) -> set[str]:
        """Return the areas in a file's row, or else in that of its nearest folder. Raises SelectionError.

        An extended file needs a row of its own: it usually tests more than the package that its folder is named after.
        """
        if path in self.areas_by_path:
            return self.areas_by_path[path]
        needs_own_row = path in self._test_code and _is_test_file(path) and self._is_extended(path)
        if not needs_own_row:
            for folder in PurePosixPath(path).parents:
                if f"{folder}/" in self.areas_by_path:
                    return self.areas_by_path[f"{folder}/"]
        raise SelectionError(
            f"{path} has no areas. Give it a row in {TABLE}, where a folder's row ends in `/`. "
            "If it is not part of the project, have git ignore it."
        )

    def select_areas(self, areas: set[str]) -> set[str]:
        """Return the test files that have one of these areas."""
        return {path for path in self.list_test_files() if self.find_areas(path) & areas}

    def select_changes(self, since: str) -> Selection:
        """Return what to test after the changes since a commit, whether or not they are committed."""
        causes = defaultdict(list)
        for path in self._list_changed_files(since):
            for area in [TEST_CODE] if _is_test_code(path) else self._find_areas_of_change(path):
                causes[area].append(path)
        test_files = self.select_areas(set(causes)) | self.list_tests_using(causes.get(TEST_CODE, []))
        return Selection(test_files, dict(causes))

    def _list_changed_files(self, since: str) -> list[str]:
        try:
            # If `since` is a branch that has moved on, its own new commits are not our changes.
            base = self._run_git("merge-base", "--end-of-options", since, "HEAD").strip()
        except subprocess.CalledProcessError as exc:
            reason = exc.stderr.partition("\n")[0]
            raise SelectionError(f"SINCE needs a commit of this git repository, not {since!r}. {reason}") from exc
        # A moved file counts under both names, since it may have left one area for another.
        edited = self._run_git("diff", "--name-only", "--no-renames", "--relative", "-z", base, "--")
        untracked = self._run_git("ls-files", "--others", "--exclude-standard", "-z")
        return [path for path in (edited + untracked).split("\0") if path]

    def _run_git(self, *words: str) -> str:
        return subprocess.run(["git", *words], cwd=self._root, capture_output=True, encoding="utf-8", check=True).stdout

    def _find_areas_of_change(self, path: str) -> set[str]:
        try:
            return self.find_areas(path)
        except SelectionError:
            if (self._root / path).exists():
                raise
            return set(AREAS)  # its row was deleted with it, so nothing says what used it

    def list_tests_using(self, paths: list[str]) -> set[str]:
        """Return the test files that are among these files, or that use one directly or through other helpers."""
        users, pending = set(paths), list(paths)
        while pending:
            new_users = self._list_direct_users(pending.pop()) - users
            users |= new_users
            pending.extend(new_users)
        return users.intersection(self.list_test_files())

    def _list_direct_users(self, path: str) -> set[str]:
        if path.endswith("/conftest.py"):
            folder = path.removesuffix("conftest.py")
            return {test for test in self.list_test_files() if test.startswith(folder)}
        module = _name_module(path)
        users = {user for user, modules in self._named_modules.items() if module in modules}
        if not users and not _is_test_file(path) and (self._root / path).exists():
            return set(self.list_test_files())  # some test may build this helper's name from parts
        return users


def strip_package(path: str) -> str:
    """Return the path of one of the proof's tests from its `tests/` on. Both trees have the same folders."""
    return path.removeprefix("celery_proof/")


def list_source_files(root: Path, packages: Iterable[str]) -> list[Path]:
    """Return the Python files of some packages, without the proof's tests and benchmarks."""
    files = (file for package in packages for file in (root / package).rglob("*.py"))
    return [file for file in files if not file.relative_to(root).as_posix().startswith(NOT_SOURCE)]


def _is_test_file(path: str) -> bool:
    return bool(re.search(r"/test_\w+\.py$", path))


def _is_test_code(path: str) -> bool:
    """Return whether a file is a test or a helper. The data files in a helper's folder count as that helper."""
    path = strip_package(path)
    if path.startswith("tests/support/"):
        return True
    return path.startswith("tests/") and path.endswith(".py") and not path.startswith("tests/fixtures/")


def _name_module(path: str) -> str:
    """Return a file's dotted name. All files of a package of helpers get the name of that package."""
    parts = PurePosixPath(path).with_suffix("").parts
    if strip_package(path).startswith("tests/support/"):
        parts = parts[: parts.index("support") + 2]
    return ".".join(parts)


def _list_named_modules(code: str) -> set[str]:
    """Return the modules and packages that some test code imports, or names in full in a string."""
    names = list_imported_names(code) | set(re.findall(r"(?:celery_proof[./])?tests(?:[./]\w+)+", code))
    modules = set()
    for name in names:  # `a.b.c` also names `a.b` and `a`
        modules.update(accumulate(re.split("[./]", name), "{}.{}".format))
    return modules


def list_imported_names(code: str) -> set[str]:
    """Return `a.b` and `a.b.c` for each `from a.b import c`, since either may be a module."""
    names = set()
    for module, members in re.findall(r"from ([\w.]+) import (\([^)]*\)|.*)", code):
        names.add(module)
        names.update(f"{module}.{member}" for member in re.findall(r"\w+", members))
    return names


def read_rows(text: str) -> list[str]:
    """Return the lines of a table, without comments and empty lines."""
    lines = (re.sub(r"(^|\s)#.*", "", line).strip() for line in text.splitlines())
    return [line for line in lines if line]


def _parse_table(text: str) -> dict[str, set[str]]:
    areas_by_path = {}
    for row in read_rows(text):
        path, *words = row.split()
        if not words or not AREAS_BY_WORD.keys() >= set(words):
            raise SelectionError(f"{TABLE}: {path} must be followed by some of these: {', '.join(AREAS_BY_WORD)}.")
        if path in areas_by_path:
            raise SelectionError(f"{TABLE}: {path} has two rows.")
        areas_by_path[path] = set().union(*(AREAS_BY_WORD[word] for word in words))
    return areas_by_path
