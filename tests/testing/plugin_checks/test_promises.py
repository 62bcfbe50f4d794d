"""`esb plugin check` tells an author what to declare about duplicates and losses."""

import pytest

from esb.testing.plugin_checks import check_plugin

pytestmark = pytest.mark.slow

RULE = "esb check asks about what may be doubled or lost"
PLUGIN = """
from contextlib import nullcontext
import esb, msgspec

class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    address: str

def declare(kind, name, **more):
    example = f'{name} = "a"' if kind == "target" else f'from = {{ {name} = "a" }}'
    return esb.Component(kind=kind, name=name, about="A box", options=Options, main="address", example=example,
                         open=lambda options, context: nullcontext(object()), **more)

MUTE = {"sample": esb.Sample(body=b"order", moves=("yes",), verdicts=()), "calls": lambda options, context: []}
DECLARED = {"traits": lambda options: ["unconfirmed"]}

@esb.hook
def esb_targets():
    return [
        declare("target", "plain"),
        declare("target", "queue", idempotent="yes", traits=lambda options: ["broker"]),
        declare("target", "mute", **MUTE),
        declare("target", "declared", **MUTE, **DECLARED),
    ]

@esb.hook
def esb_sources():
    return [declare("source", "plain"), declare("source", "mute", **MUTE), declare("source", "declared", **MUTE, **DECLARED)]
"""


@pytest.fixture(scope="module")
def findings(tmp_path_factory):
    path = tmp_path_factory.mktemp("promises") / "promises.py"
    path.write_text(PLUGIN)
    return {item.component: item for item in check_plugin(path, rule=RULE) if item.rule == RULE}


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize(
    ("component", "passed", "advice"),
    [
        ("target plain", True, "users must write safe_to_repeat"),
        ("target queue", False, 'Declare idempotent="by id"'),
        ("target mute", False, '["unconfirmed"]'),
        ("target declared", True, ""),
        ("source plain", True, 'declare the trait "repeated items"'),
        ("source mute", False, '["unconfirmed"]'),
        ("source declared", True, ""),
    ],
)
def test_the_check_names_the_missing_declaration(findings, component, passed, advice):
    assert findings[component].passed == passed
    assert advice in findings[component].detail
