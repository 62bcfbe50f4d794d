"""docs/reference/plugins/plugin-interface.md has every member of the plugin interface and every error, each with an example."""

from __future__ import annotations

import ast

from support.paths import ROOT

import esb
from esb.config.tools.plugin_reference import read_words, render_page

PAGE = ROOT / "docs" / "reference" / "plugins" / "plugin-interface.md"


def test_the_page_is_fresh() -> None:
    assert all(hasattr(esb, name) for name in esb.__all__)  # this imports each class, with its old names
    assert PAGE.read_text() == render_page(), "run make docs"


def test_every_error_of_the_face_is_on_the_page() -> None:
    offered = [getattr(esb, name) for name in esb.__all__]
    errors = {item.__name__ for item in offered if isinstance(item, type) and issubclass(item, Exception)}
    assert read_words()["errors"].keys() == errors


def test_every_example_is_python_and_uses_its_member() -> None:
    for section, members in read_words().items():
        for name, (meaning, example) in members.items():
            ast.parse(example)
            assert meaning and (name in example or section == "errors"), (section, name)
