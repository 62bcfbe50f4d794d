"""docs/reference/plugins/plugin-names.md has every member of the plugin interface and every error, each with an example."""

import ast
import re

from generators.plugin_pages import read_tiers, read_words, render_page
from support.paths import ROOT

import esb

PAGE = ROOT / "docs" / "reference" / "plugins" / "plugin-names.md"


def test_the_page_is_fresh() -> None:
    assert PAGE.read_text() == render_page(esb), "run make docs"


def test_each_public_name_has_a_section_or_a_row_of_its_own() -> None:
    text = PAGE.read_text()
    named = re.findall(r"^## (\w+)$", text, re.M) + re.findall(r"^\| `(\w+)[`(]", text.partition("## Errors")[2], re.M)
    assert set(esb.__all__) - set(named) == set()


def test_the_first_page_leads_with_common_names_which_include_those_of_the_adapters_for_brokers() -> None:
    section = (ROOT / "docs/tasks/write-a-plugin.md").read_text().split("\n## ")[1]
    names = set(re.findall(r"`(\w+)`", " ".join(re.findall(r"^\|[^|]*", section, re.M))))
    examples = [ROOT / "docs/tasks/write-a-broker-adapter.md", *(ROOT / "esb/cli/plugin_templates").glob("broker*.txt")]
    used = {name for path in examples for name in re.findall(r"\besb\.(\w+)", path.read_text())} & set(esb.__all__)
    assert len(names) == 30 and used <= names <= set(esb.__all__)


def test_the_scaffolds_use_only_essential_names() -> None:
    scaffolds = (ROOT / "esb/cli/plugin_templates").glob("*.txt")
    used = {name for path in scaffolds for name in re.findall(r"\besb\.(\w+)", path.read_text())} & set(esb.__all__)
    essential = read_tiers(esb)[0]
    assert "hook" in used and used <= set(essential.names)


def test_every_error_of_the_face_is_on_the_page() -> None:
    offered = [getattr(esb, name) for name in esb.__all__]
    errors = {item.__name__ for item in offered if isinstance(item, type) and issubclass(item, Exception)}
    assert read_words()["errors"].keys() == errors


def test_every_example_is_python_and_uses_its_member() -> None:
    for section, members in read_words().items():
        for name, (meaning, example) in members.items():
            ast.parse(example)
            assert meaning and (name in example or section == "errors"), (section, name)
