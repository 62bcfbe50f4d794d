"""Each check is a process of its own."""

from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True, scope="module")
def keep_bytecode() -> Iterator[None]:
    """Without it each of these processes compiles esb, which takes longer than its check."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
        yield
