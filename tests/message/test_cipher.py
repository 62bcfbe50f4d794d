"""Single values are sealed with the current key, and opened with each key."""

import os
import warnings

import pytest

from esb.errors import StoreCorrupt
from esb.keys import parse_keys
from esb.message.cipher import BYTES_PREFIX, NO_CIPHER, NONCE_BYTES, KeyedCipher

OLD, NEW = "o" * 32, "n" * 32


def cipher(*keys: str) -> KeyedCipher:
    return KeyedCipher(parse_keys(",".join(keys), "key"))


def test_a_sealed_value_is_not_readable_and_differs_each_time():
    own = cipher(OLD)
    first, second = own.seal(b"Jane Roe"), own.seal(b"Jane Roe")
    assert first != second
    assert b"Jane" not in first
    assert len(first) == BYTES_PREFIX + NONCE_BYTES + 8 + 16
    assert own.open(first) == own.open(second) == b"Jane Roe"
    assert own.seal_text("Jäne\0") != own.seal_text("Jäne\0")
    assert own.open_text(own.seal_text("Jäne\0")) == "Jäne\0"


def test_an_older_key_opens_its_values_and_finds_its_index():
    old, both = cipher(OLD), cipher(NEW, OLD)
    assert both.open(old.seal(b"x")) == b"x"
    assert both.open_text(old.index("x")) == "x"
    assert both.index_forms("x") == [cipher(NEW).index("x"), old.index("x"), "x"]


def test_plain_and_empty_values_pass():
    own = cipher(OLD)
    assert [own.open(b"plain"), own.open_text("plain")] == [b"plain", "plain"]
    assert [own.seal(None), own.seal(b""), own.seal_text(""), own.index(None)] == [None, b"", "", None]
    assert [NO_CIPHER.seal(b"x"), NO_CIPHER.index("x"), NO_CIPHER.index_forms("x")] == [b"x", "x", ["x"]]


def test_a_changed_value_is_refused():
    own = cipher(OLD)
    with pytest.raises(StoreCorrupt):
        own.open(own.seal(b"100") + b"0")
    with pytest.raises(StoreCorrupt):
        own.open_text(own.index("100")[:-8])


def test_a_forked_process_does_not_repeat_a_nonce():
    own, (read, write) = cipher(OLD), os.pipe()
    with warnings.catch_warnings(action="ignore"):  # of threads that other tests have started
        child = os.fork()
    if child == 0:
        os.write(write, own.seal(b"x"))
        os._exit(0)
    os.waitpid(child, 0)
    assert os.read(read, 100) != own.seal(b"x")
    os.close(read)
    os.close(write)
