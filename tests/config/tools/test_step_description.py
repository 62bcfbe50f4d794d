"""A step is shown with the keys that the configuration has."""

from pathlib import Path

from esb.config.loader import load
from esb.config.tools.describe import describe_step
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """
esb = 2
[target.out]
file = "out"
[route.rows]
owner = "tests@example.org"
from = { file = "drop" }
do = [{ read = "csv", delimiter = ";" }, { write = "json" }]
to = ["out"]
"""


def test_the_options_of_a_format_stand_under_their_own_names(tmp_path: Path) -> None:
    route = load(write_config(tmp_path, CONFIG, {}), load_plugins()).routes["rows"]
    assert [describe_step(step) for step in route.do] == ["read csv (delimiter = ;)", "write json"]
