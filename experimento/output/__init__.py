"""One document model, and one renderer per format.

To add a markup format, write a module here whose `render` takes a document, and add a row to `MARKUP_FORMATS`. `report`
and `compare` then offer it.
"""

from collections.abc import Callable

from experimento.output import markdown
from experimento.output.document import Document

MARKUP_FORMATS: dict[str, Callable[[Document], str]] = {
    "markdown": markdown.render,
}
