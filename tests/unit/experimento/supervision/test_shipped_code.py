"""Which edits count as a change of the code that answers."""

import shutil

import pytest

from comun.installation import ROOT
from experimento.supervision import shipped_code

TASKS = "receptor_de_callcenter/tasks.py"


@pytest.fixture
def root(tmp_path, monkeypatch):
    shutil.copytree(ROOT / "receptor_de_callcenter", tmp_path / "receptor_de_callcenter")
    monkeypatch.setattr(shipped_code, "DIGESTS", tmp_path / "digests.txt")
    shipped_code.DIGESTS.write_text(shipped_code.render_digests(tmp_path))
    return tmp_path


@pytest.mark.parametrize(
    ("edit", "is_edited"),
    [
        (lambda code: code.replace(b"number < availability", b"True"), True),
        (lambda code: code.replace(b"    return number", b"        return number"), True),
        (lambda code: code + b"\n\n# my notes\n", False),
        (lambda code: b"\xef\xbb\xbf" + code.replace(b"\n", b"\r\n"), False),  # as Notepad saves it
        (lambda code: code + "# año".encode("cp1252"), False),
    ],
)
def test_only_a_change_of_the_code_is_an_edit(root, edit, is_edited):
    (root / TASKS).write_bytes(edit((root / TASKS).read_bytes()))
    assert shipped_code.list_edited_files(root) == ([TASKS] if is_edited else [])


def test_a_removed_file_is_an_edit_and_an_unused_new_one_is_not(root):
    (root / TASKS).rename(root / "receptor_de_callcenter/old.py")
    assert shipped_code.list_edited_files(root) == [TASKS]
