"""The manual's generated tables agree with the code, in both languages."""

import pytest

from comun.i18n.language import use_language
from experimento.supervision import shipped_code
from tools import reference

TEXT = {"en": "a text", "es": "un texto"}


@pytest.mark.parametrize("language", reference.FOLDERS)
def test_every_table_is_in_one_page_and_up_to_date(language: str) -> None:
    pages = reference.render_pages(language)
    names = [found[2] for text in pages.values() for found in reference.GENERATED.finditer(text)]
    assert sorted(names) == sorted(reference.TABLES)
    assert [page.name for page, text in pages.items() if page.read_text(encoding="utf-8") != text] == [], "make tables"


@pytest.mark.extended  # so that a student's own edit does not fail `make test`
def test_the_digests_of_the_roles_code_are_up_to_date() -> None:
    assert shipped_code.DIGESTS.read_text(encoding="utf-8") == shipped_code.render_digests(), "make tables"
    assert shipped_code.ORIGINALS.read_text(encoding="utf-8") == shipped_code.render_originals(), "make tables"


@pytest.mark.parametrize(
    ("texts", "error"),
    [
        ({"a": TEXT}, r"missing \['b'\]"),
        ({"a b": TEXT, "c": TEXT}, r"leftover \['c'\]"),
        ({"a": TEXT, "b": {"en": "a text"}}, "b has no description in es"),
    ],
)
def test_a_missing_leftover_or_untranslated_description_is_refused(texts: reference.Descriptions, error: str) -> None:
    with use_language("es"), pytest.raises(ValueError, match=error):
        list(reference.list_rows({"a": "", "b": ""}, texts, {"b": "a docstring"}))
