"""Each check is a process of its own."""

import pytest


@pytest.fixture(autouse=True)
def keep_bytecode(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without it each of these processes compiles esb, which takes longer than its check."""
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
