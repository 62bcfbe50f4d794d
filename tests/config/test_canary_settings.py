"""`[bus] canary` names the configuration to try with `config`."""

import pytest
from support.small_configs import found, loaded

TEXT = "esb = 2\n[bus]\ncanary = {{ {} }}\n"


def test_the_key_config_names_the_candidate() -> None:
    assert loaded(TEXT.format('config = "next.toml"')).bus.canary.config == "next.toml"


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ('share = "5%"', "config must name another configuration"),
        ('config = "routes.toml"', "config must name another configuration"),
        ('config = "../next.toml"', "config must name another configuration"),
    ],
)
def test_a_canary_names_exactly_one_other_configuration(keys: str, message: str) -> None:
    assert [(problem.code, problem.message) for problem in found(TEXT.format(keys))] == [("E291", message)]
