"""Ids of messages."""

from esb.message.ids import derived_uid


def test_a_derived_id_is_the_same_in_every_version() -> None:
    assert derived_uid("claim", "orders", "7") == "65d00e1c-93b4-889d-b5b4-174c7209ad59"
    assert derived_uid("a", "bc") != derived_uid("ab", "c")
