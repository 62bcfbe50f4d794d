"""The garbage collector of a running bus skips the objects of the configuration."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator

import pytest

from esb.engine.process_memory import building_config, tune_gc

pytestmark = pytest.mark.slow


@pytest.fixture
def settled() -> Iterator[None]:
    before = gc.get_threshold()
    tune_gc()
    yield
    gc.set_threshold(*before)


def looked_at(thing: object) -> bool:
    return any(item is thing for item in gc.get_objects())


@pytest.mark.usefixtures("settled")
def test_lasting_objects_are_frozen_and_garbage_is_collected_first() -> None:
    with building_config():
        config = [[]]
        assert not gc.isenabled()
    assert (gc.isenabled(), looked_at(config)) == (True, False)
    refused: list[object] = []
    with pytest.raises(ValueError, match="wrong"), building_config():
        refused.append([])
        raise ValueError("wrong")
    assert (gc.isenabled(), looked_at(refused[0])) == (True, True)


def test_a_process_that_only_uses_the_bus_keeps_its_collector_as_it_is() -> None:
    with building_config():
        config = [[]]
        assert gc.isenabled()
    assert looked_at(config)


class Cycle:
    def __init__(self) -> None:
        self.itself = self


@pytest.mark.usefixtures("settled")
def test_a_cycle_that_was_alive_at_a_reload_is_freed_later() -> None:
    with building_config():
        cycle = Cycle()
    left = weakref.ref(cycle)
    del cycle
    with building_config():
        pass
    assert left() is None
