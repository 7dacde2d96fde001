"""The roles' code as it was shipped, and a user's edits of it.

Git cannot tell: a student commits the edit, or has no repository. So `make tables` stores a digest of each file, and a
copy of the few that the manual says to edit. Both are plain text, which merges like the code itself.
"""

import difflib
import hashlib
import re
from collections.abc import Iterator, Sequence
from importlib.util import decode_source
from pathlib import Path

from comun.installation import ROOT
from comun.secrets import MASK
from comun.text import escape_lines
from experimento.output.source_masking import mask_source, split_lines
from experimento.supervision.provenance import run_git

DIGESTS = Path(__file__).with_suffix(".txt")
ORIGINALS = DIGESTS.with_name("shipped_originals.txt")
MAX_DIFF_LENGTH = 12_000  # characters for each file
_MAX_SOURCE_LENGTH = 500_000  # characters; a longer module holds data, and masking it would delay the start
_ANSWERING_PACKAGES = ("monitor", "plataforma_de_mensajes", "receptor_de_callcenter")
_ANSWERING_MODULES = ("comun/draws.py", "comun/messages.py", "comun/simulation.py")
PACKAGES = (*_ANSWERING_PACKAGES, "log_manager", "observatorio", "comun")
EXAMPLE = "examples/voting"  # runs only if a setting or a service names it
_COPIED = (
    "*/app.py",
    "*/tasks.py",
    "monitor/web.py",
    "monitor/worker.py",
    "*/receptor.py",
    "*/example.py",
    f"{EXAMPLE}/*.py",
    "comun/draws.py",
    "comun/messages.py",
)
_HEADER = re.compile(r"^==> (\S+) <==\n", re.MULTILINE)
_COMMENT_LINE = re.compile(r"^([ \t]*#).*\w.*", re.MULTILINE)


def list_edited_files(root: Path = ROOT) -> list[str]:
    """Return the shipped files that can change an answer, and that differ on disk or are gone."""
    digests = {name: digest for name, digest in read_digests().items() if can_change_answers(name)}
    return [name for name, digest in digests.items() if digest_code(read_source(root / name)) != digest]


def can_change_answers(name: str) -> bool:
    """The log manager and the tools only measure the answers, so an edit there excuses no difference."""
    return name.partition("/")[0] in _ANSWERING_PACKAGES or name in _ANSWERING_MODULES


def read_digests() -> dict[str, str]:
    """Return the digest of each shipped file, by name."""
    rows = (line.split(" ", 1) for line in DIGESTS.read_text(encoding="utf-8").splitlines())
    return {name: digest for digest, name in rows}


def render_digests(root: Path = ROOT) -> str:
    """Return the content of DIGESTS for the code under `root`."""
    return "".join(f"{digest_code(read_source(root / name))} {name}\n" for name in _list_files(root))


def render_originals(root: Path = ROOT) -> str:
    """Return the content of ORIGINALS for the code under `root`."""
    names = [name for name in _list_files(root) if any(map(Path(name).match, _COPIED))]
    return "".join(f"==> {name} <==\n{read_source(root / name)}" for name in names)


def _list_files(root: Path) -> list[str]:
    paths = (path for folder in (*PACKAGES, EXAMPLE) for path in (root / folder).rglob("*.py"))
    return sorted(path.relative_to(root).as_posix() for path in paths)


def read_source(path: Path) -> str:
    """Return a file's text as Python reads it, by its coding line and with LF; empty if it cannot be read."""
    try:
        return _decode(path.read_bytes())
    except OSError:
        return ""


def _decode(content: bytes) -> str:
    try:
        return decode_source(content)
    except SyntaxError, ValueError, LookupError:  # Python may still accept it, if only a comment is not UTF-8
        return re.sub(r"\r\n?", "\n", content.decode("utf-8-sig", errors="replace"))


def digest_code(source: str) -> str:
    """Return a digest that ignores blank lines and comment lines."""
    code = [line.rstrip() for line in source.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    return hashlib.sha256("\n".join(code).encode()).hexdigest()[:16]


def build_diff(name: str, source: str, secrets: Sequence[str] = (), root: Path = ROOT) -> str:
    """Return the unified diff from the shipped file to the masked `source`; empty if the original is unknown."""
    original = find_original(name, root)
    if original is None or len(source) > _MAX_SOURCE_LENGTH:
        return ""
    original_lines = split_lines(original)
    masked_lines = mask_source(source, secrets, original)
    diff = "\n".join(difflib.unified_diff(original_lines, masked_lines, f"a/{name}", f"b/{name}", lineterm=""))
    if len(diff) > MAX_DIFF_LENGTH:
        diff = f"{diff[:MAX_DIFF_LENGTH]}\n… (+{len(diff) - MAX_DIFF_LENGTH})"
    return escape_lines(diff.expandtabs(4))


def find_original(name: str, root: Path) -> str | None:
    """Return a file as it was shipped: empty for a new file, and None if no copy has its digest."""
    digest = read_digests().get(name)
    if digest is None:
        return ""
    return next((copy for copy in _read_copies(name, root) if digest_code(copy) == digest), None)


def _read_copies(name: str, root: Path) -> Iterator[str]:
    """Yield the file's copy in ORIGINALS, and then its version in the commit that shipped the digests."""
    parts = _HEADER.split(read_source(ORIGINALS))
    copies = dict(zip(parts[1::2], parts[2::2], strict=True))
    if name in copies:
        yield copies[name]
    if commit := run_git(root, "rev-list", "-1", "HEAD", "--", str(DIGESTS)).decode().strip():
        committed = _decode(run_git(root, "cat-file", "blob", f"{commit}:./{name}"))
        yield _COMMENT_LINE.sub(rf"\1 {MASK}", committed)  # the digest ignores them, so they may be the user's
