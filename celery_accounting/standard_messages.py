"""The messages of Python, the operating system, Celery, brokers and databases, which hold no value of an application.

A password may be any plain word. So each entry has at least two words, or a shape that no word has.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterable, Iterator
from functools import cache
from http import HTTPStatus

from celery_accounting.secret_patterns import MASK

Span = tuple[int, int]

MAX_LENGTH = 2_000  # characters of a message that are read
_TYPE_PREFIX = re.compile(r"[A-Za-z_][\w.]*: ")
_PUNCTUATION = " -\n\t'\"`()[]<>,:;.=\\"  # it stays around a mask
_PAIRS = (("(", ")"), ("[", "]"), ("<", ">"), ('"', '"'), ("'", "'"), ("`", "`"))

# Separated by `|` or by a line break.
_PHRASES = """
division by zero|integer division or modulo by zero|index out of range|maximum recursion depth exceeded
invalid literal for int() with base 10|could not convert string to float|No module named|cannot import name
is not defined|has no attribute|object is not callable|is not JSON serializable|not enough values to unpack
too many values to unpack|got an unexpected keyword argument|is not in list|Invalid isoformat string|invalid syntax
codec can't decode|codec can't encode|invalid start byte|invalid continuation byte|ordinal not in range
Expecting value|Extra data|Expecting property name|Unterminated string|cannot contain null bytes|(unicode error)
returned non-zero exit status|timed out|Timed out|Name or service not known|Temporary failure in name resolution
nodename nor servname provided|getaddrinfo failed|certificate verify failed|certificate has expired
self-signed certificate|unable to get local issuer certificate|Hostname mismatch|Connect call failed
Connection refused|Connection reset by peer|No space left on device|No such file or directory|Permission denied
Max retries exceeded with url|Failed to establish a new connection|Failed to resolve|Caused by|Connection aborted
Remote end closed connection without response|Server disconnected without sending a response|Read timed out
All connection attempts failed|Could not connect to the endpoint URL|Connection broken|for url
Worker exited prematurely|Refusing to deserialize untrusted content of type|Task can be retried|Replaced by new task
Connection closed by server|Timeout reading from|Timeout writing to socket|Timeout connecting to server
Error while reading from|connecting to|Too many connections|max number of clients reached|Authentication required
invalid username-password pair or user is disabled|invalid password|has no permissions to|No permissions to access
command not allowed when used memory > 'maxmemory'|You can't write against a read only replica|unknown command
Operation against a key holding the wrong kind of value|Redis is loading the dataset in memory|No matching script
Redis is configured to save RDB snapshots|unable to persist to disk|Errors writing to the AOF file|syntax error
Redis is busy running a script|Not enough good replicas to write|value is not an integer or out of range|no such key
value is not a valid float|wrong number of arguments for|DB index is out of range|invalid expire time in
Watched variable changed|The cluster is down|No master found for|Transaction discarded because of previous errors
Link with MASTER is down|would overflow|of pipeline caused error|Cannot release a lock that's no longer owned
Login was refused using authentication mechanism|no queue|no exchange|in vhost|inequivalent arg|unknown delivery tag
delivery acknowledgement on channel|broker forced connection closure with reason|Server unexpectedly closed connection
Too many heartbeats missed|is larger than configured max size|cannot obtain exclusive access to locked queue
connection to server|server closed the connection unexpectedly|password authentication failed for user
terminating connection due to|administrator command|canceling statement due to|statement timeout|lock timeout
deadlock detected|could not serialize access due to|concurrent update|current transaction is aborted|does not exist
sorry, too many clients already|remaining connection slots are reserved|the database system is starting up
the database system is shutting down|connection already closed|the connection is closed|the connection is lost
SSL connection has been closed unexpectedly|duplicate key value|already exists|is not present in|is still referenced
insert or update|update or delete on table|Failing row contains|invalid input syntax for type|value too long for type
out of range|permission denied for|could not obtain lock|in a read-only transaction|violates not-null constraint
Duplicate entry|Lock wait timeout exceeded|Deadlock found when trying to get lock|try restarting transaction
MySQL server has gone away|Lost connection to MySQL server during query|Can't connect to MySQL server on
Access denied for user|Unknown database|Unknown column|doesn't exist|cannot be null|Data too long|Out of range value
Cannot add or update a child row|Cannot delete or update a parent row|a foreign key constraint fails
You have an error in your SQL syntax|database is locked|database table is locked|database or disk is full
unable to open database file|attempt to write a readonly database|disk I/O error|database disk image is malformed
FOREIGN KEY constraint failed|CHECK constraint failed|no such column|datatype mismatch|No row was found
Multiple rows were found|transaction has been rolled back|QueuePool limit|Connection unexpectedly closed
Authentication credentials invalid|Authentication failed|authentication failed|Username and Password not accepted
Service not available|Mailbox unavailable|mailbox unavailable|User unknown|Relay access denied|Try again later
Recipient address rejected|Sender address rejected|try again later|Internal Server Error|duplicate key
no such function|no such index|has no column named|values were supplied|Column count doesn't match value count
Connection was killed|Query execution was interrupted|max_statement_time exceeded|in a READ ONLY transaction
"""
# Patterns, for messages with a code, or with the name of a type, a function or a table. Each starts a word.
_FORMS = r"""
[A-Z]\w*(?:Error|Exception|Violation|Disconnected|Timeout)(?=[(:)]| at /)
^[A-Z]\w*(?:Error|Exception)|^Error(?=: )
(?<=^NameError: )name
\[(?:Errno|WinError) -?\d{1,5}\]
\[SSL: [A-Z_]+\]
Error -?\d{1,5} (?:connecting to|while \w+ \w+ socket)
'[\w.]+' object (?:has no attribute|is not (?:subscriptable|iterable|callable)|cannot be interpreted as an integer)
'[\w.]+' object does not support item \w+
module '[\w.]+' has no attribute
<class '[\w.]+'>
cannot unpack non-iterable \w+ object
unsupported operand type\(s\) for \S{1,3}: '[\w.]+' and '[\w.]+'
'[<>]=?' not supported between instances of '[\w.]+' and '[\w.]+'
can only concatenate \w+ \(not "\w+"\) to \w+
unhashable type: '\w+'
Object of type \w+ is not JSON serializable
[\w.<>]+\(\) missing \d+ required [a-z-]+ arguments?: '\w+'(?:(?:,|,? and) '\w+')*
[\w.<>]+\(\) takes (?:from \d+ to )?\d+ positional arguments? but \d+ (?:was|were) given
[\w.<>]+\(\)(?= got an unexpected keyword)
\(expected (?:at least )?\d+(?:, got \d+)?\)
'utf-8' codec can't \w+
line \d+ column \d+
Command (?:\\?'(?:[\[(]\\?')?|[\[(]\\?')[\w./+-]+(?=[ '\\])
(?:returned non-zero exit status|exitcode) -?\d{1,3}
SystemExit\(-?\d{1,3}\)
ForeignKeyViolation\w*
(?<=: )[45]\d\d(?=: | for url)
signal \d{1,2}(?: \(SIG[A-Z0-9]+\))?
Signals\.SIG[A-Z0-9]+
(?<=^SystemExit: )-?\d{1,3}$
(?<=^Terminated: )-?\d{1,2}$
(?<=^Timeout: )[\d.]+ seconds?$
(?:Soft)?TimeLimitExceeded\((?:[\d.]+|True|False)?,?\)
Retry in [\d.]+s
(?:pickle|json|yaml|msgpack) \(application/[a-z-]+\)
(?:HTTP(?: Error)?|[Ss]tatus(?:[ _]code)?)[ :=]{1,2}[1-5]\d\d
[45]\d\d (?:Client|Server) Error
\([2-5]\d\d, b(?=['"])(?:['"][245]\.\d{1,3}\.\d{1,3})?
(?<=Error: )\([1-4]\d{3},(?= ['"])
\([a-z]\w+(?:\.\w+)*\.[A-Z]\w+\)(?: \([1-4]\d{3},)?
(?:[A-Z][a-z]+\.[a-z_]+: )?\([3-5]\d\d\) [A-Z_]{8,}
[A-Z]\w* matching query does not exist
violates (?:unique|foreign key|check|exclusion) constraint(?: \\?"\w+\\?")?
(?:null value in column|(?:of |new row for )?relation|[oi]n table) \\?"[\w.]+\\?"
Key \(\w+(?:, \w+)*\)(?==\()
for (?:key|column) \\?'[\w.]+\\?'
(?:UNIQUE|NOT NULL) constraint failed: \w+\.\w+(?:, \w+\.\w+)*
no such table: [\w.]+
(?:DETAIL|CONTEXT|HINT|FATAL)(?=:  )
(?:[Cc]olumn|database|role|schema|Table|near)(?= \\?["'])
(?:function|FUNCTION)(?= \S+ does not exist)
CONSTRAINT `[\w.]+` failed
Incorrect [a-z]+ value(?=: )
\d+ validation errors? for \w+
(?<=\n)[a-z_][\w.]*\n  (?:Field required|Input should be a valid [a-z]+)
(?<=\[)type=[a-z_]+(?=, input_value=)
"""


@cache
def _compile_messages() -> re.Pattern[str]:
    phrases = {*re.split(r"[|\n]", _PHRASES), *map(os.strerror, errno.errorcode)}
    longest_first = sorted((phrase for phrase in phrases if " " in phrase), key=len, reverse=True)
    statuses = "|".join(
        rf"{status.value}(?: (?:Client|Server) Error)?:? (?i:{re.escape(status.phrase)})" for status in HTTPStatus
    )
    forms = [rf"(?:HTTP (?:Error )?)?(?=\d)(?:{statuses})", *_FORMS.strip().split("\n"), *map(re.escape, longest_first)]
    return re.compile(rf"(?<!\w)(?:{'|'.join(forms)})(?!(?<=\w)\w)")


def find_standard_messages(text: str) -> Iterator[Span]:
    """Yield the spans of the standard messages in `Type: message`."""
    return (match.span() for match in _compile_messages().finditer(text, 0, MAX_LENGTH))


def keep_only(text: str, spans: Iterable[Span]) -> str:
    """Return a text with `***` for each stretch outside the spans, which may overlap."""
    pieces = []
    position = 0
    for start, end in sorted([*spans, (len(text), len(text))]):
        pieces.append(_mask_gap(text[position:start]))
        pieces.append(text[max(start, position) : end])
        position = max(position, end)
    return "".join(pieces)


def _mask_gap(gap: str) -> str:
    """Mask a text, and keep the punctuation around it. A bracket or a quote goes if its partner does."""
    value = gap.strip(_PUNCTUATION)
    if not value:
        return gap
    before, _value, after = gap.partition(value)
    for opening, closing in _PAIRS:
        if closing in value and closing not in after:
            before = before.replace(opening, "")
        if opening in value and opening not in before:
            after = after.replace(closing, "")
    return before + MASK + after


def mask_stored_error(text: str) -> str:
    """Keep only the type and the standard messages of `Type: message`, whose code is not at hand.

    Any other text is returned as it is.
    """
    prefix = _TYPE_PREFIX.match(text)
    return keep_only(text, [prefix.span(), *find_standard_messages(text)]) if prefix else text
