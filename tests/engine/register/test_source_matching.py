"""A source keeps its number through the changes of `from`."""

import pytest

from esb.config.specs.fingerprints import Marks
from esb.engine.register.matching import Register, find_renumbered, match, merge


def marks(word: str) -> Marks:
    """The first letter is the address, and the rest are other options. Capitals are sources of another kind."""
    kind = "http" if word.isupper() else "sql"
    return Marks(kind, settings=word, options=word, address=word[0], other_options=kind + word[1:])


def after(history: str) -> Register:
    register = Register()
    for sources in history.split(">"):
        wanted = {"orders": [marks(word) for word in sources.split()]}
        register = match(register, wanted)
        assert match(register, wanted) == register, "a second worker would get another result"
    return register


@pytest.mark.parametrize(
    ("history", "numbers"),
    [
        ("a b > b", (1,)),
        ("a > b a", (1, 0)),
        ("a b > b a", (1, 0)),
        ("a b > b c", (1, 2)),
        ("a b > a > a c", (0, 2)),
        ("a b > b > a b", (0, 1)),
        ("a1 b > b > b a2", (1, 2)),
        ("a b1 > b2", (1,)),
        ("a1 a2 > a2 a3", (1, 2)),
        ("a1 a2 > a3", (2,)),
        ("a a > b a a", (2, 0, 1)),
        ("a b > c d", (0, 1)),
        ("a > b H", (0, 1)),
        ("a > b c", (1, 2)),
        ("a1 > b1 c2", (0, 1)),
        ("a1 > c2 b1", (1, 2)),
        ("a1 b2 > c1", (0,)),
        ("a1 b1 > c1", (2,)),
    ],
)
def test_no_source_gets_the_number_of_another(history: str, numbers: tuple[int, ...]) -> None:
    assert after(history).sources["orders"].numbers == numbers


@pytest.mark.parametrize(("own", "group"), [("b", "a b > b"), ("b a", "a b")])
def test_the_numbers_of_the_group_replace_those_that_a_node_chose_alone(own: str, group: str) -> None:
    assert merge(after(own), after(group)) == after(group)
    assert find_renumbered(after(own), after(group)) == {"orders"}


def test_a_node_keeps_its_own_addresses() -> None:
    assert merge(after("a b"), after("c d")) == after("a b")
