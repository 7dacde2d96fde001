"""Find the files that a user has edited, among those that can change an answer.

Git cannot tell: a student commits the edit, or has no repository. So `make tables` stores a digest of each file.
"""

import hashlib
from pathlib import Path

from comun.installation import ROOT

DIGESTS = Path(__file__).with_suffix(".txt")
# The log manager and the tools only measure the answers, so an edit there excuses no difference.
_PACKAGES = ("monitor", "plataforma_de_mensajes", "receptor_de_callcenter")


def list_edited_files(root: Path = ROOT) -> list[str]:
    """Return the shipped files whose code differs, or that are gone. A new file only runs if one of them imports it."""
    shipped = (line.split(" ", 1) for line in DIGESTS.read_text(encoding="utf-8").splitlines())
    return [name for digest, name in shipped if _digest_code(root / name) != digest]


def render_digests(root: Path = ROOT) -> str:
    """Return the content of DIGESTS for the code under `root`."""
    names = sorted(
        path.relative_to(root).as_posix() for package in _PACKAGES for path in (root / package).rglob("*.py")
    )
    return "".join(f"{_digest_code(root / name)} {name}\n" for name in names)


def _digest_code(path: Path) -> str:
    """Return a digest that ignores blank lines, comment lines, and the line endings and BOM of Windows editors."""
    try:
        lines = path.read_text(encoding="utf-8-sig", errors="replace").splitlines()
    except OSError:
        return ""
    code = [line.rstrip() for line in lines if line.strip() and not line.lstrip().startswith("#")]
    return hashlib.sha256("\n".join(code).encode()).hexdigest()[:16]
