"""Edits a table in the store of a running bus, as a user of the web page would."""

import re
from collections.abc import Callable


def edit_table(esb: Callable[[str], str], arguments: str) -> None:
    """Applies the change that `esb tables edit ARGUMENTS` drafts."""
    (draft,) = set(re.findall(r"\b[0-9a-f]{12}\b", esb(f"tables edit {arguments}")))
    esb(f"tables apply {draft} --why test --yes")
