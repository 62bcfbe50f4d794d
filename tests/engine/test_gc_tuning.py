"""The garbage collector of a running bus skips the objects of the configuration."""

import gc
import sys
import weakref
from collections.abc import Iterator

import pytest

from esb.engine import process_memory
from esb.engine.process_memory import BUILDS_PER_CHECK, FrozenGarbage, building_config, tune_gc

pytestmark = pytest.mark.slow


@pytest.fixture
def settled(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(process_memory, "_frozen_garbage", FrozenGarbage())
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
def test_garbage_of_a_build_is_not_frozen() -> None:
    with building_config():
        left = weakref.ref(Cycle())
    assert left() is None


@pytest.mark.usefixtures("settled")
def test_frozen_cycles_are_collected_when_the_process_has_grown_and_only_then() -> None:
    garbage = FrozenGarbage()

    def check() -> None:
        for _ in range(BUILDS_PER_CHECK):
            garbage.collect_if_grown()

    with building_config():
        cycle = Cycle()
    left = weakref.ref(cycle)
    del cycle
    check()
    check()
    assert left() is not None
    with building_config():
        cycle = Cycle()
        cycle.load = [object() for _ in range(sys.getallocatedblocks() // 20)]
    del cycle
    check()
    assert left() is None
