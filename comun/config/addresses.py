"""Validate the URLs in settings. Each parser returns its input, or raises ValueError with the allowed form."""

import ipaddress
import re
from base64 import b64encode
from pathlib import Path
from urllib.parse import SplitResult, unquote, urlsplit

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.doubts import Doubt
from comun.inputs.variables import NEXT_URL
from comun.secrets import MASK, mask_url

_HOST = r"(?:[\w.-]+|\[[\da-fA-F:]+\])(?::\d{1,5})?"
_OPTION = r"(?:primary=[\w.-]+|tls=true|(?:sentinel_username|sentinel_password|ssl_\w+)=[^&#@\s]+)"
# What `amqps://` and a `rediss://` target take in their query. A Redis broker takes all of redis-py's.
TLS_OPTIONS = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile", "ssl_cert_reqs", "ssl_check_hostname")
# Groups: login, hosts, database number and options. See https://valkey.io/topics/sentinel/
SENTINELS = re.compile(rf"sentinel://([^/?#@]*@)?({_HOST}(?:,{_HOST})*)(/\d*)?(?:\?({_OPTION}(?:&{_OPTION})*))?")
# A URL with an `@` after the `/`, `?` or `#` that ends its authority. That mark may belong to a password.
_CUT_LOGIN = re.compile(
    r"(?P<scheme>[\w+]+)://(?P<user>[^/?#:\[]*):(?P<password>(?P<head>[^/?#]*)(?P<mark>[/?#])(?P<tail>[^@]*))"
    r"@(?:[^/?#]*@)?(?P<server>[^/?#]*)"
)


def is_rabbitmq(broker_url: str) -> bool:
    """Return whether this is a RabbitMQ URL."""
    return broker_url.startswith(("amqp://", "amqps://"))


def is_loopback(host: str) -> bool:
    """Return whether a host name or address refers to this machine."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def normalize_store_address(url: str, this_host: str) -> str:
    """Return a store's address without credentials, in one spelling. A local one includes `this_host`."""
    parts = urlsplit(url)
    hosts = parts.netloc.rpartition("@")[2].lower()
    database = parts.path.strip("/") or "0"
    options = dict(option.partition("=")[::2] for option in parts.query.split("&"))
    if parts.scheme == "unix":
        number = options.get("db", "0")
        return f"{this_host}:{Path(unquote(parts.path)).resolve()}" + (f"/{number}" if number != "0" else "")
    if parts.scheme == "sentinel":
        return f"{','.join(sorted(hosts.split(',')))}/{options.get('primary', '')}/{database}"
    host = this_host if is_loopback(parts.hostname or "localhost") else parts.hostname
    return f"{host}:{parts.port or 6379}/{options.get('db', database)}"


def choose_store_url(broker_url: str, store_url: str) -> str:
    """Return the store's URL, which defaults to the broker's.

    Raises ConfigurationError if the broker is RabbitMQ and no store is given.
    """
    if not store_url and is_rabbitmq(broker_url):
        raise ConfigurationError(
            _("con un RabbitMQ en BROKER_URL hace falta STORE_URL: un Redis o Valkey para lo que no son mensajes")
        )
    return store_url or broker_url


def broker(text: str) -> str:
    """Validate a RabbitMQ, Redis or Valkey URL."""
    if not is_rabbitmq(text):
        return store(text)
    parts = _split(text)
    is_tls = text.startswith("amqps://")
    if parts is None or parts.fragment or (parts.query and not (is_tls and has_only_tls_options(parts.query))):
        raise ValueError(
            add_login_hint(_("una dirección amqp://[usuario:contraseña@]servidor:puerto/anfitrión-virtual"), text)
        )
    return text


def has_only_tls_options(query: str) -> bool:
    """Return whether a URL's query has only TLS_OPTIONS, with valid values."""
    names = {option.partition("=")[0] for option in query.split("&")}
    return names.issubset(TLS_OPTIONS) and _has_known_options(f"rediss://host?{query}")


def store(text: str) -> str:
    """Validate a Redis or Valkey URL."""
    if text.startswith("unix://"):
        return _check_socket_url(text)
    if text.startswith("sentinel://"):
        return _check_sentinel_url(text)
    if not text.startswith(("redis://", "rediss://")):
        raise ValueError(
            _("una dirección redis://…, rediss://…, unix://… o sentinel://…; BROKER_URL, también amqp://…")
        )
    parts = _split(text)
    if (
        parts is None
        or parts.fragment
        or "@" in parts.query
        or not re.fullmatch(r"/?\d*", parts.path)
        or (parts.query and not _has_known_options(text))
    ):
        raise ValueError(
            _(
                "una dirección redis://usuario:contraseña@servidor:puerto/número; {escapes}",
                escapes=describe_login_escapes(),
            )
        )
    return text


def _has_known_options(text: str) -> bool:
    """Return whether redis-py accepts the URL's query options. Does not connect."""
    import redis  # noqa: PLC0415 takes 0.1 s, so import it only for a URL with options

    try:
        redis.Redis.from_url(text).connection_pool.make_connection()
    except redis.RedisError, TypeError, ValueError:
        return False
    return True


