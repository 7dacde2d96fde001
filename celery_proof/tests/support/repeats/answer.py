"""The result of raw SQL, in one form for every library."""

from typing import NamedTuple


class Answer(NamedTuple):
    rows: list
    rowcount: int

    @classmethod
    def read(cls, cursor):
        rows = cursor.fetchall() if cursor.description else []
        return cls(rows, cursor.rowcount)

    @property
    def value(self):
        return self.rows[0][0] if self.rows else None
