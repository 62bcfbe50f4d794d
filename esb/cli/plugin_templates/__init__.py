"""The files that `esb plugin new` writes: a working plugin of each kind, and its test. In the texts beside this file,
NAME and CLASS are placeholders."""

from __future__ import annotations

from importlib.resources import files
from typing import Final

PLUGIN_KINDS: Final = ("source", "target", "listener", "codec", "step")


def render_plugin(kind: str, name: str) -> dict[str, str]:
    """The texts of the plugin and its test, by file name."""
    templates = {f"{name}.py": f"{kind}.txt", f"test_{name}.py": f"{kind}_test.txt"}
    texts = {file: files(__name__).joinpath(template).read_text("utf-8") for file, template in templates.items()}
    class_name = name.title().replace("_", "")
    return {file: text.replace("NAME", name).replace("CLASS", class_name) for file, text in texts.items()}