def _check_socket_url(text: str) -> str:
    if not re.fullmatch(r"unix://([^/?#@]*@)?/[^?#@]+(\?db=\d+)?", text) or not can_split(text):
        raise ValueError(
            _(
                "una dirección unix://usuario:contraseña@/camino/del/socket?db=número; {escapes}; en el camino se "
                "codifican % # ? @",
                escapes=describe_login_escapes(),
            )
        )
    return text


def _check_sentinel_url(text: str) -> str:
    ports = re.findall(r":(\d+)(?=[,/?]|$)", text.partition("?")[0].rpartition("@")[2])
    match = SENTINELS.fullmatch(text)  # only its login is split: newer Pythons refuse an IPv6 address in a list
    if not match or any(int(port) > 65_535 for port in ports) or not can_split(f"//{match[1] or ''}host"):
        raise ValueError(
            _(
                "una dirección sentinel://usuario:contraseña@servidor:puerto,otro:puerto/número?primary=nombre, y "
                "&sentinel_password=… si los Sentinel tienen otra contraseña; {escapes}",
                escapes=describe_login_escapes(),
            )
        )
    options = (match[4] or "").split("&")
    tls_query = "&".join(option for option in options if option.startswith("ssl_"))
    if tls_query and not ("tls=true" in options and _has_known_options(f"rediss://host?{tls_query}")):
        raise ValueError(_("una dirección sentinel://… con tls=true, y las opciones ssl_… que admite rediss://…"))
    return text


def http(text: str) -> str:
    """Validate an HTTP or HTTPS URL."""
    if not text.startswith(("http://", "https://")) or _split(text) is None:
        raise ValueError(add_login_hint(_("una dirección http://… o https://…"), text))
    return text


def encode_wide_login(user: str, password: str) -> str:
    """Return the Authorization header of a login beyond Latin-1, in UTF-8 as curl sends it; else an empty string.

    aiohttp and requests fail on such a login, with an error that quotes one of its characters.
    """
    login = f"{user}:{password}"
    return f"Basic {b64encode(login.encode(errors='surrogateescape')).decode()}" if max(login) > "\xff" else ""


def describe_login_escapes() -> str:
    return _(
        "en el usuario y la contraseña, los signos % / # ? @ : ; & [ ] y el espacio se escriben "
        "%25 %2F %23 %3F %40 %3A %3B %26 %5B %5D y %20, y también se codifica lo que no es ASCII"
    )


def add_login_hint(message: str, url: str) -> str:
    """Complete the message about an invalid URL with its likely cause, if it has a login."""
    return f"{message}; {describe_login_escapes()}" if "@" in url else message


def hide_login(url: str) -> str:
    """Return an invalid URL for a message. Its password may hold any mark, so all up to the last `@` is masked."""
    return mask_url(re.sub(r"^([\w+]+://)?.*@", rf"\1{MASK}@", url, flags=re.DOTALL))


def find_cut_login(url: str) -> Doubt | None:
    """Recognise a password with an unescaped `/`, `?` or `#` in a URL that parses all the same.

    `http://user:12#ab@host` is port 12 of the host `user`: the probe would call it, and show the password as its
    address. The doubt refuses unless the `@` may as well belong to a path, as in `http://web:8080/ana@example.org`.
    """
    match = _CUT_LOGIN.match(NEXT_URL.split(url)[0])  # `BrokerAddress` checks each server of a list
    if not match or match["scheme"].lower().endswith(("unix", "socket")):
        return None
    scheme, head, mark, tail, server = match.group("scheme", "head", "mark", "tail", "server")
    host = f"{match['user']}:{head}".rpartition("@")[2].partition(":")[0]
    if head and host and re.search(r"\?[^?]*=|://", mark + tail):  # a parameter's value, or a further URL
        return None
    could_be_user = host != "localhost" and not re.search(r"[.\[]", host)
    is_certain = (
        not (head and host)
        or mark != "/"
        or scheme.lower().startswith(("redis", "sentinel"))  # the path is a number
        or (could_be_user and bool(re.search(r":\d{1,5}$", server) or re.fullmatch(r"[0-7]?\d", head)))  # port below 80
    )
    if not is_certain and not (could_be_user and tail and "/" not in tail):
        return None
    reason = _("una parte de la contraseña parece leerse como el servidor; {escapes}", escapes=describe_login_escapes())
    return Doubt(reason, refuses=is_certain)


def has_cut_login(url: str) -> bool:
    """Return whether `find_cut_login` refuses a URL."""
    doubt = find_cut_login(url)
    return doubt is not None and doubt.refuses


def list_cut_passwords(url: str) -> list[str]:
    """Return the text that is a password if `find_cut_login` is right, to be masked."""
    match = _CUT_LOGIN.match(url)
    return [match["password"]] if match and find_cut_login(url) else []


def can_split(url: str) -> bool:
    """Return whether Python splits a URL. It refuses stray brackets, and characters that NFKC turns into marks."""
    try:
        urlsplit(url)
    except ValueError:
        return False
    return True


def _split(url: str) -> SplitResult | None:
    """Split a URL, or return None if its host or port is invalid. Python's own error could quote a password."""
    try:
        parts = urlsplit(url)
        (parts.hostname or "").encode("idna")  # the socket module will encode it this way
        return parts if parts.hostname and parts.port != 0 and not has_cut_login(url) else None
    except ValueError:
        return None
