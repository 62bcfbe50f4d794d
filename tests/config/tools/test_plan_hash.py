"""The hash that names a change of the configuration."""

from esb.engine.store.config_changes import plan_hash


def test_the_hash_of_a_plan_changes_with_either_configuration_or_a_destination() -> None:
    plans = [
        plan_hash("a", "b", {}),
        plan_hash("b", "a", {}),
        plan_hash("a", "c", {}),
        plan_hash("a", "b", {"erp": "wms"}),
        plan_hash("a", "b", {"erp": "bank"}),
    ]
    assert len(set(plans)) == len(plans)


def test_the_order_of_destinations_does_not_matter() -> None:
    assert plan_hash("a", "b", {"x": "y", "v": "w"}) == plan_hash("a", "b", {"v": "w", "x": "y"})
