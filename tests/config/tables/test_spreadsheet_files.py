"""Files in `lookups` as spreadsheets save them give the same rows, or an error with the option to write."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import find_problems

from esb.config.loader import load
from esb.errors import Problem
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
[decision.terms]
csv = "terms.csv"
when = { country = "body.country", total = "body.total" }
types = { days = "int" }
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { enrich = "products", with = "{body.sku}", into = "body.product" }, { decide = "terms", into = "body.rule" }]
cases = { table = "partners.csv", on = "body.partner", otherwise = "park" }
"""
FILES = {
    "products": "sku,name,price,stock,active\nA-1,Bolt,1.10,1200,true\n7,Nut,3,0,false\n",
    "terms": "country,total,days\nDE,>= 1000,30\nDE,,14\n",
    "partners": "key,to\nacme,erp\n",
}


def written(folder: Path, table: str = CONFIG, **files: str | bytes) -> Path:
    (folder / "lookups").mkdir(exist_ok=True)
    for name, content in {**FILES, **files}.items():
        data = content if isinstance(content, bytes) else content.encode()
        (folder / "lookups" / f"{name}.csv").write_bytes(data)
    (folder / "routes.toml").write_text(table)
    return folder / "routes.toml"


def meaning(file: Path) -> tuple[Any, ...]:
    table = load(file, REGISTRY)
    rules = [(rule.conditions, rule.gives) for rule in table.decisions["terms"].rules]
    return table.lookups["products"].rows, rules, [case.when for case in table.routes["orders"].cases]


def problems(file: Path) -> list[Problem]:
    return [problem for problem in find_problems(file, REGISTRY) if problem.severity == "error"]


def resaved(text: str, form: str) -> str | bytes:
    width = text.partition("\n")[0].count(",")
    match form:
        case "windows":
            return b"\xef\xbb\xbf" + text.replace("\n", "\r\n").encode()
        case "mac":
            return text.replace("\n", "\r")
        case "empty rows":
            return text + f"{',' * width}\n   \n{' ,' * width}\n"
        case "empty columns":
            return text.replace("\n", ",,\n")
        case "spaces":
            return text.replace(",", ", ")
        case "capitals":
            return text.replace("true", "TRUE").replace("false", "FALSE")
        case _:
            return f"sep=,\n{text}"


@pytest.mark.slow
@pytest.mark.parametrize("form", ["windows", "mac", "empty rows", "empty columns", "spaces", "capitals", "sep"])
def test_a_file_that_a_spreadsheet_saved_again_means_the_same(form: str, tmp_path: Path) -> None:
    plain = meaning(written(tmp_path))
    assert meaning(written(tmp_path, **{name: resaved(text, form) for name, text in FILES.items()})) == plain


def test_a_row_of_bare_delimiters_is_no_rule_for_all_messages(tmp_path: Path) -> None:
    file = written(tmp_path, terms=FILES["terms"] + ",,\n")
    assert len(load(file, REGISTRY).decisions["terms"].rules) == 2


def test_spaces_around_a_key_do_not_count(tmp_path: Path) -> None:
    file = written(tmp_path, products=FILES["products"].replace("A-1", "A-1 "))
    products = load(file, REGISTRY).lookups["products"]
    assert products.find("A-1") == products.find(" A-1")


def test_a_line_separator_within_a_cell_ends_no_row(tmp_path: Path) -> None:
    file = written(tmp_path, products=FILES["products"].replace("Bolt", "Bo\u2028lt"))
    assert load(file, REGISTRY).lookups["products"].find("A-1")["name"] == "Bo\u2028lt"


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("mark", [";", "\t"])
def test_a_wrong_delimiter_is_the_only_error_reported(name: str, mark: str, tmp_path: Path) -> None:
    table = CONFIG.replace('.csv"\n', '.csv"\ndelimiter = ","\n').replace('.csv", ', '.csv", delimiter = ",", ')
    found = problems(written(tmp_path, table, **{name: FILES[name].replace(",", mark)}))
    shown = mark.replace("\t", "\\t")
    assert {problem.hint for problem in found} == {f'its cells are separated by "{shown}": write delimiter = "{shown}"'}


@pytest.mark.parametrize("mark", [";", "\t"])
def test_the_header_shows_the_delimiter(mark: str, tmp_path: Path) -> None:
    files = {name: text.replace(",", mark) for name, text in FILES.items()}
    assert meaning(written(tmp_path, **files)) == meaning(written(tmp_path))


@pytest.mark.parametrize("encoding", ["utf-16-le", "windows-1252"])
def test_another_encoding_is_reported_with_the_way_out(encoding: str, tmp_path: Path) -> None:
    products = FILES["products"].replace("Nut", "Nüt").encode(encoding)
    (problem,) = problems(written(tmp_path, products=products))
    assert problem.code == "E350"
    assert f'write encoding = "{encoding}"' in problem.message
    table = CONFIG.replace('key = "sku"', f'key = "sku"\nencoding = "{encoding}"')
    assert meaning(written(tmp_path, table, products=products))[0]["7",]["name"] == "Nüt"


SEMICOLONS = CONFIG.replace('key = "sku"', 'key = "sku"\ndelimiter = ";"').replace(
    'csv = "terms.csv"', 'csv = "terms.csv"\ndelimiter = ";"'
)
GERMAN = {
    "products": "sku;name;price;stock;active\nA-1;Bolt;1.100,50;1.200;WAHR\n".replace("WAHR", "TRUE"),
    "terms": "country;total;days\nDE;>= 1.000;30\n;< 1.000;14\n",
}


def test_numbers_with_a_decimal_comma_are_read_where_the_configuration_says_so(tmp_path: Path) -> None:
    table = SEMICOLONS.replace('delimiter = ";"', 'delimiter = ";"\ndecimal = ","')
    made = load(written(tmp_path, table, **GERMAN), REGISTRY)
    assert made.lookups["products"].find("A-1") == {
        "sku": "A-1", "name": "Bolt", "price": Decimal("1100.50"), "stock": 1200, "active": True
    }  # fmt: skip
    assert made.decisions["terms"].rules[0].conditions[1].holds(1000, "total")
    assert not made.decisions["terms"].rules[0].conditions[1].holds(999, "total")


def test_a_number_that_may_be_two_is_never_guessed(tmp_path: Path) -> None:
    products = GERMAN["products"].replace("1.100,50", "1.100")
    found = problems(written(tmp_path, SEMICOLONS, **{**GERMAN, "products": products}))
    assert [problem.message for problem in found] == [
        'price: "1.100" can be 1100 or a number with a fraction. Write decimal = "," or "."',
        'stock: "1.200" can be 1200 or a number with a fraction. Write decimal = "," or "."',
        'total: "1.000" can be 1000 or a number with a fraction. Write decimal = "," or "."',
        'total: "1.000" can be 1000 or a number with a fraction. Write decimal = "," or "."',
    ]


def test_a_bound_with_thousands_is_no_text(tmp_path: Path) -> None:
    (problem,) = problems(written(tmp_path, terms='country,total,days\nDE,">= 1,000",30\n'))
    assert (problem.code, problem.line) == ("E354", 2)
