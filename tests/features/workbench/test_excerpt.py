"""The sections of a route are cut out of a file and put back."""

import tomllib

import pytest
from support.paths import ROOT
from support.workbench import CONFIG, MAPS, UNITS

from esb.features.workbench.excerpt import (
    choose_sections,
    cut_excerpt,
    list_routes,
    merge_excerpt,
    select_needed,
    split_sections,
)

KEYS = ["map.invoice", "map.line", "route.invoices", "target.books"]


def test_a_route_opens_with_its_maps_first_and_without_other_routes() -> None:
    assert choose_sections({"routes.toml": CONFIG}, "invoices") == {"routes.toml": KEYS}
    assert cut_excerpt(CONFIG, KEYS).startswith(MAPS)


def test_the_file_with_the_maps_comes_first() -> None:
    texts = {"routes.toml": CONFIG.replace(MAPS, ""), "maps.toml": MAPS}
    assert choose_sections(texts, "invoices") == {"maps.toml": KEYS[:2], "routes.toml": KEYS[2:]}


def test_an_unchanged_excerpt_leaves_each_example_as_it_is() -> None:
    texts = [path.read_text() for path in (ROOT / "examples").rglob("routes.toml")]
    routes = [(text, route) for text in texts for route in list_routes({"": text})]
    for text, route in routes:
        keys = choose_sections({"": text}, route)[""]
        assert merge_excerpt(text, keys, cut_excerpt(text, keys)) == text
    assert len(routes) > 5


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_only_the_edited_sections_change_and_new_ones_follow_their_neighbour(end: str) -> None:
    excerpt = (
        cut_excerpt(CONFIG.replace("\n", end), KEYS).replace("article =", "sku =").replace('"out"\n', f'"out"\n{UNITS}')
    )
    merged = merge_excerpt(CONFIG.replace("\n", end), KEYS, excerpt.replace("\n", end))
    assert merged == CONFIG.replace("article =", "sku =").replace('"out"\n', f'"out"\n{UNITS}').replace("\n", end)


def test_a_section_that_the_excerpt_lacks_is_removed_with_its_parts() -> None:
    text = CONFIG + "[map.invoice.more]\nx = 1\n"
    assert tomllib.loads(merge_excerpt(text, KEYS[:2], "[map.line]\ny = 2\n"))["map"] == {"line": {"y": 2}}


def test_brackets_in_texts_and_lists_begin_no_section() -> None:
    text = "[map.a]\nx = '''\n[route.no]\n'''\n[var]\ny = [\n[1]\n]\n# [route.no]\n\n# about b\n[map.\"b\".c] # note\n"
    sections = split_sections(text)
    assert [section.key for section in sections] == ["", "map.a", "var", "map.b"]
    assert sections[-1].text.startswith("# about b")


def test_a_trial_loads_only_the_sections_that_its_text_names() -> None:
    texts = {"": CONFIG + UNITS}
    assert select_needed(texts, "invoices", "") == {"", "defaults", *KEYS}
    assert "lookup.units" in select_needed(texts, "invoices", "[map.line]\nu = 'lookup(\"units\", 1)'")
