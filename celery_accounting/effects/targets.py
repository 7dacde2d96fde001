"""Turn a URL, a key or a path into a target that holds no value of the application.

No pattern tells a user's name from the name of a route. So a part is kept only if it is made of plain words that the
calling code contains, and is otherwise replaced with `*`.

A subdomain, a URL's first name and a file's extension often come from settings or from a library instead. They are
also kept if they are common words, or if the experiment file names the target with them. A first name is
kept too if a URL in the settings has it.
"""

from __future__ import annotations

import os
import re
import sys
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from types import ModuleType

from celery_accounting.effects.names import find_payment_word, is_settings_module
from celery_accounting.pause import NAMED_EFFECTS
from celery_accounting.secret_patterns import find_anchor, find_secrets, find_tokens, replace_spans
from celery_accounting.settings import list_own_secrets

_MAX_LENGTH = 120  # characters of a target
_MAX_INPUT = 4 * _MAX_LENGTH
_MAX_PATH_PARTS = 3
_SEPARATOR = re.compile(r"([/:|{}])")
_PLAIN_WORDS = re.compile(
    r"""
    [a-z]{1,20} (?:[_.-][a-z]{1,20}){0,3}    # payment_intents
    | (?:[A-Z]?[a-z]{2,20}\.?){1,3}          # chat.postMessage
    """,
    re.VERBOSE,
)
# The part after one of these is always masked, as in `/users/ana`.
_BEFORE_A_VALUE = re.compile(r"(?i)u|home|(?:user|username|account|customer|member|profile|token|secret|key|session)s?")
_API_PREFIX = re.compile(r"v\d{1,2}|api")
_PREFIXED_ID = re.compile(r"(?P<word>[a-z]{1,20})(?P<separator>[_.-])[^@]+")  # `order-17`, but no mail address
_TEMPORARY_NAME = re.compile(r"tmp_(?!\d+$)[a-z0-9_]{7}")  # one in 37 of `tempfile`'s names looks like a prefixed id
_EXTENSION = re.compile(r"\.(?:[a-z]{1,4}|mp[34]|jsonl|sqlite3?)$")
_COMMON_WORDS = frozenset(("tmp", "var", "data", "media", "static", "uploads", "cache"))
_COMMON_EXTENSIONS = frozenset(
    """avi avif avro bak bin bmp cfg conf css csv dat db doc docx done dump eml epub flac gif gz heic htm html ico ics
    ini jpeg jpg js json jsonl lock log md mkv mov mp3 mp4 npy npz ods odt ogg out part pdf pem pid pkl png ppt pptx py
    rtf sh sock sql sqlite sqlite3 svg tar tex tgz tif tiff tmp toml tsv txt wav webm webp xls xlsx xml xz yaml yml zip
    zst""".split()  # noqa: SIM905 - a long list
)
_COMMON_URL_WORDS = frozenset(  # their plurals count too
    """account alert analytics api app audit auth batch billing bucket callback capture charge chat checkout co com
    contact customer document email embedding event file graphql hook image intent internal invoice item job log login
    mail message metric notification notify oauth order pay payment payout product push query refund report rest rpc s3
    sandbox search send service session shipment sms staging status storage subscription task test token track
    transaction transfer upload user webhook www beacon collect heartbeat ping stat statistic
    telemetry""".split()  # noqa: SIM905 - a long list
)
_URL_PATH = re.compile(r"""(?:https?://[^/\s]+|[}"'])(/[\w./-]+)""")  # also as in `f"{HOST}/v1/debits"`
# `HOOK_TOKEN = "…"`, or the default of `os.getenv("HOOK_TOKEN", "…")`.
_NAMED_SECRET = re.compile(
    r"""(?P<name>(?i:token|password|secret) *=|(?:TOKEN|PASSWORD|SECRET)["'],) *["'][\w.-]+["']"""
)
_IP_ADDRESS = re.compile(r"[\d.]+(?::\d+)?|.*:.*:.*")


