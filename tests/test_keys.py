"""Keys with ids."""

import pytest

from esb.errors import SecretMissing
from esb.keys import parse_keys

NEW, OLD = "n" * 32, "o" * 44


@pytest.mark.parametrize("text", [f"{NEW}\n{OLD}", f" {NEW} \r\n\r\n{OLD}\r\n", f"{NEW}, {OLD}"])
def test_the_first_key_is_the_current_one_and_an_id_stays_with_its_key(text):
    keys, old = parse_keys(text, "secret:k"), parse_keys(OLD, "secret:other").current
    assert keys.current == parse_keys(NEW, "secret:k").current != old
    assert keys.find(old.id) == old
    assert keys.find("00000000") is None


def test_each_purpose_has_its_own_key_and_none_is_printed():
    key = parse_keys(NEW, "secret:k").current
    assert len({key.derive("bodies"), key.derive("search"), key.material}) == 3
    assert NEW not in repr(key)


@pytest.mark.parametrize("text", ["hunter2", f"{NEW}\nhunter2", ","])
def test_a_short_key_is_refused_and_not_shown(text):
    with pytest.raises(SecretMissing, match='secret "k": a key needs at least 32') as caught:
        parse_keys(text, "secret:k")
    assert "hunter2" not in str(caught.value)
