"""The pages that explain error codes: docs/reference/errors, shipped with the package."""

import re
from functools import lru_cache
from pathlib import Path

_PACKAGE = Path(__file__).parents[2]
MANUAL = (_PACKAGE if (_PACKAGE / "docs").is_dir() else _PACKAGE.parent) / "docs"
"""The folder of the manual: inside the package in a wheel, beside it in the source tree."""


def read_error_page(code: str) -> str | None:
    """The page of an error code as text; None when there is none."""
    if not re.fullmatch(r"[A-Z]\d{3}", code):
        return None
    page = MANUAL / "reference" / "errors" / f"{code}.md"
    return page.read_text("utf-8") if page.is_file() else None


@lru_cache
def code_title(code: str) -> str:
    """The title of an error code's page; the code itself if it has no page."""
    page = read_error_page(code)
    return code if page is None else page.partition("\n")[0].removeprefix(f"# {code} ")
