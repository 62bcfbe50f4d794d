"""`esb fmt`: the layout changes, and nothing else."""

import re
import tomllib
from decimal import Decimal
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support.paths import ROOT
from support.small_configs import written

from esb.cli import esb
from esb.config.toml.formatter import format_toml
from esb.errors import ConfigError

UNTIDY = """

#  the house
esb=2
[bus]   # here
name= "x"   # shown
data  ="var" # kept
[target.erp]

http = 'POST http://x/'


# for the old ones
[route.a]
from={file="in",every="5s"}
do=[
{read="json"},   # as it came
      { map = "m" } ,
   # and then
    {write = "xml" , root="A" }
]
to=[ "erp","shop" ]
about = \"\"\"two
   lines  \"\"\" # end
"""
TIDY = """#  the house
esb = 2

[bus]   # here
name = "x"  # shown
data = "var" # kept

[target.erp]

http = 'POST http://x/'

# for the old ones
[route.a]
from = { file = "in", every = "5s" }
do = [
  { read = "json" },  # as it came
  { map = "m" },
  # and then
  { write = "xml", root = "A" }
]
to = ["erp", "shop"]
about = \"\"\"two
   lines  \"\"\" # end
"""


def test_spacing_indentation_and_blank_lines_are_put_in_order() -> None:
    assert format_toml(UNTIDY, "routes.toml") == TIDY
    assert format_toml(TIDY, "routes.toml") == TIDY


def test_comments_in_one_column_stay_in_one() -> None:
    assert (
        format_toml("a=1  # one\nbcd=2# two\nbc=3 # three\n", "x")
        == "a = 1    # one\nbcd = 2  # two\nbc = 3   # three\n"
    )
    assert format_toml("a=1   # one\nbcd=2 # two\n", "x") == "a = 1    # one\nbcd = 2  # two\n"


def test_line_ends_of_windows_become_plain_ones() -> None:
    assert format_toml("a = 1\r\n[b]\r\n", "x") == "a = 1\n\n[b]\n"


def test_invalid_toml_is_not_touched() -> None:
    with pytest.raises(ConfigError, match="E101"):
        format_toml("a = = 1", "x")


@pytest.mark.parametrize("name", ["routes.toml", "esb/config/starter/routes.toml", "deploy/compose/routes.toml"])
def test_a_shipped_configuration_is_in_its_layout(name: str) -> None:
    text = (ROOT / name).read_text()
    assert format_toml(text, name) == text


def test_fmt_writes_the_configuration_and_its_includes_and_with_check_writes_nothing(tmp_path: Path) -> None:
    file = written(tmp_path, 'esb=2\ninclude = "more.toml"\n', more="[var]\nx=1\n")

    def fmt(*options: str) -> tuple[int, list[str]]:
        result = CliRunner().invoke(esb, ["fmt", "-f", str(file), *options])
        return result.exit_code, [Path(line).name for line in result.output.splitlines()]

    assert fmt("--check") == (1, ["routes.toml", "more.toml"])
    assert file.read_text().startswith("esb=2")
    assert fmt() == (0, ["routes.toml", "more.toml"])
    assert (tmp_path / "more.toml").read_text() == "[var]\nx = 1\n"
    assert fmt("--check") == (0, [])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["more.toml", "routes.toml"]


def words(text: str) -> str:
    """All but the blanks."""
    return re.sub(r"\s+", "", text)


def kept(text: str) -> None:
    """The values, every word of code and comments in its order, and the layout itself the second time."""
    made = format_toml(text, "x")
    assert repr(tomllib.loads(made, parse_float=Decimal)) == repr(tomllib.loads(text, parse_float=Decimal))
    assert words(made) == words(text)
    assert format_toml(made, "x") == made


@pytest.mark.slow
@pytest.mark.corpus
def test_other_peoples_toml_keeps_its_values_and_comments(corpora: Path) -> None:
    files = sorted((corpora / "toml-test" / "tests" / "valid").rglob("*.toml"))
    for file in files:
        kept(file.read_bytes().decode("utf-8-sig"))
    assert len(files) >= 260


BLANKS = st.sampled_from(["", " ", "   ", "\t"])
VALUES = st.recursive(
    st.sampled_from(["1", "1.50", '"a # b"', "'c = ['", "true", "1979-05-27 07:32:00", '"""x\n  # y  """']),
    lambda inner: st.builds(lambda items, gap: f"[{gap}{f'{gap},{gap}'.join(items)}{gap}]", st.lists(inner, max_size=3), BLANKS)
    | st.builds(lambda items, gap: f"[ # in\n{gap}{f', # so{gap}{chr(10)}{gap}'.join(items)}\n\n]", st.lists(inner, min_size=1, max_size=3), BLANKS)
    | st.builds(lambda item, gap: f"{{{gap}a{gap}={gap}{item}{gap}}}", inner, BLANKS),
    max_leaves=6,
)  # fmt: skip


@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])  # the machine may be busy
@given(st.lists(st.tuples(VALUES, BLANKS, st.sampled_from(["", "# why", "\n# above", "\n\n\n"])), max_size=6))
@pytest.mark.slow
def test_any_configuration_keeps_its_values_and_comments(lines: list[tuple[str, str, str]]) -> None:
    text = "".join(
        f"{gap}[t{index}]{gap}{rest}\n{gap}key{gap}={gap}{value}{gap}{rest}\n"
        for index, (value, gap, rest) in enumerate(lines)
    )
    kept(text)
