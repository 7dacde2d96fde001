"""`make sbom`: write the CycloneDX bill of materials.

cyclonedx-bom lists the packages of `requirements.lock`; this script adds the vendored JavaScript, which no lock covers.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
VENDORED = re.compile(r"^# (pkg:npm/([\w-]+)@(\S+)) (\S+)( excluded)?$((?:\n[0-9a-f]{64} .*)+)", re.MULTILINE)


def vendored(checksums: str) -> list[dict[str, Any]]:
    """Return a component for each vendored library, its files among it; `excluded` is what only tests use."""
    return [
        {
            "type": "library",
            "bom-ref": purl,
            "purl": purl,
            "name": name,
            "version": version,
            "licenses": [{"license": {"id": licence}}],
            **({"scope": "excluded"} if excluded else {}),
            "components": [
                {"type": "file", "bom-ref": path, "name": path, "hashes": [_sha256(digest)]}
                for digest, path in (line.split("  ") for line in files.strip().splitlines())
            ],
        }
        for purl, name, version, licence, excluded, files in VENDORED.findall(checksums)
    ]


def _sha256(digest: str) -> dict[str, str]:
    return {"alg": "SHA-256", "content": digest}


def bill(root: Path = ROOT) -> str:
    """Return the document as JSON; the same repository always gives the same text."""
    options = ("--pyproject", "pyproject.toml", "--spec-version", "1.6", "--output-reproducible", "--no-validate")
    command = [sys.executable, "-m", "cyclonedx_py", "requirements", *options, "requirements.lock"]
    document = json.loads(subprocess.check_output(command, cwd=root))
    document["components"] += vendored((root / "deploy" / "vendored.sha256").read_text())
    return json.dumps(document, indent=1) + "\n"


if __name__ == "__main__":
    sys.stdout.write(bill())
