"""A lookup finds a row by its key, and says at the line and column of its file what is wrong there."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import find_problems

from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.affected_routes import affected_routes
from esb.config.tools.diff import compare_configs
from esb.errors import MessageError, MissingField, Problem
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
unmatched = "park"
[target.erp]
memory = "erp"
[lookup.products]
csv = "products.csv"
key = "sku"
types = { price = "decimal", stock = "int", active = "bool" }
[route.orders]
from = { memory = "in" }
cases = [{ name = "known", when = 'lookup("products", "A-1").active', to = ["erp"] }]
"""
PRODUCTS = "sku,name,price,stock,active\nA-1,Bolt,1.10,7,true\n7,Nut,,0,false\n"
FILLED = PRODUCTS.replace("Nut,,", "Nut,2,")


def written(folder: Path, products: str | bytes = PRODUCTS, table: str = CONFIG) -> Path:
    (folder / "lookups").mkdir(exist_ok=True)
    (folder / "lookups" / "products.csv").write_bytes(products if isinstance(products, bytes) else products.encode())
    (folder / "routes.toml").write_text(table)
    return folder / "routes.toml"


def config_of(folder: Path, **given: Any) -> Config:
    return load(written(folder, **given), REGISTRY)


def found(folder: Path, **given: Any) -> list[Problem]:
    return find_problems(written(folder, **given), REGISTRY)


def output(problems: list[Problem]) -> list[str]:
    return [f"{Path(item.file or '').name}:{item.line}:{item.column} {item.code}" for item in problems]


def test_a_row_is_found_by_its_key_with_the_types_of_its_columns(tmp_path: Path) -> None:
    products = config_of(tmp_path).lookups["products"]
    bolt = {"sku": "A-1", "name": "Bolt", "price": Decimal("1.10"), "stock": 7, "active": True}
    assert products.find("A-1") == bolt
    assert products.find(7) == {"sku": "7", "name": "Nut", "price": None, "stock": 0, "active": False}
    with pytest.raises(MissingField, match='has no row "A-2"'):
        products.find("A-2")


def test_a_key_that_only_its_letter_case_keeps_from_a_row_names_the_cure(tmp_path: Path) -> None:
    products = config_of(tmp_path).lookups["products"]
    with pytest.raises(MissingField, match=r'has no row "a-1". Hint: put upper\(\) around the key'):
        products.find("a-1")
    with pytest.raises(MissingField, match=r'has no row "a-2"$'):
        products.find("a-2")


def test_a_key_without_a_value_finds_no_row(tmp_path: Path) -> None:
    with pytest.raises(MessageError) as error:
        config_of(tmp_path).lookups["products"].find(None)
    assert error.value.code == "M350"


@pytest.mark.parametrize("key", [{"sku": "A-1"}, ["A-1"]])
def test_an_invalid_key_is_not_treated_as_a_missing_row(key: Any, tmp_path: Path) -> None:
    with pytest.raises(MessageError) as error:
        config_of(tmp_path).lookups["products"].find(key)
    assert error.value.code == "M351"


def test_a_key_may_have_several_columns_and_a_row_be_one_value(tmp_path: Path) -> None:
    table = CONFIG.replace('key = "sku"', 'key = ["sku", "name"]\nvalue = "stock"')
    assert config_of(tmp_path, table=table).lookups["products"].find(["A-1", "Bolt"]) == 7


@pytest.mark.parametrize(
    ("products", "place"),
    [
        ("sku,name,price,stock,active\nA-1,Bolt,1,10,7,true\n", "products.csv:2:15 E351"),
        ("sku,name,price,stock,active\nA-1,Bolt,cheap,7,true\n", "products.csv:2:10 E351"),
        ('sku,name,price,stock,active\nA-1,"Bolt,\nlong",x,7,true\n', "products.csv:3:7 E351"),
        ("sku,name,price,stock,active\nA-1,a,1,7,true\nB,b,1,7,true\nA-1,c,1,7,true\n", "products.csv:4:1 E352"),
        ("sku,name,price,stock,sku\n", "products.csv:1:22 E351"),
        ('sku,name,price,stock,active\nA-1,"Bolt,1,7,true\n', "products.csv:2:1 E351"),
        ("", "products.csv:1:1 E351"),
        (b"sku,name\nA-1,M\xfcller\n", "routes.toml:8:7 E350"),
        ("code;name;price;stock;active\n", "routes.toml:9:7 E353"),
    ],
)
def test_an_error_in_the_file_is_reported_at_its_place(products: str | bytes, place: str, tmp_path: Path) -> None:
    assert output(found(tmp_path, products=products))[:1] == [place]


def test_a_file_outside_the_folder_gets_a_hint_where_it_belongs(tmp_path: Path) -> None:
    file = written(tmp_path)
    (tmp_path / "lookups" / "products.csv").rename(tmp_path / "products.csv")
    (problem,) = find_problems(file, REGISTRY)
    assert (problem.code, problem.hint) == ("E350", "mv products.csv lookups/")


def test_a_file_named_with_its_folder_gets_the_hint_that_its_name_is_enough(tmp_path: Path) -> None:
    (problem,) = found(tmp_path, table=CONFIG.replace('"products.csv"', '"lookups/products.csv"'))
    assert (problem.code, problem.hint) == ("E350", 'write only its name: "products.csv"')


def test_only_the_first_faults_of_a_long_file_are_reported(tmp_path: Path) -> None:
    rows = "".join(f"{number},a,x,7,true\n" for number in range(500))
    assert len(found(tmp_path, products=f"sku,name,price,stock,active\n{rows}")) == 10


def test_an_expression_with_an_unknown_lookup_is_reported_at_its_place(tmp_path: Path) -> None:
    (problem,) = found(tmp_path, products=FILLED, table=CONFIG.replace('lookup("products"', 'lookup("product"'))
    assert (problem.code, problem.line, problem.hint) == ("E355", 13, 'did you mean "products"?')


def test_a_lookup_that_nothing_uses_is_a_warning(tmp_path: Path) -> None:
    table = CONFIG.replace('lookup("products", "A-1").active', "true")
    assert [item.message for item in found(tmp_path, products=FILLED, table=table)] == [
        'lookup "products" is never used'
    ]


def test_changed_rows_change_the_configuration_and_the_plan_names_them(tmp_path: Path) -> None:
    before = config_of(tmp_path)
    assert config_of(tmp_path).hash == before.hash
    after = config_of(tmp_path, products=PRODUCTS.replace("1.10", "1.20").replace("7,Nut", "8,Nut"))
    assert after.hash != before.hash
    assert [(item.name, item.text) for item in compare_configs(before, after)] == [
        ("products", "rows: 1 new: 8"), ("products", "rows: 1 removed: 7"), ("products", "A-1: price: 1.20, was 1.10")
    ]  # fmt: skip
    assert affected_routes(before, after) == {"orders"}
