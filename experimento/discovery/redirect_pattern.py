"""Generalise the Location of one success into a `[request] redirect` that fits the later ones."""

import re
from collections.abc import Collection, Iterable, Sequence
from urllib.parse import urlsplit

from comun.inputs.id_spelling import as_uuid
from comun.secrets import mask
from experimento.discovery.redirects import FAILURE_WORDS, SUCCESS_PAGE, Redirect

_ROUTE = re.compile(
    r"(?:order|job|task|post|item|user|result|upload|report|payment|pedido|tarea)s?"
    r"|status|home|index|dashboard|cart|checkout|login|inicio|estado|\w+\.(?:php|aspx?|jsp)",
    re.IGNORECASE,
)
_WORD = re.compile(r"[A-Z]?[a-z_]{1,20}")
_ID = r"(?:\d+|[\da-fA-F-]{6,})"  # a hexadecimal id may happen to have only digits
_ANY = r"[^/?#]+"
_FAILURE_PAGES = (
    *("log.?[io]n", "sign.?in", "o?auth2?", "sso", "ingresar", "iniciar.?sesion"),
    *FAILURE_WORDS,
)
_AS_PARAMETER = "[?&](?:{})="
_AS_LAST_WORD = "[/=_-](?:{})(?![^/?#;.&])"  # of a segment or a value
_FAILURE_PARAMETERS = ("next", "return_?(?:to|url)", "error")


def build_pattern(
    redirect: Redirect, sent: Iterable[str] = (), logins: Collection[str] = (), *, varied: Collection[str] = ()
) -> str:
    """Return an expression that keeps the route of a Location, and leaves its host, ids, slugs and names open.

    `sent` has the values of the requests, which may become slugs. `logins` has the paths of the set-up's forms.
    The `varied` values differ in each request.
    """
    location = urlsplit(redirect.location)
    segments = location.path.partition(";")[0].removesuffix("/").split("/")
    own = [segment for segment in redirect.source.parts if segment not in varied]
    fixed = _choose_fixed_segments(segments, own, [*sent, *varied])
    start = r"^[^/]*//[^/?#]+" if location.netloc else "^"
    start += _exclude_failures(redirect, logins)
    parts: list[str] = []
    is_anchored = False
    for segment in segments:
        if segment.isdecimal() or as_uuid(segment):
            parts.append(_ID)
            if is_anchored:
                return start + "/".join(parts) + "(?:[/?#;]|$)"
        elif not segment:
            parts.append("")
        elif segment in fixed and not (is_anchored and parts[-1] == _ANY):  # a state may follow an id
            parts.append(re.escape(segment))
            is_anchored = True
        else:
            parts.append(_ANY)
    return start + "/".join(parts) + "/?(?:[?#;]|$)"


def _exclude_failures(redirect: Redirect, logins: Collection[str]) -> str:
    """Return a lookahead that rejects the usual marks of a failure in the path, the query or the fragment."""
    login_pages = [re.escape(path.strip("/")) for path in sorted(logins)]
    parameters = _join_absent(_FAILURE_PARAMETERS, _AS_PARAMETER, redirect)
    pages = _join_absent([*_FAILURE_PAGES, *login_pages], _AS_LAST_WORD, redirect)
    return f"(?!.*(?i:{_AS_PARAMETER.format(parameters)}|{_AS_LAST_WORD.format(pages)}))"


def _choose_fixed_segments(segments: Sequence[str], own: Collection[str], sent: Iterable[str]) -> set[str]:
    """Return the segments that name a route: usual names and the request's `own`, or else the first folder."""
    sent_words = {word for value in sent for word in re.findall(r"\w+", value.lower())}
    public = [segment for segment in segments if mask(segment) == segment]
    fixed = {segment for segment in public if segment in own and _WORD.fullmatch(segment)}
    unsent = [segment for segment in public if segment.lower() not in sent_words]
    fixed.update(segment for segment in unsent if _ROUTE.fullmatch(segment) or SUCCESS_PAGE.fullmatch(segment))
    first_folder = [segment for segment in segments[:-1] if segment][:1]
    return fixed or {segment for segment in first_folder if segment in unsent and _WORD.fullmatch(segment)}


def _join_absent(words: Iterable[str], template: str, redirect: Redirect) -> str:
    """Return the alternatives among `words` that the successful redirect does not have."""
    absent = [word for word in words if not re.search(template.format(word), redirect.location, re.IGNORECASE)]
    return "|".join(absent)
