"""Each check is a process of its own."""

import sys
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from support import forked


@pytest.fixture(autouse=True, scope="module")
def forked_checks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Only the checks of new plugins start a new Python, and may write bytecode: compiling esb takes longer than a check."""
    python = sys.executable if request.path.stem == "test_new_plugins" else forked.python()
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
        patch.setattr("esb.testing.plugin_checks.process.sys", SimpleNamespace(executable=python))
        yield
