"""Every form of a list gives the ids of the clean list, or a refusal with the cause."""

import csv
import io
import json
import random
import uuid

import pytest

from comun.inputs.id_reader import AmbiguousIds, read_ids
from comun.inputs.id_spelling import Spellings, as_uuid, canonical, id_text, other_spellings
from comun.inputs.text_reader import UnreadableText

A, B, C = (str(uuid.UUID(int=random.Random(seed).getrandbits(128), version=4)) for seed in range(3))


def read(text, known=(), **options):
    return list(read_ids(text.split("\n"), "ids.txt", lambda: known, **options))


def spelled(name, rng):
    digits = rng.choice([name, name.replace("-", "")])
    digits = rng.choice([digits, digits.upper()])
    return rng.choice(["{}", "{}", "{{{}}}", "urn:uuid:{}", "URN:UUID:{}"]).format(digits)


def as_csv(header, rows, rng):
    text = io.StringIO()
    writer = csv.writer(
        text, delimiter=rng.choice(",;\t|"), quoting=rng.choice([csv.QUOTE_ALL, csv.QUOTE_MINIMAL]), lineterminator="\n"
    )
    writer.writerows([header, *rows] if rng.random() < 0.5 else rows)
    return text.getvalue()


def aligned(header, rows):
    widths = [max(map(len, column)) for column in zip(header, *rows, strict=True)]
    return widths, [[cell.ljust(width) for cell, width in zip(row, widths, strict=True)] for row in (header, *rows)]


def as_psql(header, rows, rng):
    widths, (head, *body) = aligned(header, rows)
    lines = [" " + " | ".join(row) for row in body]
    if rng.random() < 0.3:  # psql -t
        return "\n".join(lines)
    rule = "+".join("-" * (width + 2) for width in widths)
    footer = f"({len(rows)} {rng.choice(['rows', 'filas'])})"
    return "\n".join(["SET", " " + " | ".join(head), rule, *lines, footer, "", "Time: 0.412 ms"])


def as_framed(header, rows, rng):
    """mysql, and sqlite3 -table or -box."""
    widths, (head, *body) = aligned(header, rows)
    corner, dash, bar = rng.choice(["+-|", "┼─│"])
    rule = corner + corner.join(dash * (width + 2) for width in widths) + corner
    head, *body = (f"{bar} " + f" {bar} ".join(row) + f" {bar}" for row in (head, *body))
    top = [rule, head] if rng.random() < 0.8 else []
    return "\n".join([*top, rule, *body, rule, f"{len(rows)} rows in set (0.00 sec)"])


def as_columns(header, rows, _rng):
    """sqlite3 -column, sqlcmd and PowerShell."""
    widths, (head, *body) = aligned(header, rows)
    return "\n".join("  ".join(row) for row in (head, ["-" * width for width in widths], *body))


def as_markdown(header, rows, _rng):
    return "\n".join("| " + " | ".join(row) + " |" for row in (header, ["---"] * len(header), *rows))


def as_json(header, rows, rng):
    records = [dict(zip(header, row, strict=True)) for row in rows]
    return rng.choice([json.dumps(records, indent=1), "\n".join(map(json.dumps, records))])


def as_records(header, rows, _rng):
    fields = ("\n".join(f"{name} | {cell}" for name, cell in zip(header, row, strict=True)) for row in rows)
    return "\n".join(f"-[ RECORD {number} ]---\n{text}" for number, text in enumerate(fields, 1))


