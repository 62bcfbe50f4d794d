"""Groups of items by a key."""

from esb.groups import first_of_each, group_by


def test_groups_and_members_keep_the_order_of_unsorted_items():
    assert list(group_by(["zz", "b", "aa"], len).items()) == [(2, ["zz", "aa"]), (1, ["b"])]
    assert first_of_each(["zz", "b", "aa"], len) == ["zz", "b"]
