"""Say why an application refused a request: the kind of refusal, and the application's own words."""

import math
import re
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from http import HTTPStatus

from comun.config.durations import spoken
from comun.http.client import REDIRECTS
from comun.http.retry_after import parse_http_date, parse_retry_after
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.output.echo_masking import mask_echoes
from experimento.output.error_masking import mask_output
from experimento.system.request.answers import Answer
from experimento.system.request.error_texts import find_error_texts
from experimento.system.request.http_request import get_header

_MAX_MESSAGES = 3
_MAX_WORDS = 200  # characters that are shown
_MAX_CLASSIFIED = 2_000  # characters that are searched for the kind
_LONGEST_WAIT = 365 * 86_400.0  # seconds; a longer Retry-After is a mistake, such as a timestamp
_DISGUISED_LIMITS = (403, 500, 503)  # a limiter answers 500 if its own page is broken
_QUOTA_HEADERS = ("x-ratelimit-remaining", "x-rate-limit-remaining", "ratelimit-remaining")
_SESSION_STATUSES = (401, 419, 440)  # a 403 may just as well be a missing permission

_RATE_LIMIT = re.compile(
    r"rate[-_ ]?limit|throttled|too[_ ]many[_ ](?:\w+[_ ]){0,2}(?:requests|attempts)"
    r"|demasiad[oa]s (?:peticiones|solicitudes|intentos)",
    re.IGNORECASE,
)
# The whole title of a limiter's page, apart from the site's name. "Too many requests? Read this" is an article.
_LIMIT_TITLE = re.compile(
    r"(?:^|[-|·] )(?:429\W+)?(?:too many requests|rate limit exceeded|demasiadas (?:peticiones|solicitudes))"
    r"(?:$|[.:!]| [-|·])",
    re.IGNORECASE,
)
_SESSION = re.compile(
    r"[cx]srf|authenticity.?token|(?:session|signature|jwt|(?:access|auth\w*) token)\W+(?:\w+\W+){0,3}expired"
    r"|(?:not |un)authenticated|(?:authentication|login) (?:is )?required|credentials were not provided"
    r"|(?:log|sign) ?in to access|must be (?:logged|signed) in|token not valid for any"
    r"|sesi[oó]n (?:\w+ ){0,2}(?:caduc|expir)|credenciales de autenticaci[oó]n no",
    re.IGNORECASE,
)
_UNIQUE_VIOLATION = re.compile(r"unique ?(?:constraint|violation)|duplicate (?:key|entry)", re.IGNORECASE)
_DUPLICATE = re.compile(
    r"already[-_ ](?:been )?(?:exist|taken|registered|in[-_ ]use|used|redeemed|subscribed|submitted|associated)"
    r"|\b(?:is|was) taken|must (?:be|make a) unique|\bduplicate|please use a different (?:user|e-?mail)"
    r"|\bya (?:\w+ ){0,3}(?:existe|registrad|en uso|usad|utilizad|canjead)|duplicad[oa]",
    re.IGNORECASE,
)
# Narrower than the test of `Session`, where a wrong guess only costs a login: `/auth/register` is no login page.
_LOGIN_PATH = re.compile(
    r"(?:^|[/_-])(?:log[-_]?[io]n|sign[-_]?in|sso|authorize|openid-connect/auth|sessions?/new|iniciar[-_]?sesion"
    r"|ingresar)(?:\.\w+)?/?$",
    re.IGNORECASE,
)


class RefusalKind(StrEnum):
    """What the user has to change for the request to be accepted."""

    DUPLICATE = "duplicate"  # one of its values may be used only once
    SESSION = "session"  # its session, credentials or CSRF token are no longer valid
    RATE_LIMIT = "rate_limit"  # it was sent too often
    OTHER = "other"  # nothing shows that it is one of those


_TITLES = {
    RefusalKind.DUPLICATE: N_("rechazada por duplicada"),
    RefusalKind.SESSION: N_("sesión caducada o no válida"),
    RefusalKind.RATE_LIMIT: N_("límite de peticiones"),
}
_ADVICE = {
    RefusalKind.DUPLICATE: N_("Repita `init` con `--vary auto`, para que cada petición lleve valores nuevos."),
    RefusalKind.SESSION: N_(
        "Copie la petición otra vez. Si ya tiene el archivo del experimento, ponga la cookie o el token nuevos en su "
        "`env_file`, o añada un paso [[setup]] que renueve la sesión."
    ),
    RefusalKind.RATE_LIMIT: N_("Desactive o suba ese límite en la aplicación mientras la prueba."),
}


