"""A cell of a row stays within its part of an address."""

import pytest

from esb.config.sections.rows.cell_addresses import check_addresses


@pytest.mark.parametrize(
    ("text", "right", "wrong"),
    [
        ("GET http://${a}.example.org/x", "north a.b-1", "b.test/?x= b.test# b? u@b b:1 b\\ b%2f b\uff0f"),
        ("https://example.org${a}", "/x/y", "@b.test/ .b.test anic :81 /x?y"),
        ("${base}${a}", "/x", "@b.test/ .b.test"),
        ("{var.base}${a}", "/x", "@b.test/ .b.test"),
        ("https://erp${a}:81/x", "1 -north", ".b.test /x"),
        ("https://example.org:${a}/x", "81", "1@b.test"),
        ("https://${a}/x", "b.test b.test:81 [::1]:81", "b.test/y u@b.test"),
        ("${a}://example.org", "https", "http://b.test/"),
        ("sftp://${a}@example.org/in", "ann.b", "u@b.test/"),
        ("postgresql://${a}.example.org/db", "north", "b.test,c"),
        ("postgresql://example.org/${a}", "db", "db?host=b.test"),
        ("https://example.org/x/${a}/y", "a/b a@b", "%2e%2e a# a?"),
        ("https://example.org/?x=${a}&y=1", "a/b?", "1&y=2 1#"),
        ("${a}.example.org:9092", "north", "b.test:1,c"),
        ("${a}@example.org", "ann+b", "a@b.test,c"),
        ("Driver=x;Database=${a};Server=example.org", "db", "db;Server=b.test"),
        ("${a}", "https://b.test/?x", ""),
        ("${a}/orders", "https://b.test", ""),
        ("Orders of ${a}, see https://example.org", "A&B?", ""),
    ],
)
def test_a_field_stays_within_its_part(text: str, right: str, wrong: str) -> None:
    route = {"from": {"poll": text}}
    base = {"base": "https://example.org"}
    values = f"{right} {wrong}".split()
    refused = [value for value in values if list(check_addresses(route, {**base, "a": value}, ["a"], base))]
    assert refused == wrong.split()


@pytest.mark.parametrize("key", ["path", "poll"])
def test_a_field_stays_within_its_part_behind_a_connection(key: str) -> None:
    route = {"from": {"connection": "erp", key: "/orders?shop=${a}"}}
    faults = [list(check_addresses(route, {"a": value}, ["a"], {}, ["poll"])) for value in ("1", "1&all=1")]
    assert list(map(len, faults)) == [0, 1]
