from tests.acceptance.conftest import pytest_itemcollected

__all__ = ["pytest_itemcollected"]
