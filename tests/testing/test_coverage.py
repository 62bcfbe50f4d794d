"""Parts that no test exercises, and generated tests."""

import tomllib
from pathlib import Path

import pytest
from support.small_configs import registry, written

from esb.config.loader import load
from esb.errors import ConfigError
from esb.testing.config_tests import Coverage, generated_faults, run_tests
from esb.testing.config_tests.generated_faults import generate_fault_tests

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.bank]
memory = "bank"
do = [{ write = "json" }]
[route.orders]
from = { memory = "orders" }
do = [{ read = "xml", bad = "reply 422" }, { check = "order@1", bad = "reply 422" }]
cases = [
  { name = "big", when = 'decimal(body.Order.Total) > 1000', to = ["bank"] },
  { name = "note", when = 'has(body.Order.Note)', do = [{ log = "{body.Order.Note}" }], to = ["bank"] },
  { name = "rest", otherwise = true, drop = "small" },
]
[[test]]
name = "big"
route = "orders"
given = { text = '<Order id="7"><Total>5000</Total></Order>' }
answers = { bank = ["down", "garbage"] }
expect = { delivered = { bank = 1 } }
"""
CONTRACT = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema">
<xs:element name="Order"><xs:complexType>
<xs:sequence><xs:element name="Total" type="xs:decimal"/><xs:element name="Note" type="xs:string" minOccurs="0"/>
</xs:sequence><xs:attribute name="id" use="required"/></xs:complexType></xs:element></xs:schema>"""


@pytest.fixture
def config_text(tmp_path: Path) -> Path:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.xsd").write_text(CONTRACT)
    return written(tmp_path, CONFIG)


async def test_parts_that_no_test_exercises_are_named(config_text: Path) -> None:
    loaded = load(config_text, registry())
    coverage = Coverage(loaded)
    assert coverage.percent == 0
    await run_tests(loaded, registry(), coverage)
    assert [(item.kind, item.place, item.name) for item in coverage.missing] == [
        ("case", "route orders", "note"),
        ("case", "route orders", "rest"),
        ("step", "route orders, case note", "1 log"),
        ("error", "target bank", "throttled"),
        ("error", "target bank", "auth"),
        ("error", "target bank", "permanent"),
        ("field", "contract order@1", "Order.Note"),
    ]
    assert coverage.percent == pytest.approx(100 * (len(coverage.items) - 7) / len(coverage.items))


@pytest.mark.slow
async def test_generated_tests_cover_the_failures_and_pass(config_text: Path) -> None:
    text, count, _ = await generate_fault_tests(load(config_text, registry()), registry(), "orders", None)
    found = {test["name"].removeprefix("orders: "): test["expect"] for test in tomllib.loads(text)["test"]}
    assert count == len(found)
    assert found["bank is down for an hour"] == {"state": "done", "delivered": {"bank": 1}}
    assert {name for name, expect in found.items() if expect == {"reply": 422}} == {
        "the message ends in the middle",
        "Order is of another kind",
        "Order.Total is missing",
        "Order.Total is of another kind",
        "Order.@id is missing",
    }
    (config_text.parent / "tests").mkdir()
    (config_text.parent / "tests" / "orders-faults.toml").write_text(text)
    results = await run_tests(load(config_text, registry(), include_tests=True), registry())
    assert [result.failures for result in results] == [()] * (count + 1)


@pytest.mark.slow
async def test_the_fields_with_generated_tests_are_limited_and_the_file_says_so(
    config_text: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(generated_faults, "MAX_FIELDS", 2)
    text, _, _ = await generate_fault_tests(load(config_text, registry()), registry(), "orders", None)
    assert "Order.@id is missing" in text
    assert "Order.Total is missing" not in text
    assert "for the first 2 fields" in text


async def test_a_message_that_no_target_gets_is_no_basis_for_generated_tests(config_text: Path) -> None:
    small = b'<Order id="7"><Total>5</Total></Order>'
    with pytest.raises(ConfigError, match="E192"):
        await generate_fault_tests(load(config_text, registry()), registry(), "orders", small)
