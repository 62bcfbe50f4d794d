"""Groups of items, by a key or by their number."""

from esb.groups import batched, first_of_each, group_by


def test_groups_and_members_keep_the_order_of_unsorted_items():
    assert list(group_by(["zz", "b", "aa"], len).items()) == [(2, ["zz", "aa"]), (1, ["b"])]
    assert first_of_each(["zz", "b", "aa"], len) == ["zz", "b"]


def test_no_batch_is_empty_and_only_the_last_is_shorter():
    assert [list(batched(text, 2)) for text in ("", "ab", "abc")] == [[], ["ab"], ["ab", "c"]]
