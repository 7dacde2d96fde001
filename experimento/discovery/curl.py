"""Turn curl commands into requests. An option that would change the request is supported, or refused by name."""

import re
from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean
from experimento.discovery import bodies, words
from experimento.discovery.call import Call
from experimento.system.http_request import FORM, header
from experimento.system.http_tables import METHODS

_SHORT = {
    **{"X": "request", "H": "header", "d": "data", "F": "form", "b": "cookie", "u": "user", "A": "user-agent"},
    **{"e": "referer", "T": "upload-file", "G": "get", "k": "insecure", "L": "location", "g": "globoff", "s": "silent"},
    **{"S": "show-error", "v": "verbose", "i": "include", "f": "fail", "N": "no-buffer", "#": "progress-bar"},
    **{"o": "output", "w": "write-out", "m": "max-time", "c": "cookie-jar", "D": "dump-header"},
}
_DATA = ("data", "data-ascii", "data-raw", "data-binary", "data-urlencode", "json")
_FORMS = ("form", "form-string")
_VALUED = {*_DATA, *_FORMS, "request", "header", "cookie", "user", "user-agent", "referer", "url", "url-query"}
_VALUED |= {"oauth2-bearer", "upload-file", "cookie-jar"}
_FLAGS = {"get", "insecure", "location", "compressed", "globoff", "basic", "http1.1"}
# Options about curl's own output and patience, or a protocol that the service need not insist on.
_UNUSED_VALUED = {"output", "write-out", "dump-header", "max-time", "connect-timeout", "max-redirs", "retry"}
_UNUSED_FLAGS = {"silent", "show-error", "verbose", "include", "fail", "fail-with-body", "no-buffer", "progress-bar"}
_UNUSED_FLAGS |= {"no-progress-meter", "http2", "http3", "location-trusted"}
# Headers that the HTTP client sets, and those that only describe the browser or its cache.
_DROPPED = re.compile(
    r"content-length|connection|accept-encoding|te|expect|transfer-encoding|priority|pragma|cache-control|dnt"
    r"|upgrade-insecure-requests|if-none-match|if-modified-since|postman-token|authority|sec-.*|:.*",
    re.IGNORECASE,
)
_HEADER_NAME = re.compile(r":?[\w!#$%&'*+.^`|~-]+", re.ASCII)
Option = tuple[str, str]  # long name and value


class Parsed(NamedTuple):
    """The requests of some curl commands, and the options that have no effect here."""

    calls: list[Call]
    unused: list[str]


def parse(texts: Sequence[str], lookup: words.Lookup, folder: Path) -> Parsed:
    """Parse texts with one or more commands each. Files are relative to `folder`. Raises ConfigurationError."""
    commands = [list(_options(command)) for text in texts for command in words.commands(text, lookup)]
    if not commands:
        raise _not_curl()
    jars = {value for options in commands for name, value in options if name == "cookie-jar"}
    # The set-up steps share their cookies anyway.
    calls = [
        _call([one for one in options if one[0] != "cookie" or one[1] not in jars], folder) for options in commands
    ]
    unused = {f"--{name}" for options in commands for name, _value in options if name in _UNUSED_FLAGS | _UNUSED_VALUED}
    return Parsed(calls, sorted(unused))


def _not_curl() -> ConfigurationError:
    return ConfigurationError(_("--curl espera un comando que empiece por «curl»; en el navegador, «Copiar como cURL»"))


def _options(command: Sequence[str]) -> Iterator[Option]:
    if not command or not re.fullmatch(r"(?:.*[/\\])?curl(?:\.exe)?", command[0], re.IGNORECASE):
        raise _not_curl()
    rest = list(reversed(command[1:]))
    while rest:
        word = rest.pop()
        if not word.startswith("-"):
            yield "url", word
            continue
        if word.startswith("--"):
            shown, equals, attached = word.partition("=")
            name, has_value = shown[2:], bool(equals)
        else:
            shown, attached = word[:2], word[2:]
            name, has_value = _SHORT.get(word[1:2], ""), bool(attached)
        if name in _VALUED | _UNUSED_VALUED:
            if not (has_value or rest):
                raise ConfigurationError(_("a la opción {option} de curl le falta su valor", option=shown))
            yield name, attached if has_value else rest.pop()
        elif name in _FLAGS | _UNUSED_FLAGS:
            rest += [f"-{attached}"] if attached and not word.startswith("--") else []
            yield name, ""
        else:
            raise ConfigurationError(_("no se admite la opción {option} de curl", option=clean(shown, 40)))


