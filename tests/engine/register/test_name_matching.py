"""Which stored name a route or target gets after each sequence of changes."""

from random import Random

import pytest

from esb.engine.register.name_matching import Namings, find_misnamed, match_names, merge_names


def parse(text: str) -> dict[str, str | None]:
    """`b<a` is the part b with `was = "a"`. A text in brackets only makes the file another one."""
    parts = [word.partition("<") for word in text.split() if not word.startswith("(")]
    return {name: was or None for name, _, was in parts}


def list_stored(known: Namings, text: str) -> dict[str, str]:
    by_name = {naming.name: stored for stored, naming in known.items()}
    assert len(by_name) == len(known)
    return {name: by_name[name] for name in parse(text)}


def run(history: str) -> Namings:
    known: Namings = {}
    ran: dict[str, dict[str, str]] = {}
    for text in history.split(", "):
        known = match_names(known, parse(text), ran.get(text, {}))
        # The next worker finds the result of the first one, and so does the next edit of another line.
        assert match_names(known, parse(text), ran.get(text, {})) == known, history
        assert match_names(known, parse(text)) == known, history
        ran[text] = list_stored(known, text)
    return known


@pytest.mark.parametrize(
    ("history", "stored"),
    [
        ("a, b", "b"),
        ("a, b, a (edited)", "a"),
        ("a, b<a", "a"),
        ("a, b<a, b", "a"),
        ("a, x, b<a", "a"),
        ("a, b<a, a", "a"),
        ("a, b<a, a (edited)", "a"),
        ("a, b<a, a<b", "a"),
        ("b<a", "b"),
        ("b<a a, b<a a (edited)", "b a"),
        ("a, b, b<a", "a"),
        ("a, b<typo, b<a", "a"),
        ("a, b, b<a, b", "a"),
        ("a, b, b<a, c<b b", "a b--3"),
        ("a b, b<a, a b", "a b"),
        ("a, b<a a", "a a--2"),
        ("a, b<a, b a", "a a--2"),
        ("a, b<a a, a", "a"),
        ("a, b<a a, a (edited)", "a--2"),
        ("a, b<a a, a, b<a a (edited)", "a a--2"),
        ("a, b<a, c<b", "a"),
        ("a, b<a, c<a", "a"),
        ("a, c<b", "c"),
        ("a, b<a, b c<a", "a c"),
        ("a b, t<a a<b, b<t a<b", "a b"),
        ("a b, t<a a<b, b<t a, t<b b<a, a<t b", "a b"),
        (f"{'a' * 48}, b<{'a' * 48} {'a' * 48}", f"{'a' * 48} {'a' * 45}--2"),
    ],
)
def test_the_last_file_gets_these_stored_names(history: str, stored: str) -> None:
    assert list(list_stored(run(history), history.split(", ")[-1]).values()) == stored.split()


def draw_file(random: Random, share_with_was: float) -> str:
    names = random.sample("abcde", 5)
    count = random.randint(1, 4)
    pairs = zip(names[:count], names[random.randint(1, 5 - count) :], strict=False)
    return " ".join(f"{name}<{was}" if random.random() < share_with_was else name for name, was in pairs)


@pytest.mark.parametrize("count", [50, pytest.param(3000, marks=pytest.mark.soak)])
def test_names_stay_unique_and_a_second_match_changes_nothing(count: int) -> None:
    for random in map(Random, range(count)):
        files = [draw_file(random, 0.4) for _ in range(4)]
        known = run(", ".join(random.choices(files, k=8)))
        assert merge_names(known, known) == known


def test_without_was_each_stored_name_is_the_written_one() -> None:
    random = Random(0)
    known = run(", ".join(draw_file(random, 0) for _ in range(50)))
    assert all(naming.name == stored and not naming.former for stored, naming in known.items())


def test_only_a_node_that_has_another_stored_name_is_misnamed() -> None:
    group = run("a, b<a")
    assert find_misnamed(run("a"), group) == []
    assert find_misnamed(group, run("b")) == []
    assert find_misnamed(run("b"), group) == ["b"]
    assert merge_names(run("b"), group)["a"] == group["a"]
