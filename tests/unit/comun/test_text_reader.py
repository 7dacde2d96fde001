"""The text reader gives the same text for every encoding and line ending, and refuses the rest by name."""

import codecs
import gzip
import io
import random
from contextlib import chdir

import pytest

from comun.inputs import text_reader
from comun.inputs.text_reader import LINE_LIMIT, UnreadableText, read_text, stream_lines

ENCODINGS = {
    "utf-8": b"",
    "utf-8-sig": b"",
    "cp1252": b"",
    "utf-16-le": codecs.BOM_UTF16_LE,  # PowerShell's `>`
    "utf-16-be": codecs.BOM_UTF16_BE,
    "utf-32-le": codecs.BOM_UTF32_LE,
}
WORDS = ["campaña", "9,5 €", "“id”", "a\tb", "", " ", "Disponible :)", "x" * 300, "\x0c"]


class Trickle(io.RawIOBase):
    """A pipe that delivers a few bytes at a time."""

    def __init__(self, data, rng):
        self.data, self.rng = io.BytesIO(data), rng

    def read(self, _size=-1):
        return self.data.read(self.rng.randint(1, 9))


class Endless(io.RawIOBase):
    def __init__(self, piece):
        self.piece = piece

    def read(self, size=-1):
        return self.piece * (size // len(self.piece))


@pytest.fixture
def decode(tmp_path):
    def decode(data, name="input"):
        (tmp_path / name).write_bytes(data)
        with chdir(tmp_path):
            return read_text(name)

    return decode


def read_lines(path):
    with path.open("rb") as stream:
        return list(stream_lines(stream, path))


@pytest.mark.parametrize("seed", range(60))
def test_encoding_line_endings_and_chunk_sizes_do_not_change_the_text(decode, seed):
    rng = random.Random(seed)
    codec = rng.choice(list(ENCODINGS))
    words = WORDS if codec == "cp1252" else [*WORDS, "日本語", "🙂", "a\u2028b"]
    lines = [" ".join(rng.choices(words, k=rng.randint(1, 4))) + "." for _ in range(rng.randint(1, 30))]
    endings = rng.choice([["\n"], ["\r\n"], ["\r"], ["\n", "\r\n", "\r"]])
    data = ENCODINGS[codec] + "".join(line + rng.choice(endings) for line in lines).encode(codec)

    assert decode(data) == "\n".join(lines) + "\n"
    assert list(stream_lines(Trickle(data, rng), "pipe")) == lines


@pytest.mark.parametrize("seed", range(20))
def test_arbitrary_bytes_are_text_or_a_refusal(decode, seed):
    rng = random.Random(seed)
    for _ in range(50):
        data = rng.choice(list(ENCODINGS.values())) + rng.randbytes(rng.randint(0, 40))
        try:
            text = decode(data, "input")
        except UnreadableText as exc:
            text = str(exc)
            assert text.startswith("input: ")
        assert not {"\r", "\0"} & set(text.encode().decode())


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        (b"", []),
        (codecs.BOM_UTF8, []),
        (b"a\n\nb", ["a", "", "b"]),
        (b"\n", [""]),
        ("año\r\nb\r\n".encode("utf-16-le"), ["año", "b"]),  # no byte order mark
        ("año\nb".encode("utf-16-be"), ["año", "b"]),
        ("a\n".encode("utf-8-sig") + "b\n".encode("utf-8-sig"), ["a", "b"]),  # joined with cat
        ("a\n".encode("utf-16") + "b\n".encode("utf-16"), ["a", "b"]),
        ("ñ\n".encode() + "ñ€\n".encode("cp1252"), ["ñ", "ñ€"]),  # two programs append to one file
        (b"a\r\n\x1a", ["a"]),
        ("un".encode("utf-16-le"), ["un"]),  # in the other byte order, it is valid Chinese
        ("dejó\r\n".encode("cp1252"), ["dejó"]),  # also valid UTF-16
        ("*k*·*T*".encode(), ["*k*·*T*"]),  # also valid Windows-1252
        ("“CAFÉ”".encode("cp1252"), ["“CAFÉ”"]),  # its last two bytes are valid UTF-8
        ("✓ listo\n".encode("utf-16-le"), ["✓ listo"]),  # no mark, and no null byte in its first character
        (("x" * 126 + "🙂").encode("utf-16"), ["x" * 126 + "🙂"]),  # the examined bytes end within a character
        ("🙂 listo".encode("utf-16"), ["🙂 listo"]),
        ("ñ".encode("utf-8-sig") + "\nñ".encode("cp1252"), ["ñ", "ñ"]),
        ("año\ncampañ".encode()[:-1], ["año", "campaÃ"]),  # a cut character spoils no other line
    ],
)
def test_lines_of_a_file(tmp_path, data, lines):
    (path := tmp_path / "list.txt").write_bytes(data)
    assert read_lines(path) == lines


@pytest.mark.parametrize("codec", ENCODINGS)
def test_a_late_first_accent_is_read(decode, codec):
    text = "Disponible\n" * 20_000 + "campaña\n"
    assert decode(ENCODINGS[codec] + text.encode(codec)) == text


@pytest.mark.parametrize("hole", [2, 7, 4_096])
def test_a_log_that_starts_with_a_hole_is_not_taken_for_utf16(hole):
    data = bytes(hole) + "réplica caída\n".encode()
    assert list(stream_lines(io.BytesIO(data), "log", allow_nul=True)) == ["\0" * hole + "réplica caída"]


def test_a_link_is_followed(tmp_path):
    (tmp_path / "secret").write_text("clave\n")
    (tmp_path / "link").symlink_to("secret")
    assert read_text(tmp_path / "link") == "clave\n"


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (gzip.compress(b"a\n", mtime=0), "la línea 1 contiene un byte nulo"),
        (b"a" * 400 + b"\n" + "b\n".encode("utf-16-le"), "la línea 2 contiene un byte nulo"),
        (b"a1\n" + "b2\r\n".encode("utf-16-le") * 9, "la línea 2 .* guárdelo como UTF-8"),  # PowerShell's `>>`
        ("abc".encode("utf-16")[:-1], "empieza como UTF-16, pero está cortado"),
    ],
)
def test_binary_data_is_refused_with_the_cause(decode, data, cause):
    with pytest.raises(UnreadableText, match=f"^ids.txt: .*{cause}"):
        decode(data, "ids.txt")


def test_a_huge_file_is_refused_by_its_size(tmp_path):
    with (path := tmp_path / "huge").open("wb") as file:
        file.truncate(3 << 30)  # sparse
    with pytest.raises(UnreadableText, match="huge: supera el límite de 4 MiB"):
        read_text(path)
    with pytest.raises(UnreadableText, match="huge: supera el límite de 256 MiB"):
        read_lines(path)


def test_an_endless_stream_is_refused_at_the_limit():
    with pytest.raises(UnreadableText, match="stdin: supera el límite de 1 MiB"):
        list(stream_lines(Endless(b"0123456\n"), "stdin", text_reader.MIB))


def test_an_endless_line_is_refused_without_a_size_limit():
    with pytest.raises(UnreadableText, match="stdin: la línea 1 supera el límite de 16 MiB"):
        list(stream_lines(Endless(b"x"), "stdin", None))


def test_a_line_at_the_limit_is_read():
    assert list(map(len, stream_lines(io.BytesIO(b"x" * LINE_LIMIT + b"\ny"), "stdin"))) == [LINE_LIMIT, 1]
