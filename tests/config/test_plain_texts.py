"""Braces in an option make a template, and `let` and `...` in a map are forms, never fields."""

import pytest

from esb.config.loader import load_with_problems
from esb.plugin.option_types import iter_templates
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

REGISTRY = load_plugins()
ROUTE = """[defaults]
owner = "tests@example.org"
[route.r]
from = { memory = "r" }
to = ["q"]
[target.q]
amqp = "amqp://127.0.0.1/"
routing_key = "q"
safe_to_repeat = true
"""


def read(folder, text):
    config, problems = load_with_problems(write_config(folder, f"esb = 2\n{text}", {}), REGISTRY, {})
    return config, [problem.code for problem in problems]


@pytest.mark.parametrize("text", ["{body.kind}", "{{urn:acme}}Order", "{{12345678-1234-1234-1234-123456789012}}"])
def test_a_valid_template_is_compiled(tmp_path, text):
    config, codes = read(tmp_path, f"{ROUTE}type = '{text}'".replace("to = [", 'do = [{ read = "json" }]\nto = ['))
    assert (dict(iter_templates(config.targets["q"].options))["type"], codes) == (text, [])


def test_an_invalid_template_is_refused(tmp_path):
    assert read(tmp_path, ROUTE + "type = '{urn:acme}Order'")[1] == ["E220"]


@pytest.mark.parametrize(
    ("lines", "roles", "warnings"),
    [
        ("'let x' = 1\ntext = 'x'", ["let", "field"], []),
        ("'let x' = 1\ncode.text = 'x'\ncode.system = 1", ["let", "field", "field"], []),
        ("'let x' = 1\neach = 1\nmap = 'x'", ["let", "field", "field"], []),
        ("'let x' = 1\na.b = 'x + 1'", ["let", "field"], []),
        ("'let x' = 1\n'let y' = 2\n'...' = '{\"a\": x}'", ["let", "let", "copy"], ["W432"]),
        ("'...' = ['body.a']", ["copy"], []),
        ("'let go' = 1", ["let"], ["W432"]),
        ("'...' = 'body.a'", ["copy"], []),
    ],
)
def test_a_key_of_a_map_is_a_form_or_a_field(tmp_path, lines, roles, warnings):
    route = ROUTE.replace("to = [", 'do = [{ read = "json" }, { map = "m" }, { write = "json" }]\nto = [')
    config, codes = read(tmp_path, f"{route}[map.m]\n{lines}")
    assert ([entry.role for entry in config.maps["m"].entries], codes) == (roles, warnings)