@pytest.mark.parametrize("write", [as_csv, as_psql, as_framed, as_columns, as_markdown, as_json, as_records])
@pytest.mark.parametrize("kind", ["uuid", "code", "number"])
def test_a_table_gives_the_ids_of_the_clean_list(write, kind):
    for seed in range(40):
        rng = random.Random(seed)
        numbers = rng.sample(range(1, 10**6), rng.randint(1, 12))
        make = {"uuid": lambda n: str(uuid.UUID(int=n * 7**37)), "code": "Ord-{}".format, "number": str}[kind]
        ids = [make(number) for number in numbers]
        others = {
            "state": [rng.choice(["shipped", "on hold"]) for _ in ids],
            "at": [f"2026-01-{rng.randint(10, 28)} 10:00:00" for _ in ids],
            "price": [f"{rng.random() * 99:.2f}" for _ in ids],
        }
        columns = rng.sample(list(others.items()), rng.randint(0, 3))
        own = [spelled(name, rng) for name in ids] if kind == "uuid" else ids
        columns.insert(rng.randint(0, len(columns)), (rng.choice(["id", "request_id", "TaskId", "pedido"]), own))
        header, values = zip(*columns, strict=True)
        text = write(header, list(zip(*values, strict=True)), rng)

        for known in ((), ids, ids[:1]):
            assert list(map(canonical, read(text, known))) == ids, text
        assert list(map(canonical, read(text, ids, witness=True, first_word=True))) == ids, text


@pytest.mark.parametrize(
    "text",
    [
        f"{A}\n\n  {B}  \n",
        f"'{A}'\n\"{B}\"",
        f"{A},\n{B},",
        f"{A}\n{B},shipped",
        f"{A} shipped\n{B} on hold",
        f'1) "{A}"\n2) "{B}"',  # redis-cli
        f"7,{A},3\n8,{B},1",
        f"?column?\n{A}\n{B}\n(2 rows)",  # psql -A
        f"id\n{A}\nid\n{B}",  # joined files
        f"id,state\n{A},shipped\n,\nNULL,new\n{B},shipped",
        f"Export 2026-01-01\n\nid;state\n{A};shipped\n{B};shipped",
        f"Export 2026-01-01\nid\n{A}\n{B}",
        f'sep=;\n#TYPE Order\n"Ref";"Note"\n"{A}";"a;b"\n"{B}";"say ""hi"""',
        f'["{A}", "{B}"]',
        f'{{"ids": ["{A}", "{B}"]}}',
        f"{A}\n-----\n{B}",
        f" md5\n-----\n {A}\n {B}\n(2 rows)",
        f"```csv\n{A},new\n{B},new\n```",
        f"\x1b[32m{A}\x1b[0m\n{B}\u200b",
        f'{A},"two\n\n""long"" lines",new\n{B},one,new',
        f"\nId\n--\n{A}\n{B}\n\n",  # PowerShell
    ],
)
def test_other_forms_of_a_list_of_uuids(text):
    assert read(text) == [A, B]


@pytest.mark.parametrize(
    "ids",
    [
        ["base", "base#2", "base#3"],
        ["one", "two", "One"],
        ["007", "7", "7.0"],
        ["order 1", "order 2"],
        ["#1", "#2"],
        ["a", "b", "c,d"],
        ["never-sent", A, B],
        [f"order-{A}", B, C],
        ["it's", "$(x)", "a/b?c=d&e", "año-1"],
        ["1", "1", "2"],
    ],
)
def test_other_ids_stay_exact(ids):
    assert read("\n".join(ids)) == ids


@pytest.mark.parametrize("ids", [["eu|1", "eu|2"], ["1,2", "3,4"], ["id", "7"], ['"a"', "b"], [f"x {A}", f"x {B}"]])
def test_a_known_id_is_never_taken_for_markup(ids):
    assert read("\n".join(ids), known=ids[:1]) == ids


@pytest.mark.parametrize(
    ("text", "columns"),
    [
        (f"{A},{B}\n{B},{C}", "1 .*, 2 "),
        (f"id,task_id,state\n1,{A},new", r"1 \(«id»\), 2 \(«task_id»\) "),
        ("1,17\n2,18", r"1 \(«1»\), 2 \(«17»\)"),
        ("ana;red\nluis;blue", r"1 \(«ana»\), 2 \(«red»\)"),
    ],
)
def test_several_plausible_columns_are_refused(text, columns):
    with pytest.raises(AmbiguousIds, match=f"ids.txt: no se sabe cuál de las columnas {columns}"):
        read(text)


def test_a_column_of_one_value_holds_no_ids():
    assert read("ana,shipped\nluis,shipped") == ["ana", "luis"]


