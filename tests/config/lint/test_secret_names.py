"""`esb check` names a secret's name wherever its letters would be used."""

import tomllib
from types import UnionType
from typing import get_args, get_origin

import pytest
from msgspec.structs import fields, replace
from support.small_configs import find_problems, found, registry, written

from esb.config.loader import load_with_problems
from esb.config.toml.writer import format_value
from esb.plugin.option_types import (
    DurationTemplate,
    Encoding,
    Expression,
    NumberTemplate,
    Secret,
    UrlTemplate,
)

HEAD = 'esb = 2\n[defaults]\nowner = "t@example.org"\n[secrets]\nshop = "env:SHOP"\nhmac_a = "env:A"\n'
ROUTE = '[target.out]\nmemory = "o"\n[route.r]\nfrom = { memory = "in" }\nto = ["out"]\n'


def codes(text):
    return [problem.code for problem in found(HEAD + text) if problem.code[1:] in ("530", "213", "172")]


@pytest.mark.parametrize(
    "text",
    [
        ROUTE + """do = [{ set = { "header.key" = '"secret:shop"' } }]""",
        ROUTE + """do = [{ log = "key secret:shop" }]""",
        ROUTE + """do = [{ log = "x", if = 'header.key == "secret:shop"' }]""",
        ROUTE + """do = [{ template = "text", text = "key=secret:shop" }]""",
        """[map.m]\nkey = '"secret:shop"'""",
        """[map.m]\nkey = { text = "secret:shop" }""",
        """[var]\nkey = "secret:shop\"""",
        """[target.t]\nrun = ["/bin/true", "--key=secret:shop"]""",
        """[target.t]\nhttp = "PUT http://a.example/"\nproxy = "http://a.example"\nca = "secret:undeclared\"""",
    ],
)
def test_the_name_in_a_plain_text_is_an_error(text):
    assert codes(text) == ["E530"]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("Bearer {secret:shop}", []),
        ("secret:shop", []),
        ("{secret:shoq}", ["E213"]),
        ("secret:shoq", ["E213"]),
        ("{'secret:'}shop {hmac(raw, 'secret:hmac_a')} arn:aws:secretsmanager:1:secret:other", []),
    ],
)
def test_a_header_takes_a_declared_secret(value, expected):
    text = f'[target.t]\nhttp = "PUT http://a.example/"\nheaders = {{ Authorization = "{value}" }}'
    assert codes(text) == expected


def test_braces_where_no_secret_goes_are_an_error():
    assert codes(ROUTE + 'do = [{ log = "{secret:shop}" }]') == ["E530"]
    problems = found(HEAD + '[target.t]\nhttp = "PUT http://{secret:shop}/"')
    assert any("not in its host" in problem.message for problem in problems)


def test_the_file_of_a_template_is_checked(tmp_path):
    (tmp_path / "maps").mkdir()
    (tmp_path / "maps/a.txt").write_text("key=secret:shop")
    file = written(tmp_path, HEAD + ROUTE + 'do = [{ template = "text", file = "maps/a.txt" }]')
    assert any(item.code == "E530" and "maps/a.txt" in item.message for item in find_problems(file, registry()))


def text_options(component):
    """The options that take any text, or texts by name. Headers and URLs may hold a secret."""
    for field in fields(component.options):
        for kind in get_args(field.type) if isinstance(field.type, UnionType) else [field.type]:
            inner = get_args(kind)[-1] if get_origin(kind) is dict else kind
            if (
                isinstance(inner, type)
                and issubclass(inner, str)
                and not issubclass(inner, (Secret, Expression, Encoding, NumberTemplate, DurationTemplate))
                and not issubclass(inner, UrlTemplate)
                and field.name != "headers"
                and (component.name, field.name) not in (("soap", "url"), ("as2", "key"))
            ):
                yield field.encode_name, {"x": "secret:shop"} if inner is not kind else "secret:shop"


@pytest.mark.slow
def test_every_text_option_of_every_source_and_target_names_the_secret():
    tried = 0
    for (kind, name), component in registry().components.items():
        if kind not in ("source", "target"):
            continue
        example = tomllib.loads(component.example)
        sections = (
            example.get("target", {}).values()
            if kind == "target"
            else [r["from"] for r in example.get("route", {}).values()]
        )
        section = next((item for item in sections if name in item), {"frame": "astm"} if name == "serial" else {})
        options = {name if key == component.main else key: value for key, value in text_options(component)}
        table = format_value(section | options)
        text = f"[target]\nt = {table}" if kind == "target" else f"[route.r]\nfrom = {table}"
        problems = found(HEAD + text)
        assert sum(problem.code == "E530" for problem in problems) == len(options), (kind, name, problems)
        tried += len(options)
    assert tried > 100


def test_a_plain_option_of_the_plugin_of_another_author_gets_only_a_warning(tmp_path):
    shipped = registry()
    foreign = replace(shipped.components["target", "memory"], trusted=False)
    plugins = replace(shipped, components={**shipped.components, ("target", "memory"): foreign})
    file = written(tmp_path, HEAD + '[target.t]\nmemory = "secret:shop"')
    for loaded, code in ((shipped, "E530"), (plugins, "W530")):
        _, problems = load_with_problems(file, loaded, {})
        assert [problem.code for problem in problems if problem.code[1:] == "530"] == [code]
