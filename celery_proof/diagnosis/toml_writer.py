"""Add to a user's TOML file, and leave what it has as it is."""

import re
from pathlib import Path

from comun.inputs.text_reader import END_OF_FILE, detect_encoding

_LINE_ENDING = re.compile(r"\r\n?|\n")


def append(path: Path, text: str) -> None:
    """Append TOML after a blank line, in the file's encoding and line ending. Raises OSError.

    The file is written in place, so it keeps its owner, its mode and its links. A failed write is undone.
    """
    with path.open("r+b", buffering=0) as file:
        original = file.readall()
        codec, _mark_length = detect_encoding(original)
        kept = original.removesuffix(END_OF_FILE.encode(codec))
        pending = _encode_like(kept, codec, text)
        file.seek(len(kept))
        try:
            while pending:
                pending = pending[file.write(pending) :]
        except BaseException:
            file.seek(len(kept))
            file.truncate()
            file.write(original[len(kept) :])
            raise


def _encode_like(original: bytes, codec: str, text: str) -> bytes:
    try:
        written = original.decode(codec)
    except UnicodeDecodeError:  # some code page; TOML's escapes are valid in all of them
        written = original.decode("latin-1")
        text = "".join(letter if letter.isascii() else f"\\U{ord(letter):08X}" for letter in text)
    first_ending = _LINE_ENDING.search(written)
    separator = "\n" if written.endswith(("\r", "\n")) else "\n\n"
    return (separator + text).replace("\n", first_ending[0] if first_ending else "\n").encode(codec)
