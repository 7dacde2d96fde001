"""The parts of a report, independent of its format: an answer, sections, lists and tables of styled text.

Build one document per report, with its `Answer` first. `terminal`, `markdown` and `html` each render it. A page opens
with the answer. A terminal prints it last, because the last lines are those that stay on the screen.

A plain `str` is the project's own text. The terminal and Markdown renderers write it unchanged, and the HTML renderer
escapes it and shows `backticks` as code. Wrap text that comes from a user or another program in `Untrusted`, and each
renderer escapes it.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum
from string import Formatter

from comun.text import SHOWN, clean


class Tone(StrEnum):
    """Whether something is good news. Each tone has a sign as well as a colour, for readers who cannot see colour."""

    GOOD = "met"
    BAD = "not_met"
    UNSURE = "inconclusive"
    BROKEN = "broken"  # worse than a missed requirement: data was lost or duplicated
    NEUTRAL = "neutral"

    @property
    def sign(self) -> str:
        return _LOOKS[self][0]

    @property
    def colour(self) -> str:
        """The name of a terminal colour; empty for the default one."""
        return _LOOKS[self][1]


_LOOKS = {
    Tone.GOOD: ("✓", "green"),
    Tone.BAD: ("✕", "red"),
    Tone.UNSURE: ("≈", "yellow"),
    Tone.BROKEN: ("!", "red"),
    Tone.NEUTRAL: ("·", ""),
}


@dataclass(frozen=True, slots=True)
class Untrusted:
    """Outside text, which is masked, escaped, and cut at `limit` characters."""

    text: str
    limit: int = SHOWN
    has_code: bool = False  # it is one of our sentences with outside values in it, and its `backticks` enclose code


@dataclass(frozen=True, slots=True)
class Styled:
    """Text with a style. A renderer ignores the styles that its format lacks."""

    text: Text
    bold: bool = False
    code: bool = False
    colour: str = ""
    link: str = ""


@dataclass(frozen=True, slots=True)
class Marked:
    """Text after the sign of its tone, in the tone's colour."""

    tone: Tone
    text: Text


@dataclass(frozen=True, slots=True)
class Moment:
    """A point in time. A page with a script replaces `text` with the time in the reader's zone."""

    microseconds: int
    text: str
    has_date: bool = False


Text = str | Untrusted | Styled | Marked | Moment | Sequence["Text"]  # a sequence is concatenated


@dataclass(frozen=True, slots=True)
class Heading:
    """The title of the blocks that follow."""

    text: Text
    level: int = 2


class Emphasis(Enum):
    """How much a paragraph stands out on a page. The values are CSS classes."""

    NORMAL = "line"
    NOTE = "small"  # small print
    WARNING = "warning"
    ALARM = "alarm"
    FIGURE = "figure"  # one large number


@dataclass(frozen=True, slots=True)
class Paragraph:
    """Lines that each keep their line break."""

    lines: Sequence[Text]
    emphasis: Emphasis = Emphasis.NORMAL


@dataclass(frozen=True, slots=True)
class Listing:
    """Lines of somebody's source code, by their numbers. Only a page shows the caption."""

    caption: str
    lines: Mapping[int, str]
    marked: int  # the number of the line that matters

    def format_lines(self) -> list[str]:
        """Return the cleaned lines with their numbers, as in `> 49 | charge.delay(order_id)`."""
        digits = len(str(max(self.lines, default=0)))
        return [
            f"{'>' if number == self.marked else ' '} {number:{digits}} | {clean(line, 200)}"
            for number, line in self.lines.items()
        ]


@dataclass(frozen=True, slots=True)
class Item:
    """A list item with nested items. With a tone, it is a line of a checklist, and its children explain it."""

    text: Text
    children: Sequence[Text | Item | Listing] = ()
    tone: Tone | None = None


@dataclass(frozen=True, slots=True)
class Bullets:
    """An unordered list."""

    items: Sequence[Text | Item | Listing]


@dataclass(frozen=True, slots=True)
class Steps:
    """Things that happen in order, drawn along a line. An item with a tone is an outcome at that point."""

    items: Sequence[Item]


@dataclass(frozen=True, slots=True)
class Facts:
    """Pairs of a title and its value."""

    rows: Sequence[tuple[Text, Text]]


@dataclass(frozen=True, slots=True)
class Code:
    """Lines to copy, such as a command. No renderer wraps or indents them."""

    text: str
    language: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """Rows of cells under column titles. A page shows no header if every title is empty."""

    titles: Sequence[Text]
    rows: Sequence[Sequence[Text]]
    align: str = "<"  # `<`, `>` or `^` for each column; the last one repeats
    widths: Sequence[int] = ()  # fixed terminal widths, including the gaps; empty: fit the content
    is_prose: bool = False  # cells hold sentences: they wrap, and a phone shows each row as a list
    minor: Collection[int] = ()  # indexes of the columns that a phone hides, and a terminal if they do not fit

    @property
    def alignments(self) -> str:
        """The alignment of every column."""
        return self.align.ljust(len(self.titles), self.align[-1])[: len(self.titles)]


@dataclass(frozen=True, slots=True)
class Details:
    """Blocks that are collapsed under a title, where the format allows it."""

    title: str
    blocks: Document


@dataclass(frozen=True, slots=True)
class Section:
    """Blocks under a title. A page shows a top-level section as a card. A section without blocks is left out."""

    title: Text
    blocks: Document
    tone: Tone | None = None
    anchor: str = ""  # for links to `#anchor`


@dataclass(frozen=True, slots=True)
class Columns:
    """Sections that a wide page shows side by side."""

    sections: Sequence[Section]


@dataclass(frozen=True, slots=True)
class Answer:
    """What a report concludes, and the few blocks that a reader needs in order to act on it."""

    tone: Tone
    headline: Text
    blocks: Document = ()
    label: str = ""  # precedes the headline in a terminal, such as "Verdict: "
    subject: Text = ""  # follows the headline in Markdown, which has no header to name what was judged


@dataclass(frozen=True, slots=True)
class Drawing:
    """A chart, which only a page shows. `draw` returns its HTML as `Markup`, and only the HTML renderer calls it."""

    draw: Callable[[], str]


@dataclass(frozen=True, slots=True)
class OnPage:
    """Blocks that only a page has room for, and the short form that the terminal and Markdown show instead."""

    blocks: Document
    otherwise: Document = ()


Block = (
    (Heading | Paragraph | Bullets | Steps | Facts | Code | Listing | Table | Drawing)
    | (Details | Section | Columns | Answer | OnPage)  # these contain other blocks
)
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
    if isinstance(text, Moment):
        return text.text
    if isinstance(text, Marked):
        return f"{text.tone.sign} {to_plain(text.text)}"
    return to_plain(text.text) if isinstance(text, Styled) else "".join(map(to_plain, text))


def to_item(entry: Text | Item) -> Item:
    """Return a list entry as an item."""
    return entry if isinstance(entry, Item) else Item(entry)


def mark(tone: Tone | None, text: Text) -> Text:
    """Return the text with the sign of its tone, if it has one."""
    return text if tone is None else Marked(tone, text)


def flatten(document: Document) -> list[Block]:
    """Return the blocks that a text format shows: no drawings, no columns, and the short form of each `OnPage`."""
    blocks: list[Block] = []
    for block in document:
        if isinstance(block, OnPage | Columns):
            blocks += flatten(block.otherwise if isinstance(block, OnPage) else block.sections)
        elif not isinstance(block, Drawing):
            blocks.append(block)
    return blocks
