"""Which topics a subscription gets."""

import pytest

from esb.message.topic_names import is_topic_name, is_topic_pattern, topic_matches


@pytest.mark.parametrize(
    ("pattern", "gets", "leaves"),
    [
        ("order.created", "order.created", "order order.created.eu order.paid"),
        ("order.*", "order.created order.paid", "order order.created.eu invoice.paid"),
        ("*.created", "order.created invoice.created", "created order.eu.created order.paid"),
        ("order.#", "order order.created order.created.eu", "invoice.created orders"),
        ("#.eu", "eu order.eu order.created.eu", "order order.eu.late"),
        ("order.#.eu.*", "order.eu.1 order.created.late.eu.1", "order.eu order.1.eu"),
        ("#", "order order.created.eu", ""),
    ],
)
def test_a_star_is_one_word_and_a_hash_any_number_of_them(pattern: str, gets: str, leaves: str) -> None:
    assert is_topic_pattern(pattern)
    assert [name for name in gets.split() if not topic_matches(pattern, name)] == []
    assert [name for name in leaves.split() if topic_matches(pattern, name)] == []


def test_a_name_is_words_with_dots_between() -> None:
    assert [text for text in ("order", "order.created-2", "a_b.c") if not is_topic_name(text)] == []
    assert [
        text for text in ("", "order.", ".order", "order..x", "order.*", "Order", "a" * 121) if is_topic_name(text)
    ] == []
    assert not is_topic_pattern("order.cre*")
