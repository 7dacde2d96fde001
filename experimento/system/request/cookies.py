"""Recognise the cookies of load balancers."""

import re
from collections.abc import Iterable

_AFFINITY_NAME = re.compile(
    r"affinity|sticky|^(?:server_?id|srv(?:_?id)?|route(?:_?id)?|ingresscookie|gclb|lb)$|^aws[ae]lb|^bigipserver",
    re.IGNORECASE,
)


def find_affinity_cookie(names: Iterable[str]) -> str:
    """Return the first name that balancers give to the cookie that ties a client to one replica; "" if none."""
    return next(filter(_AFFINITY_NAME.search, names), "")
