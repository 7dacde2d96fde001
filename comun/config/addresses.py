"""Validate the URLs in settings. Each parser returns its input, or raises ValueError with the allowed form."""

import re
from urllib.parse import SplitResult, urlsplit

from comun.errors import ConfigurationError
from comun.i18n.language import _

_HOST = r"(?:[\w.-]+|\[[\da-fA-F:]+\])(?::\d{1,5})?"
_OPTION = r"(?:primary=[\w.-]+|sentinel_(?:username|password)=[^&#@\s]+)"
# Groups: login, hosts, database number and options. See https://valkey.io/topics/sentinel/
SENTINELS = re.compile(rf"sentinel://([^/?#@]*@)?({_HOST}(?:,{_HOST})*)(/\d*)?(?:\?({_OPTION}(?:&{_OPTION})*))?")


def is_rabbitmq(broker_url: str) -> bool:
    """Return whether this is a RabbitMQ URL."""
    return broker_url.startswith(("amqp://", "amqps://"))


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
    if parts is None or parts.query or parts.fragment:
        raise ValueError(_("una dirección amqp://[usuario:contraseña@]servidor:puerto/anfitrión-virtual"))
    return text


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
        or not _has_known_options(text)
    ):
        raise ValueError(
            _(
                "una dirección redis://usuario:contraseña@servidor:puerto/número; en la contraseña, los signos "
                "% / # ? @ : [ ] se escriben %25 %2F %23 %3F %40 %3A %5B %5D"
            )
        )
    return text


def _has_known_options(text: str) -> bool:
    """Return whether redis-py accepts the URL's query options. Does not connect."""
    import redis  # noqa: PLC0415 takes 0.1 s, so import it only for Redis URLs

    try:
        redis.Redis.from_url(text).connection_pool.make_connection()
    except (redis.RedisError, TypeError, ValueError):
        return False
    return True


def _check_socket_url(text: str) -> str:
    if not re.fullmatch(r"unix://([^/?#@]*@)?/[^?#@]+(\?db=\d+)?", text):
        raise ValueError(
            _(
                "una dirección unix://usuario:contraseña@/camino/del/socket?db=número; en la contraseña, los signos "
                "% / # ? @ se escriben %25 %2F %23 %3F %40, y en el camino % # ? @ también"
            )
        )
    return text


def _check_sentinel_url(text: str) -> str:
    ports = re.findall(r":(\d+)(?=[,/?]|$)", text.partition("?")[0].rpartition("@")[2])
    if not SENTINELS.fullmatch(text) or any(int(port) > 65_535 for port in ports):
        raise ValueError(
            _(
                "una dirección sentinel://usuario:contraseña@servidor:puerto,otro:puerto/número?primary=nombre, y "
                "&sentinel_password=… si los Sentinel tienen otra contraseña; en las contraseñas, los signos "
                "% / # ? @ & se escriben %25 %2F %23 %3F %40 %26"
            )
        )
    return text


def http(text: str) -> str:
    """Validate an HTTP or HTTPS URL."""
    if not text.startswith(("http://", "https://")) or _split(text) is None:
        raise ValueError(_("una dirección http://… o https://…"))
    return text


def _split(url: str) -> SplitResult | None:
    """Split a URL, or return None if its host or port is invalid. Python's own error could quote a password."""
    try:
        parts = urlsplit(url)
        (parts.hostname or "").encode("idna")  # the socket module will encode it this way
        return parts if parts.hostname and parts.port != 0 else None
    except ValueError:
        return None