def _call(options: Sequence[Option], folder: Path) -> Call:
    given = defaultdict[str, list[str]](list)
    for name, value in options:
        given[name].append(value)
    url, login = _url(given["url"])
    call = Call("GET", url, _headers(given, login), insecure=bool(given["insecure"]))
    if call.header("host").lower() == urlsplit(url).netloc.lower():
        call.headers = {name: value for name, value in call.headers.items() if name.lower() != "host"}
    data = [option for option in options if option[0] in _DATA]
    query = [bodies.encoded("data-urlencode", value, folder) for value in given["url-query"]]
    if given["get"]:
        query += [bodies.encoded(name, value, folder) for name, value in data]
    elif data:
        defaults = {"Content-Type": "application/json"} if given["json"] else {"Content-Type": FORM}
        call.headers |= {name: value for name, value in defaults.items() if not call.header(name)}
        bodies.add_data(call, data, folder)
    bodies.add_fields(call, [option for option in options if option[0] in _FORMS], folder)
    if given["upload-file"]:
        call.body_file = str(folder / given["upload-file"][-1])
        call.url += quote(Path(call.body_file).name) if call.url.endswith("/") else ""
    bodies.finish(call, folder)
    call.url += ("&" if "?" in call.url else "?") + "&".join(query) if query else ""
    has_body = call.multipart or (data and not given["get"])
    call.method = (given["request"] or ["PUT" if given["upload-file"] else "POST" if has_body else "GET"])[-1].upper()
    if call.method not in METHODS:
        raise ConfigurationError(_("no se admite el método {method}", method=clean(call.method, 20)))
    return call


def _url(urls: Sequence[str]) -> tuple[str, str]:
    """Return the only URL, without its login and fragment, and the login as `user:password`."""
    if len(urls) != 1:
        raise ConfigurationError(
            _("el comando curl debe llevar una URL y lleva {n}; si su shell deshizo las comillas, péguelo tras "
              "«--curl -»", n=len(urls))
        )  # fmt: skip
    text = urls[0] if re.match(r"\w+://", urls[0]) else f"http://{urls[0]}"
    try:
        parts = urlsplit(re.sub(r"\\([][{}])", r"\1", text).replace(" ", "%20"))  # Chrome escapes curl's globs
        is_usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        is_usable = False
    if unset := words.UNSET.search(text.partition("://")[2].partition("/")[0]):
        raise ConfigurationError(_("falta la variable de entorno {name}", name=unset[1]))
    if not is_usable or "{{" in parts.netloc:
        raise ConfigurationError(_("el comando curl no lleva una URL como http://127.0.0.1:8000/orders"))
    login, _at, host = parts.netloc.rpartition("@")
    return parts._replace(netloc=host, fragment="").geturl(), unquote(login)


def _headers(given: Mapping[str, Sequence[str]], login: str) -> dict[str, str]:
    headers: dict[str, str] = {}
    for cookie in given["cookie"]:
        if cookie and "=" not in cookie:
            raise ConfigurationError(_("no se admite un archivo de cookies en -b; escriba -b 'nombre=valor'"))
    for line in [*given["header"], *(f"Cookie: {cookie}" for cookie in given["cookie"])]:
        match = re.fullmatch(rf"({_HEADER_NAME.pattern})\s*(?:;|:\s*([^\r\n]*?))\s*", line.strip(), re.ASCII)
        if match is None:
            raise ConfigurationError(_("una cabecera de curl (-H) no tiene la forma «Nombre: valor»"))
        name, value = match[1], match[2]
        if value != "" and not _DROPPED.fullmatch(name):  # `Name:` removes a header, and `Name;` sends it empty
            name = next((known for known in headers if known.lower() == name.lower()), name)
            separator = "; " if name.lower() == "cookie" else ", "
            headers[name] = separator.join(filter(None, [headers.get(name), value]))
    login = (given["user"] or [login])[-1]
    if unset := words.UNSET.search(login):
        raise ConfigurationError(_("falta la variable de entorno {name}", name=unset[1]))
    basic = b64encode((login if ":" in login else f"{login}:").encode(errors="replace")).decode()
    implied = {
        "Authorization": [*([f"Basic {basic}"] if login else []), *(f"Bearer {one}" for one in given["oauth2-bearer"])],
        "User-Agent": given["user-agent"],
        "Referer": given["referer"],
    }
    return headers | {name: values[-1] for name, values in implied.items() if values and not header(headers, name)}