def test_known_ids_choose_between_plausible_columns():
    assert read(f"id,task_id\n1,{A}\n2,{B}", known=[A.upper()]) == [A, B]
    assert read("ana;red\nluis;blue", known=["blue"]) == ["red", "blue"]
    with pytest.raises(AmbiguousIds):
        read("1,17\n2,18", known=["2"])  # the first column may be a counter


@pytest.mark.parametrize("last", ["3 requests in all", "Total,2"])
def test_a_remark_among_uuids_is_refused_unless_nobody_asks_for_it(last):
    text = f"{A},1\n{B},1\n{last}"
    with pytest.raises(UnreadableText, match=f"la línea 3 no tiene un id donde las demás: «{last}»"):
        read(text)
    assert read(text, witness=True)[:2] == [A, B]


def test_a_total_row_is_refused():
    with pytest.raises(UnreadableText, match=r"la línea 4 .*«Total,3»"):
        read("id,items\nA-1,1\nA-2,2\nTotal,3")


def test_a_uuid_out_of_its_column_is_refused():
    with pytest.raises(UnreadableText, match="la línea 3"):
        read(f"{A},1\n{B},1\n{C};1", witness=True)


def test_a_log_line_starts_with_its_id():
    assert read("A-1 shipped, 3 items\nA-2 shipped, 1 item", ["A-2"], first_word=True) == ["A-1", "A-2"]
    assert read(f"received {A}\nreceived {B}", [A], first_word=True) == ["received", "received"]


@pytest.mark.parametrize("text", ["", "id", " id\n----\n(0 rows)", "Empty set (0.00 sec)", "[]", "id,state"])
def test_an_empty_table_has_no_ids(text):
    assert read(text) == []


def test_arbitrary_text_gives_ids_or_a_refusal():
    pieces = [A, "id", "7", "a", ",", ";", "\t", "|", " ", '"', "'", "\n", "\n", "---", "+", "[", "]", "{", "}", "│"]
    rng = random.Random(0)
    for _ in range(3_000):
        text = "".join(rng.choices(pieces, k=rng.randint(1, 14)))
        try:
            ids = read(text, rng.choice([(), [A], ["7"]]), first_word=rng.random() < 0.3)
        except UnreadableText:
            continue
        assert all(name and name == name.strip() for name in ids), text


def test_every_spelling_of_a_uuid_is_the_same_id():
    rng = random.Random(0)
    for _ in range(200):
        value = uuid.UUID(int=rng.getrandbits(128), version=4)
        stored = [value, value.bytes, memoryview(value.bytes), value.hex.encode(), f"0x{value.hex}", f"\\x{value.hex}"]
        names = [spelled(str(value), rng), *other_spellings(str(value)), *map(id_text, stored)]
        assert set(map(canonical, names)) == {str(value)}


@pytest.mark.parametrize("name", [A[:-1], f"{A}0", f"{{{A}", f"{A})", f"x{A}", A.replace("-", "_"), f"{A}\n", "ABC"])
def test_a_near_miss_is_no_uuid(name):
    assert (as_uuid(name), canonical(name), list(other_spellings(name))) == (None, name, [])


def test_sixteen_bytes_of_text_are_text():
    assert id_text(b"order-0000000001") == "order-0000000001"


def test_the_known_spelling_wins_and_then_the_first():
    spell = Spellings([A.upper(), "Ab"])
    assert [spell(name) for name in (A, f"{{{B}}}", B, "ab")] == [A.upper(), f"{{{B}}}", f"{{{B}}}", "ab"]


@pytest.mark.parametrize(
    ("first", "known", "is_header"),
    [
        ("code", ["A-17"], True),
        ("key", ["A-17", "ord-1003-x"], True),
        ("order-no", ["A-17", "A-18"], True),
        ("?column?", ["A-17"], True),
        ("col1", ["17", "18"], True),
        ("alice", ["bob", "carol7"], False),  # other ids are words too
        ("qRsT", ["x9Kq"], False),  # a random code that happens to have no digit
        ("base", ["base#2"], False),
        ("A-17", ["17", "18"], False),
    ],
)
def test_an_unfamiliar_word_above_known_ids_is_a_header_only_if_it_is_unlike_them(first, known, is_header):
    assert read("\n".join([first, *known]), known) == (known if is_header else [first, *known])