def name_request(method: str, host: str, path: str, files: tuple[str, ...], folder: Path) -> str:
    """Return a method and a URL without its login, its query and its ids.

    `files` hold the calling code, and `folder` is the journal's.
    """
    host, path = _trim_url(host, path)
    target = f"{method} {_generalise_url(host, path, files)}"
    fuller_target = f"{method} {_generalise_url(host, path, files, is_named=True)}"
    if target != fuller_target and _is_named(f"http {fuller_target}", folder):
        return fuller_target
    return target


def find_masked_payment(host: str, path: str, target: str) -> str:
    """Return the word for a payment that a URL has and its target lacks, or "".

    `/hooks/transaction-refund-requested` becomes `/hooks/*`, which hides `refund`. Mail addresses and the parts that
    follow a name such as `token` are not read.
    """
    host, path = _trim_url(host, path)
    names = [host]
    previous_part = ""
    for part in path[:_MAX_INPUT].split("/"):
        is_address = "@" in part or "%40" in part
        if not (is_address or _BEFORE_A_VALUE.fullmatch(previous_part)):
            names.append(part)
        previous_part = part
    word = find_payment_word(" ".join(names))
    return "" if word == find_payment_word(target) else word


def _trim_url(host: str, path: str) -> tuple[str, str]:
    """Return a host without its login, and a path without its query."""
    return host.rpartition("@")[2], re.split(r"[?#;]", path, maxsplit=1)[0]


def name_file(path: str, files: tuple[str, ...], folder: Path) -> str:
    """Return a file's masked path. `files` hold the calling code, and `folder` is the journal's."""
    target = generalise_path(path, files)
    fuller_target = generalise_path(path, files, is_named=True)
    if target != fuller_target and _is_named(f"file {fuller_target}", folder):
        return fuller_target
    return target


def hash_effect_name(name: str) -> str:
    """Return the line of `pause.named` for an effect such as `file *.pdf`."""
    return blake2b(name.encode(errors="replace"), digest_size=16).hexdigest()


def _is_named(name: str, folder: Path) -> bool:
    """Return whether the experiment file of the proof in progress ignores or accepts an effect."""
    try:
        return hash_effect_name(name).encode() in (folder / NAMED_EFFECTS).read_bytes()
    except OSError:
        return False


@lru_cache(maxsize=1_024)
def _generalise_url(host: str, path: str, files: tuple[str, ...], *, is_named: bool = False) -> str:
    route = _find_route(path)
    if is_named:
        return mask(host + _generalise(path, files, route))
    common_route = route if _is_common_in_urls(route) or _is_in_settings(route) else ""
    return mask(_generalise_host(host, files) + _generalise(path, files, common_route))


def _generalise_host(host: str, files: tuple[str, ...]) -> str:
    """Return a host without the subdomains that may be values: `*.example.com` for `garcia.example.com`."""
    if _IP_ADDRESS.fullmatch(host):
        return host
    labels = host.split(".")
    domain_length = 1 if labels[-1].startswith("localhost") else 2
    for index, label in enumerate(labels[:-domain_length]):
        if not _is_common_in_urls(label):
            labels[index] = _generalise_part(label, files, route="")
    return ".".join(labels)


def _is_common_in_urls(name: str) -> bool:
    words = re.split("[_-]", name)
    return all(word in _COMMON_URL_WORDS or word.removesuffix("s") in _COMMON_URL_WORDS for word in words)


def _is_in_settings(route: str) -> bool:
    """Return whether a module of settings spells a route as part of a URL, which makes it code rather than a value."""
    modules = [module for name, module in list(sys.modules.items()) if is_settings_module(name)]
    files = [str(vars(module).get("__file__")) for module in modules if type(module) is ModuleType]  # no lazy one loads
    return any(route in _read_routes(file) for file in files if "-packages" not in file)


@lru_cache(maxsize=256)
def _read_routes(file: str) -> frozenset[str]:
    try:
        paths = _URL_PATH.findall(Path(file).read_text("utf-8", errors="replace"))
    except OSError:
        return frozenset()
    return frozenset(map(_find_route, paths))


