"""The key `was` names the one route or target whose memory a section takes."""

import pytest
from support.small_configs import BEGIN, errors, loaded

KEYS = {"route": 'from = { route = true }, to = ["erp"]', "target": 'memory = "out"'}
TEMPLATE = '[template.relay.route]\nfrom = { memory = "in" }\nto = ["erp"]\n'


@pytest.mark.parametrize("kind", KEYS)
@pytest.mark.parametrize(
    ("former", "codes"),
    [
        ({"a": "old"}, []),
        ({"a": "b", "b": "c"}, []),
        ({"a": "a"}, ["E277"]),
        ({"a": "old", "b": "old"}, ["E277"]),
        ({"a": "b", "b": "a"}, ["E277", "E277"]),
        ({"a": "Old Name"}, ["E114"]),
        ({"a": ""}, ["E114"]),
        ({"a": ["b", "c"]}, ["E112"]),
    ],
)
def test_was_is_one_other_name_that_no_other_section_takes(kind, former, codes) -> None:
    sections = "".join(f"{name} = {{ was = {was!r}, {KEYS[kind]} }}\n" for name, was in former.items())
    assert [line.split()[1] for line in errors(f"{BEGIN}[{kind}]\n{sections}")] == codes


def test_like_does_not_take_it() -> None:
    config = loaded(BEGIN + 'was = "sap"\n[target.copy]\nlike = "erp"\n')
    assert [target.was for target in config.targets.values()] == ["sap", None]


def test_it_stands_beside_the_use_of_a_template_and_not_in_the_template() -> None:
    use = '[route.a]\ntemplate = "relay"\n'
    assert loaded(f'{BEGIN}{TEMPLATE}{use}was = "old"\n').routes["a"].was == "old"
    assert "E277" in errors(f'{BEGIN}{TEMPLATE}was = "old"\n{use}')[0]


def test_the_route_of_dead_letters_is_renamed_with_its_target() -> None:
    config = loaded(BEGIN + 'was = "sap"\ndead_letters = "bin"\n[target.bin]\nmemory = "bin"\n')
    assert config.routes["erp-dead-letters"].was == "sap-dead-letters"
