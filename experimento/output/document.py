"""The parts of a report, independent of its format: headings, paragraphs, lists and tables of styled text.

A plain `str` is the project's own text, which the terminal and Markdown renderers write unchanged. Wrap text that comes
from a user or another program in `Untrusted`, and each renderer escapes it.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from string import Formatter

from comun.text import SHOWN, clean


@dataclass(frozen=True, slots=True)
class Untrusted:
    """Outside text, which is masked, escaped, and cut at `limit` characters."""

    text: str
    limit: int = SHOWN


@dataclass(frozen=True, slots=True)
class Styled:
    """Text with a style. A renderer ignores the styles that its format lacks."""

    text: "Text"
    bold: bool = False
    code: bool = False
    colour: str = ""
    link: str = ""


Text = str | Untrusted | Styled | Sequence["Text"]  # a sequence is concatenated


@dataclass(frozen=True, slots=True)
class Heading:
    """The title of the blocks that follow."""

    text: Text
    level: int = 2


@dataclass(frozen=True, slots=True)
class Paragraph:
    """Lines that each keep their line break."""

    lines: Sequence[Text]


@dataclass(frozen=True, slots=True)
class Item:
    """A list item with nested items."""

    text: Text
    children: Sequence["Text | Item"] = ()


@dataclass(frozen=True, slots=True)
class Bullets:
    """An unordered list."""

    items: Sequence[Text | Item]


@dataclass(frozen=True, slots=True)
class Table:
    """Rows of cells under column titles."""

    titles: Sequence[Text]
    rows: Sequence[Sequence[Text]]
    align: str = "<"  # `<`, `>` or `^` for each column; the last one repeats
    widths: Sequence[int] = ()  # fixed terminal widths, including the gaps; empty: fit the content

    @property
    def alignments(self) -> str:
        """The alignment of every column."""
        return self.align.ljust(len(self.titles), self.align[-1])[: len(self.titles)]


@dataclass(frozen=True, slots=True)
class Details:
    """Blocks that are collapsed under a title, where the format allows it."""

    title: str
    blocks: "Document"


Block = Heading | Paragraph | Bullets | Table | Details
Document = Sequence[Block]


def join(separator: str, parts: Iterable[Text]) -> Text:
    """Join texts as `str.join` does."""
    return [piece for part in parts for piece in (separator, part)][1:]


def interpolate(template: str, **fields: Text) -> Text:
    """Replace the `{name}` fields of a translated template with texts."""
    return [(literal, fields[name] if name else "") for literal, name, *_format in Formatter().parse(template)]


def to_plain(text: Text) -> str:
    """Return the text without styles."""
    if isinstance(text, str):
        return text
    if isinstance(text, Untrusted):
        return clean(text.text, text.limit)
    return to_plain(text.text) if isinstance(text, Styled) else "".join(map(to_plain, text))