def generalise_program(name: str, files: tuple[str, ...]) -> str:
    """Return the name of a program that is on `PATH`. Any other may be a generated script, named after a value."""
    is_installed = any(os.path.exists(os.path.join(folder, name)) for folder in os.get_exec_path())
    if is_installed or name == os.path.basename(sys.executable):
        return mask(name)
    return generalise_path(name, files)


@lru_cache(maxsize=1_024)
def generalise_key(key: str, files: tuple[str, ...]) -> str:
    """Return a key without its ids: `visits:*` for `visits:17`."""
    return mask(_generalise(key, files))


@lru_cache(maxsize=1_024)
def generalise_path(path: str, files: tuple[str, ...], *, is_named: bool = False) -> str:
    """Return the end of an absolute path, without its ids. With `is_named`, any extension is kept."""
    path = path.removeprefix(os.getcwd() + os.sep).replace(os.sep, "/")
    match = _EXTENSION.search(path)
    extension = match[0] if match else ""
    masked_path = _generalise(path.removesuffix(extension), files)
    if extension and not is_named and extension[1:] not in _COMMON_EXTENSIONS:
        extension = "." + _generalise_part(extension[1:], files, route="")
    parts = masked_path.split("/")[-_MAX_PATH_PARTS:]
    while len(parts) > 1 and parts[0] == "*":
        del parts[0]
    return mask("/".join(parts) + extension)


@lru_cache(maxsize=1_024)
def mask(target: str) -> str:
    """Return a target without credentials."""
    secrets = [(secret, find_anchor(secret)) for secret in list_own_secrets()]
    secret_spans = [*find_secrets(target, secrets), *find_tokens(target)]
    return replace_spans(target, secret_spans)[:_MAX_LENGTH]


def _find_route(path: str) -> str:
    """Return the first name in a URL's path, if it is in lower case: `charges` in `/api/v1/charges/17`."""
    for part in path.split("/"):
        if part and not _API_PREFIX.fullmatch(part):
            return part if part.islower() else ""
    return ""


def _generalise(text: str, files: tuple[str, ...], route: str = "") -> str:
    """Replace with `*` each part of a text that may be a value, and keep the separators."""
    pieces = _SEPARATOR.split(text[:_MAX_INPUT])  # parts and separators alternate
    previous_part = ""
    for index in range(0, len(pieces), 2):
        part = pieces[index]
        if part and _BEFORE_A_VALUE.fullmatch(previous_part):
            pieces[index] = "*"
        elif part:
            pieces[index] = _generalise_part(part, files, route)
        previous_part = part
    return "".join(pieces)


def _generalise_part(part: str, files: tuple[str, ...], route: str) -> str:
    """Return `orders` as it is, `order-17` as `order-*`, and a value as `*`."""
    if _is_from_code(part, files, route):
        return part
    if _TEMPORARY_NAME.fullmatch(part):
        return "*"
    match = _PREFIXED_ID.fullmatch(part)
    if match and _is_from_code(match["word"], files, route):
        return f"{match['word']}{match['separator']}*"
    return "*"


def _is_from_code(part: str, files: tuple[str, ...], route: str) -> bool:
    """Return whether a part is an API's prefix, the route, or made of words that the calling code contains."""
    if _API_PREFIX.fullmatch(part):
        return True
    if not _PLAIN_WORDS.fullmatch(part):
        return False
    unknown_words = _split_words(part) - _COMMON_WORDS
    for file in files:
        unknown_words -= _read_words(file)
    return part == route or not unknown_words


@lru_cache(maxsize=256)
def _read_words(file: str) -> frozenset[str]:
    try:
        return _split_words(_NAMED_SECRET.sub(r"\g<name>", Path(file).read_text("utf-8", errors="replace")))
    except OSError:
        return frozenset()


def _split_words(text: str) -> frozenset[str]:
    return frozenset(re.findall("[a-z]+", text.lower()))
