"""Load the files of `templates/` with Jinja, and cache their bytecode."""

from contextlib import suppress
from pathlib import Path

from jinja2 import Environment, FileSystemBytecodeCache, FileSystemLoader, StrictUndefined
from jinja2.bccache import Bucket

from comun.i18n.language import current
from comun.installation import IS_INSTALLED

_TEMPLATES = Path(__file__).resolve().parent / "templates"


class _BytecodeCache(FileSystemBytecodeCache):
    """A template bytecode cache in `__pycache__`. If that is not writable, each process compiles the templates.

    Each language has its own entries, because constants such as `{{ 0.95 | percent }}` are formatted at compile time.
    """

    def __init__(self) -> None:
        super().__init__(str(_TEMPLATES / "__pycache__"), f"{current()}-%s.jinja")

    def dump_bytecode(self, bucket: Bucket) -> None:
        with suppress(OSError):
            Path(self.directory).mkdir(exist_ok=True)
            super().dump_bytecode(bucket)


def make_base_environment() -> Environment:
    """Return an environment that finds the templates, without the pages' filters and globals."""
    return Environment(
        loader=FileSystemLoader(_TEMPLATES),
        bytecode_cache=None if IS_INSTALLED else _BytecodeCache(),  # an installed package is never written to
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        keep_trailing_newline=True,
    )
