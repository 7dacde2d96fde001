"""The shape of a value: the characters that each of its positions may have in a value like it."""

import re
from dataclasses import dataclass
from functools import cached_property
from math import gcd, prod
from string import ascii_lowercase, ascii_uppercase, digits

MAIL_ADDRESS = re.compile(r"(?<![\w.+%-])\w(?:[\w.+%-]|(?<=\w)'){0,127}+@(?:[\w-]++(?:\.[\w-]++)++|localhost\b)")
UUID = re.compile(r"[\da-f]{8}-?[\da-f]{4}-?([1-8])[\da-f]{3}-?([89ab])[\da-f]{3}-?[\da-f]{12}", re.IGNORECASE)
_DOMAIN = "example.com"  # RFC 2606. Some validators refuse `.test` and `.invalid`
_RESERVED_DOMAIN = re.compile(r"(?:.+\.)?(?:example\.(?:com|net|org)|test|example|invalid|localhost)", re.IGNORECASE)
_SHORTEST_MAILBOX = 3  # characters; a shorter one has too few values
_SHORTEST_MOVED_MAILBOX = 4
_HEXADECIMAL = re.compile(r"(?=.*\d)(?=.*[a-f])[\da-f]{8,}(?:-[\da-f]+)*", re.IGNORECASE)
_NUMBER = re.compile(r"-?([1-9])\d*(?:\.\d+)?([eE][+-]?\d+)?")
_FIXED_START = re.compile(
    r"""[A-Z]+(?=[-_/\#]?\d{3}) | [A-Z]{2,}(?=[-_]\w{4}) | [a-z]+(?=[-_]\d{4})  # the prefix of `ORD-1001`
      | \w+://[^/]*  # another host would be a stranger's
      | \+\d{3}  # the country of a telephone number
      | [1-9](?=\d{9,}$)  # a long number keeps its magnitude
    """,
    re.VERBOSE,
)
# The first and last letters of Cyrillic, Greek, Hebrew, Arabic, Devanagari, Thai, kana, Chinese and Korean.
_SCRIPTS = (
    *((0x410, 0x42F), (0x430, 0x44F), (0x391, 0x3A1), (0x3B1, 0x3C1), (0x5D0, 0x5EA), (0x627, 0x63A)),
    *((0x915, 0x928), (0xE01, 0xE2E), (0x3041, 0x3093), (0x30A1, 0x30F3), (0x4E00, 0x9FA5), (0xAC00, 0xD7A3)),
)
_MAX_VARIED = 64  # characters at the end of a long text


@dataclass(frozen=True)
class Shape:
    """All values like a sample, numbered from 0."""

    sample: str
    alphabets: tuple[str, ...]  # one for each position

    @classmethod
    def of(cls, sample: str) -> Shape:
        list_alphabets = _list_address_alphabets if MAIL_ADDRESS.fullmatch(sample) else _list_alphabets
        return cls(sample, tuple(list_alphabets(sample)))

    @cached_property
    def size(self) -> int:
        """The number of different values."""
        return prod(map(len, self.alphabets))

    @cached_property
    def _stride(self) -> int:
        """A step that visits every value once, and makes consecutive values unlike each other."""
        stride = self.size * 6_180_339_887 // 10**10
        while gcd(stride, self.size) != 1:
            stride += 1
        return stride

    def spell(self, number: int) -> str:
        """Return the value with this number. Any `size` consecutive numbers give different values."""
        rest = number * self._stride % self.size
        characters = []
        for alphabet in self.alphabets:
            rest, index = divmod(rest, len(alphabet))
            characters.append(alphabet[index])
        return "".join(characters)


def is_reserved_address(address: str) -> bool:
    """Return whether a mail address has a domain that nobody can own."""
    return bool(_RESERVED_DOMAIN.fullmatch(address.rpartition("@")[2]))


def _list_address_alphabets(address: str) -> list[str]:
    """Move an address to a reserved domain. Its mailbox grows or shrinks to keep the total length."""
    mailbox, _at, domain = address.rpartition("@")
    length = _SHORTEST_MAILBOX
    if not is_reserved_address(address):
        length = max(len(mailbox) + len(domain) - len(_DOMAIN), _SHORTEST_MOVED_MAILBOX)
        mailbox = mailbox[:length].rstrip(".+-'%")
        domain = _DOMAIN
    mailbox = mailbox.ljust(length, "A" if mailbox.isupper() else "a")
    return [*map(_choose_alphabet, mailbox), "@", *domain]


def _list_alphabets(sample: str) -> list[str]:
    uuid = UUID.fullmatch(sample)
    number = _NUMBER.fullmatch(sample)
    if uuid or (_HEXADECIMAL.fullmatch(sample) and not number and not re.fullmatch(r"[A-F]+\d+", sample)):
        hexadecimal = digits + ("ABCDEF" if sample.isupper() else "abcdef")
        kept = (uuid.start(1), uuid.start(2)) if uuid else ()  # the version and the variant
        return [char if char == "-" or index in kept else hexadecimal for index, char in enumerate(sample)]
    prefix = _FIXED_START.match(sample)
    start = max(prefix.end() if prefix else 0, len(sample) - _MAX_VARIED)
    end = number.start(2) if number and number[2] else len(sample)
    alphabets = [*sample[:start], *map(_choose_alphabet, sample[start:end]), *sample[end:]]
    if number and not start:
        alphabets[number.start(1)] = digits[1:]  # JSON allows no leading zero
    return alphabets


def _choose_alphabet(character: str) -> str:
    """Return the characters of the same kind. Punctuation and accented letters stay as they are."""
    for alphabet in (digits, ascii_lowercase, ascii_uppercase):
        if character in alphabet:
            return alphabet
    for first, last in _SCRIPTS:
        if first <= ord(character) <= last:
            return "".join(map(chr, range(first, last + 1)))
    return character
