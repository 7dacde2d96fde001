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


def markup_renderers(build_document: Callable[..., Document]) -> dict[str, Callable[..., str]]:
    """Return, by format name, a function that builds a document from its arguments and renders it."""

    def compose(render: Callable[[Document], str]) -> Callable[..., str]:
        return lambda *args, **kwargs: render(build_document(*args, **kwargs))

    return {name: compose(render) for name, render in MARKUP_FORMATS.items()}
