"""Show what a user's command printed when it failed, without the words that may be secrets.

A script may print a password that it read anywhere. So, as in an exception, only known words stay: the standard
messages, the usual vocabulary of errors, what the masked command shows, and the sentences that its scripts print.
"""

import os
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from celery_accounting.masking import list_secrets
from celery_accounting.standard_messages import find_standard_messages
from comun import files
from comun.config.settings import get_user_environment
from comun.errors import SuiteError
from comun.secrets import MASK, mask
from experimento.output.command_masking import FILE_NAME, split_command_words

_MAX_SCRIPT_SIZE = 200_000  # bytes; a larger file is a program or data
_SCRIPT_SUFFIXES = (".py", ".sh", ".bash", ".js", ".mjs", ".ts", ".rb", ".pl", ".php", ".ps1", ".bat", ".cmd")
_WORD = re.compile(r"""[^\s'"`‘’“”«»()\[\]<>,;:=]*[^\s'"`‘’“”«»()\[\]<>,;:=.?!]""")
_MASKS = re.compile(r"\*\*\*(?: \*\*\*)+")
_HARMLESS = re.compile(r"-?\d{1,3}(?:\.\d)?(?:ms|s|%)?|\W+|[^\W\d]|--[a-z-]+|-[A-Za-z]|[A-Z]+(?:_[A-Z]+)+")
# Names that Python's errors quote from the code, the line of a file, a scheme and a local address.
_NAMES = re.compile(
    r"(?:No module named|cannot import name|has no attribute|NameError: name) '[\w.]+'|\.py:\d+|\bline \d+"
    r"|\b(?:[A-Z][a-z]+)+(?:Error|Exception)\b|\b[a-z+]+(?=://)|"
    r"(?://)?(?:localhost|127\.0\.0\.1)(?::| port )\d+(?:/\d+)?"
)
_TRACEBACK_FILE = re.compile(r'^  File "(.+)", line \d', re.MULTILINE)
_INNERMOST_FRAMES = 3
_PRINTING = re.compile(r"\b(?:echo|printf?|raise|exit|die|fail|throw|error|write|log|Write-\w+)\b(?P<rest>.*)")
_STRING = re.compile(r"""(['"])(.*?)\1""")
VOCABULARY = frozenset(
    """about access address after again all allowed already an and any api are argument arguments as at attempt auth
    authentication available bad bash be because been before broken bus busy but by call called can can't cannot check
    child client closed cluster code column command compose config configuration connect connected connection container
    context could couldn't create daemon data database dead denied deployment deployments device did directory disk do
    docker does doesn't don't down during empty end engine err error errors exceeded exec executable exist exists exit
    exited expected expired external fail failed failure fatal file find for forbidden format found from full get got
    has have help host http id illegal image in input interactive internal invalid is isn't it job key kill killed last
    limit line listen load loaded lock locked log login lost many match matches memory missing module most ms must name
    namespace near network no node non-zero none not nothing object of on open operand operation option or out output
    parse password path paused permission permitted pid pipe please pod pods port process provided query quoted read
    reading ready recent recognized redis refused remote remove request required reset resolve resource response
    restart retry returned running server service session sh shell signal socket specified start started status stop
    stopped string such supported syntax system table terminal terminated that the there this time timeout to token
    too traceback try tty type unable unauthorized unavailable unexpected unit unknown unreachable unrecognized
    unterminated up usage use user valid value variable warning was were while with without worker write wrong you
    acceso al archivo argumento comando como con conectar conexión contraseña de del denegado desconocido directorio el
    en encontrada encontrado encuentra es esperaba está existe externo falló fallo falta fichero hay interno inválido la
    las los lotes orden para permiso por proceso programa pudo puede puerto que rechazada reconoce se servicio servidor
    sin sintaxis un una uso usuario válido ya""".split()  # noqa: SIM905 - a long list
)
_QUOTED_OUTPUT = re.compile(r"(?:terminó con el código|exited with code) -?\d+: (.*)")


def mask_output(output: str, command: str = "", folder: Path | None = None, *, whole_output: str = "") -> str:
    """Mask a command's output, line by line. Without a `folder`, no script is read and no path is looked up.

    If `output` is only a part, `whole_output` has the traceback that names the files which may have written it.
    """
    shown, hidden = split_command_words(command, folder)
    scripts = {*_WORD.findall(shown), *_TRACEBACK_FILE.findall(whole_output or output)[-_INNERMOST_FRAMES:]}
    written = " ".join([shown, *(_read_sentences(folder / name for name in scripts) if folder else ())])
    known = VOCABULARY | {word.lower() for word in _WORD.findall(written)} | set(re.findall(r"\w+", shown))
    text = mask(output, [*hidden, *list_secrets(get_user_environment())])
    return "\n".join(_mask_line(line, known, folder) for line in text.split("\n"))


def mask_stored_output(stored: Any) -> Any:
    """Return a message of an earlier release, or JSON with some, without the output with which each may end."""
    if isinstance(stored, dict):
        return {key: mask_stored_output(value) for key, value in stored.items()}
    if isinstance(stored, list):
        return list(map(mask_stored_output, stored))
    if isinstance(stored, str) and (quoted := _QUOTED_OUTPUT.search(stored)):
        return stored[: quoted.start(1)] + mask_output(quoted[1])
    return stored


def _mask_line(line: str, known: Collection[str], folder: Path | None) -> str:
    spans = [*find_standard_messages(line), *(name.span() for name in _NAMES.finditer(line))]

    def mask_word(match: re.Match[str]) -> str:
        word = match[0]
        is_standard = any(start <= match.start() and match.end() <= end for start, end in spans)
        if is_standard or word.lower() in known or _HARMLESS.fullmatch(word) or FILE_NAME.fullmatch(word):
            return word
        return word if folder and os.path.exists(folder / word) else MASK  # noqa: PTH110 it never raises

    return _MASKS.sub(MASK, _WORD.sub(mask_word, line))


def _read_sentences(paths: Iterable[Path]) -> Iterator[str]:
    """Yield the sentences that the scripts among some files print or raise. Unlike most passwords, they have a space.

    Any other file is skipped: a log's line `error: wrong password girasol` looks like a statement, but holds values.
    """
    for path in paths:
        with suppress(OSError, ValueError, SuiteError):
            script = files.read_bytes(path.resolve(), _MAX_SCRIPT_SIZE).decode()
            if path.suffix.lower() not in _SCRIPT_SUFFIXES and not script.startswith("#!"):
                continue
            for statement in _PRINTING.finditer(script):
                rest = statement["rest"]
                strings = [string[2] for string in _STRING.finditer(rest)] or [rest.partition(";")[0]]
                yield from (string for string in strings if " " in string.strip() and "|" not in rest.replace("||", ""))
