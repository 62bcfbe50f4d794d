"""`esb render` prints an equivalent configuration."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from support.paths import ROOT
from support.small_configs import find_problems, registry

from esb.cli import esb
from esb.config.loader import load
from esb.config.tools.effective_values import effective_config, flatten

ODD = r"""esb = 2
[defaults]
owner = "tests@example.org"
unmatched = { drop = "not \"ours\"" }
[var]
path = 'C:\in'
both = "it's \"this\"\n"
rate = 1.10
[map.order]
"o:id" = "int(body.id)"
lines = { each = 'body.lines', map = "line" }
[map.line]
to = { text = "x" }
[target.out]
memory = "out"
limit = { rate = "50/s", burst = 100 }
[route.orders]
from = [{ memory = "in" }, { http = "POST /orders", reply = "200 after delivered" }]
do = [{ read = "json", if = 'header["x"] != ""' }, { map = "order" }, { write = "json" }]
cases = [{ name = "a", when = 'body["o:id"] > 1', to = ["out"] }, { otherwise = true, reply = "422 no" }]
[[test]]
name = "one"
route = "orders"
given = { text = '{"id": 2, "lines": []}' }
expect = { case = "a" }
[[waive]]
code = "W302"
at = "target.out"
reason = "known"
until = 2999-12-31
"""


@pytest.mark.slow
@pytest.mark.parametrize("text", [ODD, (ROOT / "routes.toml").read_text()], ids=["odd", "demo"])
def test_the_rendered_configuration_equals_the_original(text: str, tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(text)
    printed = CliRunner().invoke(esb, ["render", "-f", str(tmp_path / "routes.toml")])
    assert printed.exit_code == 0, printed.output
    (tmp_path / "whole.toml").write_text(printed.stdout)
    assert find_problems(tmp_path / "whole.toml", registry()) == [] or text != ODD
    first, again = (
        {key: value.value for key, value in flatten(effective_config(load(tmp_path / name, registry()), registry()))}
        for name in ("routes.toml", "whole.toml")
    )
    assert again == first
