"""A group of routes keeps its store, whatever happens to its name and to the number of workers (R27)."""

from pathlib import Path

import pytest
from support.small_configs import registry, written

from esb.config.loader import load
from esb.config.model import Config
from esb.engine.register.owners import Owners, OwningStores, group_owner
from esb.engine.register.placing import allow_join, derive_from_hashes, keep_stores, list_groups, place_routes

DAY = 86_400.0
TARGETS = "abcdefgh"
HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.plain]\nmemory = "plain"\n' + "".join(
    f'[target.{name}]\nmemory = "{name}"\norder_by = "all"\n' for name in TARGETS
)
OF_WORKER = {group_owner(f"target {name}", 2): name for name in TARGETS}


def route(name: str, *targets: str, more: str = "") -> str:
    return f'[route.{name}]\nfrom = {{ memory = "{name}" }}\nto = {list(targets)}\n{more}\n'


def loaded(folder: Path, *routes: str) -> Config:
    return load(written(folder, HEAD + "".join(routes)), registry())


def placed(owners: Owners, config: Config, count: int = 2, now: float = 0.0) -> Owners:
    result = place_routes(owners, config, count, now)
    assert place_routes(result, config, count, now + 1) == result, "a second call changes nothing"
    return result


@pytest.mark.parametrize("count", [1, 2, 5])
def test_added_targets_and_routes_go_to_the_store_of_their_group(tmp_path: Path, count: int) -> None:
    owners = placed(Owners(), loaded(tmp_path, route("orders", "h")))
    store = group_owner("target h", 2)
    for name in TARGETS[:-1]:
        after = placed(owners, loaded(tmp_path, route("orders", "h", name), route("notes", name)), count)
        assert after.find_stores(["orders", "notes"]) == {"orders": store, "notes": store}


def test_a_removed_route_finds_its_store_again(tmp_path: Path) -> None:
    config = loaded(tmp_path, route("orders", OF_WORKER[2]))
    without = placed(placed(Owners(), config), loaded(tmp_path, route("other", "plain")), count=1)
    assert placed(without, config, count=1).routes["orders"].place == OwningStores(2)
    assert placed(keep_stores(without, [1]), config, count=1).routes["orders"].place == OwningStores(1)


def test_a_former_spread_is_known_for_the_longest_once_for(tmp_path: Path) -> None:
    long = loaded(tmp_path, route("orders", "plain", more='once = "{header.id}"\nonce_for = "200d"'))
    short = loaded(tmp_path, route("orders", "plain", more='once = "{header.id}"\nonce_for = "1d"'))
    owners = placed(placed(placed(Owners(), long), short), short, count=3, now=DAY)
    [former] = owners.routes["orders"].former
    assert (former.place, former.keys_until) == (OwningStores(count=2), 201 * DAY)
    assert placed(owners, short, count=3, now=202 * DAY).routes["orders"].former == ()
    back = placed(owners, short, count=2, now=2 * DAY)
    assert [item.place for item in back.routes["orders"].former] == [OwningStores(count=3)]


def test_a_join_keeps_the_store_with_the_state_of_a_route(tmp_path: Path) -> None:
    config = loaded(tmp_path, route("orders", "a", "b", more='order_by = "{header.id}"'))
    owners = Owners(resources={"target a": 1, "target b": 1, "route orders": 2})
    assert set(placed(owners, config).resources.values()) == {2}


def test_an_upgrade_moves_no_route_out_of_its_store_until_that_is_allowed(tmp_path: Path) -> None:
    orders = route("orders", OF_WORKER[2])
    notes = route("notes", OF_WORKER[1], more=f'do = [{{ tap = "{OF_WORKER[2]}" }}]')
    config = loaded(tmp_path, orders, notes)
    owners = placed(derive_from_hashes(config, 2, has_mark=False), config)
    assert owners.find_stores(config.routes) == {"orders": 2, "notes": 1}
    [group] = list_groups(config)
    joined = placed(allow_join(owners, group), config)
    assert len(set(joined.find_stores(config.routes).values())) == 1
    assert not joined.apart
