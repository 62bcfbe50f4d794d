"""`esb check` warns of a field that is optional in one place, and needed in another (W449)."""

import pytest

from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
MAP = '{ map = "m" }, { write = "json" }'
TO = 'to = ["out"]'
BARE = "[map.m]\nx = 'body.a * 2'"


def cases(first: str, second: str) -> str:
    return f"""cases = [{{ when = '{first}', to = ["out"] }}, {{ when = '{second}', to = ["out"] }}]"""


@pytest.mark.parametrize(
    ("steps", "rest", "line"),
    [
        (MAP, f"{TO}\n{BARE}\ny = 'default(body.a, 1)'", "default(body.a, 0)"),
        (MAP, f"{TO}\n[map.m]\nx = 'body.a.b'\ny = 'has(body.a)'", "default(body.a.b, null)"),
        (
            MAP,
            f"{TO}\n[map.m]\nl = {{ each = 'body.l', map = 'l' }}\n[map.l]\nx = \"item.a + '!'\"\ny = 'has(item.a)'",
            "default(item.a, '')",
        ),
        ("", cases("has(body.a) && body.a < 0", "body.a > 5"), "default(body.a, 0)"),
        ("", cases("!has(body.a)", "body.a > 5"), None),
        ("", 'missing = "false"\n' + cases("has(body.a) && body.a < 0", "body.a > 5"), None),
        (MAP, f"{TO}\n[map.m]\nx = 'has(body.a) ? body.a : 0'", None),
        (MAP, f"{TO}\n[map.m]\nx = 'body.a.c'\ny = 'default(body.a.b, 0)'", None),
        (f"{{ keep = 'has(body.a)', reason = 'none' }}, {MAP}", f"{TO}\n{BARE}", None),
        ("{ map = 'm', if = 'has(body.a)' }, { write = 'json' }", f"{TO}\n{BARE}", None),
        (f"""{{ set = {{ "body.a" = 'default(body.a, 0)' }} }}, {MAP}""", f"{TO}\n{BARE}", None),
        ("", f"""cases = [{{ when = 'has(body.a)', do = [{MAP}], to = ["out"] }}]\n{BARE}""", None),
    ],
)
def test_a_bare_use_beside_a_guard_gets_its_line_unless_a_condition_protects_it(steps, rest, line, tmp_path):
    file = tmp_path / "routes.toml"
    file.write_text(f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "json" }}, {steps}]
{rest}
""")
    config, problems = load_with_problems(file, REGISTRY, {})
    assert config is not None, problems
    hints = [problem.hint for problem in problems if problem.code == "W449"]
    assert hints == ([] if line is None else [f"write {line} if the field is optional"])
