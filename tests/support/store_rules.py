"""A pytest plugin that checks the invariants of every store that a test closes in its own process. A test that writes
rows by hand, or damages its store, has the mark `damages_store`."""

import pytest
from support.store_invariants import find_broken_rules

from esb.engine.store import opening


def pytest_configure(config):
    config.addinivalue_line("markers", "damages_store: the test leaves a store that breaks its invariants")


@pytest.fixture(autouse=True)
def stores_keep_their_rules(request):
    broken, mark_clean_end = [], opening.mark_clean_end

    def check_and_mark(transaction):
        broken.extend(find_broken_rules(transaction.db))
        mark_clean_end(transaction)

    with pytest.MonkeyPatch.context() as patch:
        if not request.node.get_closest_marker("damages_store"):
            patch.setattr(opening, "mark_clean_end", check_and_mark)
        yield
    assert not broken
