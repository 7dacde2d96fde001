"""Excerpts come from the file that was loaded, and hold no secrets."""

import json
import re
from types import SimpleNamespace

import pytest

from celery_accounting.effects.loaded_files import SUFFIX, LoadedLine, hash_source
from celery_proof.diagnosis.source import MAX_LINE_LENGTH, SourceExcerpt, read_excerpts


def load(folder, source, *, name="tasks.py", line=1, root=None, proof="first"):
    """Write a file, and the record of an agent that loaded it from `root`."""
    (folder / name).write_bytes(source)
    record = LoadedLine(f"{name}:{line}", f"{root or folder}/{name}", hash_source(source), proof)
    with (folder / f"host{SUFFIX}").open("a") as index:
        index.write(f"[damaged\n{json.dumps(record)}\n")
    return record.place


def read(folder, *places):
    return read_excerpts(SimpleNamespace(journals=[folder], folder=folder, secrets=("from-the-file",)), places)


@pytest.mark.parametrize("root", [None, "/container/app"])
def test_an_excerpt_has_two_lines_on_either_side(tmp_path, root):
    place = load(tmp_path, "# coding: latin-1\r\na\x0c\r\nb\r\nñ\r\nd\r\ne\r\nf".encode("latin-1"), line=4, root=root)
    assert read(tmp_path, place, place, "", "other.py:1") == [SourceExcerpt(place, 2, ("a", "b", "ñ", "d", "e"))]


def test_an_edited_file_or_one_that_is_not_python_has_no_excerpt(tmp_path):
    places = [load(tmp_path, b"a"), load(tmp_path, b"a", name=".env")]
    (tmp_path / "tasks.py").write_text("b")
    assert read(tmp_path, *places) == []


def test_two_files_of_one_name_are_ambiguous_only_within_a_proof(tmp_path):
    load(tmp_path, b"a")
    assert read(tmp_path, load(tmp_path, b"b")) == []
    assert read(tmp_path, load(tmp_path, b"b", proof="second"))[0].lines == ("b",)


@pytest.mark.parametrize(
    "code",
    [
        "ñ = 'ñ'; API_KEY: str = 'hunter'",
        "client.login('ana', 'hunter')",
        "post(url, auth=('ana', 'hunter'))",
        "post(url, headers={'X-Token':\n f'hunter{a}'})",
        "headers['Authorization'] = 'Basic ' + 'hunter'",
        "PRIVATE_KEY = '''\nhunter\n'''",
        "value = getenv('DB_PASSWORD', 'hunter')",
        "value = env('DB_PASSWORD', default='hunter')",
        "def connect(host, password=b'hunter'): pass",
        "connect('postgres://ana:hunter@db/shop')",
        "Client('hunter4f9a8b7c6d5e4f')",
        "send()  # password: hunter",
        "send(users['from-the-file'])",
        "send_mail(to=['Ana <hunter@shop.example>'])",
        "send(f'{name}, write to hunter+a@shop.example')  # or to hunter@shop.example",
        "system('mysql -phunter shop')",
        "run(['curl', '-u', 'ana:hunter', url])",
    ],
)
def test_secrets_are_masked(tmp_path, code):
    text = "".join(read(tmp_path, load(tmp_path, code.encode()))[0].lines)
    assert "***" in text
    assert "hunter" not in text
    assert "from-the" not in text


@pytest.mark.parametrize(
    "code",
    [
        'f"ana@shop.example, {name}"',
        'b"ana@shop.example"',
        'f"{name}@shop.example"',
        'f"Write to ana@{host} today"',
        'f"ana+{order.id:0{width}}x@shop.example"',
        """{"ñ": f"ana{row['id']}@{host}.example"}""",
        """f"{send('ana@' + host)}" """.strip(),
        'f"""Hello,\nana{n}@shop.example\nBye"""',
        'b"ana%d@shop.example" % n',
        '"ana@%(host)s" % values',
        '"{}@shop.example".format(name)',
        'name + "@shop.example"',
        '"ana" + str(n) + "@shop.example"',
        '"ana" + "@" + "shop.example"',
        '"ana" "@shop" f".example"',
        '("Write to ana"  # the owner\n "@shop.example today")',
        '("ana@"\n + "shop.example")',
        '"ana\\\n@shop.example"',
        "send()  # to ana{n}@shop.example",
    ],
)
def test_no_written_part_of_an_address_is_shown(tmp_path, code):
    (excerpt,) = read(tmp_path, load(tmp_path, code.encode()))
    assert not re.search("ana|shop|example", "".join(excerpt.lines))


@pytest.mark.parametrize(
    "code",
    ["create(password=password, name=row['name'])", "token = environ['TOKEN']"],
)
def test_other_code_stays_as_it_is(tmp_path, code):
    assert read(tmp_path, load(tmp_path, code.encode()))[0].lines == (code,)


def test_a_line_is_cut_and_cannot_control_the_terminal(tmp_path):
    (line,) = read(tmp_path, load(tmp_path, b"\x1b[J" + b"+a" * 500))[0].lines
    assert len(line) == MAX_LINE_LENGTH
    assert line.isprintable()
