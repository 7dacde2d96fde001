"""Which lines of `requirements.txt` are the user's own."""

from pathlib import Path

import pytest

from comun.requirements_file import split_requirements

LOCK = """\
celery[redis]==5.7.0 --hash=sha256:01
colorama==0.4.6 ; sys_platform == 'win32' --hash=sha256:02
typing-extensions==4.16.0 --hash=sha256:03
uvloop==0.24.0 ; sys_platform != 'win32' --hash=sha256:04
"""


def split(folder, text):
    (folder / "lock").write_text(LOCK)
    (folder / "requirements").write_text(text)
    return split_requirements(folder / "requirements", folder / "lock")


@pytest.mark.parametrize(
    ("line", "added"),
    [
        ("Typing_Extensions==4.0", []),
        ("celery >= 5.2, < 5.3", []),
        ("celery==5.2 --hash=sha256:05", []),  # an earlier release's lock
        ("uvloop==0.19.0", []),  # on Windows it cannot be installed
        ("celery-accounting @ file:///home/ana/project/celery_accounting", []),
        ("celery[sqs]==5.2", ["celery[sqs]"]),
        ("colorama==0.4.6 ; sys_platform == 'win32'", []),  # as shipped
        ("colorama==0.4.4", ["colorama"]),  # outside Windows, the lock does not install it
        ("celery-redbeat==2.2", ["celery-redbeat==2.2"]),
    ],
)
def test_a_line_never_changes_a_locked_package(tmp_path, line, added):
    parts = split(tmp_path, line)
    assert (parts.locked, parts.added_entries) == (LOCK, added)


@pytest.mark.parametrize(
    ("line", "is_overridden"),
    [
        ("uvloop==0.24.0 ; sys_platform != 'win32'", False),  # as shipped
        ("typing_extensions==4.16.0", False),  # as `pip freeze` spells it
        ("typing-extensions==4.16.1", True),
        ("celery<5.3", True),
        ("flask-cors", False),
    ],
)
def test_only_another_version_of_a_locked_package_counts_as_overridden(
    tmp_path: Path, line: str, is_overridden: bool
) -> None:
    assert split(tmp_path, line).is_overridden == is_overridden


def test_a_users_hashes_and_index_are_kept(tmp_path):
    parts = split(tmp_path, "--index-url file:///index\nbreaker==1.0 --hash=sha256:06\n")
    assert parts.locked == f"--index-url file:///index\n{LOCK}breaker==1.0 --hash=sha256:06\n"
    assert parts.options == "--index-url file:///index\n"