@dataclass(frozen=True, slots=True)
class RefusalReason:
    """What a response says about a refusal."""

    kind: RefusalKind
    status: int | None
    words: str = ""  # the application's own, masked and cut to one short line
    shows_error: bool = False  # the body marks those words as an error or a warning; they are not just its title
    retry_after: float | None = None  # seconds
    is_sent_to_login: bool = False

    @property
    def is_lockout(self) -> bool:
        """Whether the client was refused, whatever values it sent."""
        return self.kind in (RefusalKind.SESSION, RefusalKind.RATE_LIMIT)

    @property
    def is_limit_page(self) -> bool:
        """Whether it is a limiter's own page, and not just one that warns of a limit."""
        return self.kind is RefusalKind.RATE_LIMIT and bool(_LIMIT_TITLE.search(self.words))

    @property
    def is_unexplained_error(self) -> bool:
        return self.kind is RefusalKind.OTHER and self.status == HTTPStatus.INTERNAL_SERVER_ERROR

    def describe(self) -> str:
        """Return a phrase such as `rate limit (response 429, Retry-After: 30 s): "Too Many Requests"`."""
        text: str = _("respuesta {code}", code=self.status)
        if self.is_sent_to_login:
            text = _("redirige a la página de inicio de sesión")
        if self.retry_after is not None:
            text += f", Retry-After: {spoken(math.ceil(self.retry_after))}"
        if self.kind in _TITLES:
            title = _(_TITLES[self.kind])
            text = f"{title} ({text})"
        return _("{refusal}: «{words}»", refusal=text, words=self.words) if self.words else text

    def advise(self) -> str:
        """Return a sentence that says what to do, or "" if nothing is known."""
        if self.is_unexplained_error:
            return _("Mire el registro del servidor. Si antes funcionaba, puede ser un límite de peticiones.")
        return _(_ADVICE[self.kind]) if self.kind in _ADVICE else ""


def read_refusal(answer: Answer, now: float, *, usual_redirect: str = "") -> RefusalReason:
    """Describe the HTTP response to a request that did not do its work. `now` is in epoch seconds.

    `usual_redirect` is `[request] redirect`: a sign-up that succeeds may also lead to the login page.
    """
    has_error_status = (answer.code or 0) >= HTTPStatus.BAD_REQUEST
    body = b"" if answer.code in REDIRECTS else answer.body  # it only repeats the address, which may hold a token
    texts = find_error_texts(body, has_error_status=has_error_status)
    errors = list(dict.fromkeys(filter(None, texts.errors)))
    is_document = body.lstrip().startswith((b"{", b"["))  # its texts may be anyone's data
    if not (has_error_status or is_document) and _LIMIT_TITLE.search(texts.summary):
        errors = [texts.summary]
    # The title of an ordinary page may be about anything, such as "Duplicate an order".
    evidence = [*errors, texts.summary] if has_error_status else errors
    is_sent_to_login = _is_sent_to_login(answer, usual_redirect)
    kind = _classify(answer, "; ".join(evidence)[:_MAX_CLASSIFIED])
    if kind is RefusalKind.OTHER and is_sent_to_login:
        kind = RefusalKind.SESSION
    words = "; ".join(errors[:_MAX_MESSAGES]) or texts.summary
    if answer.code == HTTPStatus.INTERNAL_SERVER_ERROR:  # a debug page quotes an exception, with its values
        words = mask_output(words)
    return RefusalReason(
        kind,
        answer.code,
        words=mask_echoes(clean(words, _MAX_WORDS)),
        shows_error=bool(errors),
        retry_after=_read_retry_after(answer, now),
        is_sent_to_login=is_sent_to_login,
    )


def _classify(answer: Answer, words: str) -> RefusalKind:
    # The last request that a limiter allows also has no quota left, so the header alone is no refusal.
    has_no_quota = any(get_header(answer.headers, name).strip() == "0" for name in _QUOTA_HEADERS)
    if answer.code == HTTPStatus.TOO_MANY_REQUESTS or (has_no_quota and answer.code in _DISGUISED_LIMITS):
        return RefusalKind.RATE_LIMIT
    if _UNIQUE_VIOLATION.search(words):
        return RefusalKind.DUPLICATE
    if (answer.code or 0) >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return RefusalKind.OTHER  # an exception's words are not about the client: "Address already in use"
    if _RATE_LIMIT.search(words):
        return RefusalKind.RATE_LIMIT
    if answer.code in _SESSION_STATUSES or _SESSION.search(words):
        return RefusalKind.SESSION
    return RefusalKind.DUPLICATE if _DUPLICATE.search(words) else RefusalKind.OTHER


def _is_sent_to_login(answer: Answer, usual_redirect: str) -> bool:
    followed_target = answer.diverted.partition(" → ")[2]
    target = get_header(answer.headers, "location") if answer.code in REDIRECTS else followed_target
    if usual_redirect and re.search(usual_redirect, target):
        return False
    path = re.sub(r"^\w*:?//[^/]*|\?.*", "", target)
    return bool(_LOGIN_PATH.search(path))


def _read_retry_after(answer: Answer, now: float) -> float | None:
    """Return the seconds that the response asks to wait. A date is compared with the server's own clock, if given."""
    with suppress(ValueError, OverflowError):
        now = parse_http_date(get_header(answer.headers, "date"))
    seconds = parse_retry_after(get_header(answer.headers, "retry-after"), now)
    return seconds if seconds is not None and seconds <= _LONGEST_WAIT else None
