"""The roles' code as it was shipped, and a user's edits of it.

Git cannot tell: a student commits the edit, or has no repository. So `make tables` stores a digest of each file, and a
copy of the few that the manual says to edit. Both are plain text, which merges like the code itself.
"""

import ast
import difflib
import hashlib
import re
import warnings
from collections.abc import Iterable, Iterator
from pathlib import Path

from celery_accounting.credentials import OPAQUE
from celery_accounting.secret_patterns import is_secret_field
from comun.installation import ROOT
from comun.secrets import MASK, mask
from comun.text import escape_lines
from experimento.supervision.provenance import run_git

DIGESTS = Path(__file__).with_suffix(".txt")
ORIGINALS = DIGESTS.with_name("shipped_originals.txt")
MAX_DIFF_LENGTH = 12_000  # characters for each file
_ANSWERING_PACKAGES = ("monitor", "plataforma_de_mensajes", "receptor_de_callcenter")
PACKAGES = (*_ANSWERING_PACKAGES, "log_manager", "observatorio", "comun")
_COPIED = (
    "*/app.py",
    "*/tasks.py",
    "monitor/web.py",
    "monitor/worker.py",
    "*/receptor.py",
    "*/example.py",
    "comun/messages.py",
)
_HEADER = re.compile(r"^==> (\S+) <==\n", re.MULTILINE)
_SECRET_WORD = re.compile(r"llave|clave|contrase[ñn]a|creden[ct]ial|secret|passw", re.IGNORECASE)
_AFTER_SECRET_WORD = re.compile(rf"(#.*?(?:{_SECRET_WORD.pattern})\w*)\W.+", re.IGNORECASE)  # the rest of a comment


def list_edited_files(root: Path = ROOT) -> list[str]:
    """Return the shipped files that can change an answer, and that differ on disk or are gone."""
    digests = {name: digest for name, digest in read_digests().items() if can_change_answers(name)}
    return [name for name, digest in digests.items() if digest_code(read_source(root / name)) != digest]


def can_change_answers(name: str) -> bool:
    """The log manager and the tools only measure the answers, so an edit there excuses no difference."""
    return name.partition("/")[0] in _ANSWERING_PACKAGES or name == "comun/messages.py"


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
    return sorted(path.relative_to(root).as_posix() for package in PACKAGES for path in (root / package).rglob("*.py"))


def read_source(path: Path) -> str:
    """Return a file's text without the line endings and BOM of Windows editors; empty if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except OSError:
        return ""


def digest_code(source: str) -> str:
    """Return a digest that ignores blank lines and comment lines."""
    code = [line.rstrip() for line in source.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    return hashlib.sha256("\n".join(code).encode()).hexdigest()[:16]


def walk_source(source: str) -> Iterator[ast.AST]:
    """Return the nodes of some Python code; none if it does not compile."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.walk(ast.parse(source))
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return iter(())


def build_diff(name: str, source: str, secrets: Iterable[str] = (), root: Path = ROOT) -> str:
    """Return the masked unified diff from the shipped file to `source`; empty if the original is unknown."""
    original = _find_original(name, root)
    if original is None:
        return ""
    lines = difflib.unified_diff(original.splitlines(), source.splitlines(), f"a/{name}", f"b/{name}", lineterm="")
    diff = "\n".join(lines)
    masked = mask(diff, [*secrets, *_find_secret_literals(source)], end=MAX_DIFF_LENGTH)
    masked = _AFTER_SECRET_WORD.sub(rf"\1 {MASK}", masked)  # as in "# mi contraseña es hunter22"
    if len(diff) > MAX_DIFF_LENGTH:
        masked += f"\n… (+{len(diff) - MAX_DIFF_LENGTH})"
    return escape_lines(masked.expandtabs(4))


def _find_original(name: str, root: Path) -> str | None:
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
        yield run_git(root, "cat-file", "blob", f"{commit}:./{name}").decode("utf-8-sig", errors="replace")


def _find_secret_literals(source: str) -> Iterator[str]:
    """Yield the credentials that `mask` cannot tell from the text before them, line by line.

    In `TOKEN = os.getenv("NAME", "hunter22")`, only the syntax ties the value to the name.
    """
    for node in walk_source(source):
        match node:
            case ast.Constant(value=str(text)):
                yield from filter(OPAQUE.fullmatch, text.split())
            case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target) if _names_secret(ast.unparse(target)):
                yield from _list_literal_lines(node, source)
            case ast.keyword(arg=str(name)) if _names_secret(name):
                yield from _list_literal_lines(node, source)
            case ast.Call(args=[ast.Constant(value=str(name)), default]) if _names_secret(name):
                yield from _list_literal_lines(default, source)


def _names_secret(name: str) -> bool:
    return is_secret_field(name) or bool(_SECRET_WORD.search(name))


def _list_literal_lines(node: ast.AST, source: str) -> list[str]:
    """Return each line of the strings within a node, as the source spells it but without quotes."""
    constants = [inner for inner in ast.walk(node) if isinstance(inner, ast.Constant)]
    strings = [
        ast.get_source_segment(source, inner) or "" for inner in constants if isinstance(inner.value, str | bytes)
    ]
    return [line.strip("\"' \t") for string in strings for line in string.splitlines()]
