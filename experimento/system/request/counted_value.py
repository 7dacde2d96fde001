"""Read the value that `[request] count_by` points to in each response, in a form that is safe to store and show."""

import hashlib
import json

from celery_accounting.secret_patterns import is_secret_field
from comun.http.conditions import MISSING, parse_json, split_pointer, value_at
from comun.secrets import MASK
from comun.text import clean
from experimento.output.echo_masking import mask_echoes
from experimento.runs.records import NoValue, Record
from experimento.system.request.answers import Answer

LONGEST_VALUE = 60  # characters
MOST_STORED = 200  # different values in one run; a pointer to an id would otherwise copy every id


def names_credential(pointer: str) -> bool:
    """Return whether any step of a pointer is named like a secret, as in `/access_token` or `/password/value`."""
    return any(map(is_secret_field, split_pointer(pointer)))


class ValueReader:
    """Add each response's value to its record. Use one reader for a whole run."""

    def __init__(self, pointer: str) -> None:
        self._pointer = pointer
        self._is_credential = names_credential(pointer)
        self._label_by_digest: dict[bytes, str] = {}  # the digests stay in memory: a short secret could be guessed

    def add_value(self, record: Record, answer: Answer) -> Record:
        """Return the record with the response's value, or with the reason why it has none."""
        value = self._read_value(answer)
        if isinstance(value, NoValue):
            return record._replace(no_value=value)
        digest = hashlib.sha256(value.encode(errors="surrogatepass")).digest()
        if digest not in self._label_by_digest:
            if len(self._label_by_digest) >= MOST_STORED:
                return record._replace(no_value=NoValue.OTHER)
            self._label_by_digest[digest] = self._make_label(value)
        return record._replace(value=self._label_by_digest[digest])

    def _make_label(self, value: str) -> str:
        """Return the masked, shortened text of a new value. A number tells it from an equal text: `***`, `#2 ***`.

        The numbers follow the order in which the run saw the values. A number comes first, because each report masks
        the text again, and that could hide its end.
        """
        text = mask_echoes(clean(value, LONGEST_VALUE))
        taken = set(self._label_by_digest.values())
        label = text
        number = 1
        while label in taken:
            number += 1
            label = f"#{number} {text}"
        return label

    def _read_value(self, answer: Answer) -> str | NoValue:
        """Return a string as it is, and another scalar as JSON spells it. So `1` and `"1"` are one value."""
        document = parse_json(answer.body, MISSING)
        if document is MISSING:
            return NoValue.UNREAD if answer.unread or answer.is_partly_read else NoValue.NOT_JSON
        value = value_at(document, self._pointer, MISSING)
        if value is MISSING:
            return NoValue.ABSENT
        if isinstance(value, dict | list):
            return NoValue.NOT_SCALAR
        if self._is_credential:
            return MASK
        return value if isinstance(value, str) else json.dumps(value)
