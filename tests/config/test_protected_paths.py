"""A key is hidden if it reads a field that a step protects, and only then."""

from pathlib import Path

import pytest

from esb.config.hidden_rows import field_mask
from esb.config.loader import load
from esb.message.masking import Mask
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

STEPS = ("tokenize", "encrypt", "hash", "decrypt")
CONFIG = """esb = 2
[defaults]
owner = "ops"
[secrets]
field-key = "env:FIELD_KEY"
[target.out]
memory = "out"
[map.visit]
person.no = "body.Insured"
[route.first]
from = { memory = "first" }
do = [{ read = "json" }, { set = { "body.Insured" = "body.member" } }, { write = "json" }]
to = ["route:middle"]
[route.middle]
from = { route = true }
do = [{ read = "json" }, { map = "visit" }, { tokenize = ["body.person.no", "body.payees[*].name"] }, { write = "json" }]
to = ["route:last"]
[route.copies]
from = { memory = "copies" }
do = [
  { read = "json" },
  { set = { "local.raw" = "body.Card.trim()" } },
  { set = { "body.pan" = "string(local.raw)", "body.label" = "string(body.kind) + string(body.day)" } },
  { set = { "header.x-group" = "body.pan" } },
  { tokenize = ["body.pan", "body.label"] },
  { set = { "body.id" = "body.pan" } },
  { write = "json" },
]
to = ["out"]
[route.last]
from = { route = true }
to = ["out"]
""" + "".join(
    f'[route.{step}]\nfrom = {{ memory = "{step}" }}\nto = ["route:after-{step}"]\n'
    f'do = [{{ read = "json" }}, {{ {step} = ["body.id"] }}, {{ write = "json" }}]\n'
    f'[route.after-{step}]\nfrom = {{ route = true }}\nto = ["out"]\n'
    for step in STEPS
)


@pytest.fixture(scope="module")
def mask(tmp_path_factory: pytest.TempPathFactory) -> Mask:
    folder: Path = tmp_path_factory.mktemp("protected")
    write_config(folder, CONFIG, {})
    return field_mask(load(folder / "routes.toml", load_plugins()))


@pytest.mark.parametrize(
    ("route", "key"),
    [
        *((step, "{body.id}") for step in STEPS),
        ("middle", '{body["person"]["no"]}-{body.n}'),
        ("middle", "{body.payees[0].name}"),
        ("middle", "{body.payees.map(payee, payee.name)}"),
        ("middle", '{xpath("/Insured")}'),
        ("middle", "{body.person}"),
        ("middle", '{body.n}-{toJson(body["person"])}'),
        ("middle", "{body.?payees[0]}"),
        ("middle", "{body.payees.map(payee, toJson(payee))}"),
        ("middle", "{toJson(body)}"),
        ("first", "{body.member}"),
        ("after-decrypt", "{body.id}"),
        ("copies", "{body.Card}"),
        ("copies", "{local.raw}"),
        ("copies", '{header["x-group"]}'),
    ],
)
def test_a_key_that_may_have_the_readable_value_is_hidden(mask: Mask, route: str, key: str) -> None:
    assert mask.hidden_field_in(key, route) is not None


@pytest.mark.parametrize(
    ("route", "key"),
    [
        ("middle", "{body.no}"),
        ("middle", "{body.name}"),
        ("middle", "{body.id}"),
        ("middle", "{body.person.city}-{body.payees[0].bank}"),
        ("middle", "{size(body.payees)}-{body.payees.size()}-{has(body.person)}"),
        ("middle", '{hl7(body, "MSH-10")}'),
        ("middle", "https://erp.example.org/body/{body.n}"),
        ("tokenize", "{message.id}"),
        ("last", "{body.person.no}"),
        ("copies", "{body.kind}"),
        ("copies", "{body.id}"),
    ],
)
def test_another_field_and_the_token_in_a_later_route_stay_readable(mask: Mask, route: str, key: str) -> None:
    assert mask.hidden_field_in(key, route) is None
