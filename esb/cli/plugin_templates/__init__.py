"""The files that `esb plugin new` writes: a working plugin of each kind, and its test. In the texts beside this file,
NAME and CLASS are placeholders."""

from importlib.resources import files
from typing import Final

PLUGIN_KINDS: Final = ("source", "target", "listener", "codec", "step")
PACKAGE_KIND: Final = "broker"
_FILES: Final = {"NAME.py": "KIND.txt", "test_NAME.py": "KIND_test.txt"}
_PACKAGE_FILES: Final = {
    "esb_NAME/__init__.py": "KIND.txt",
    "esb_NAME/client.py": "KIND_client.txt",
    "esb_NAME/peers.py": "KIND_peers.txt",
    "tests/test_NAME.py": "KIND_test.txt",
    "pyproject.toml": "KIND_project.txt",
}


def render_plugin(kind: str, name: str) -> dict[str, str]:
    """The texts of the plugin and its test, by file name."""
    texts = {
        file.replace("NAME", name): files(__name__).joinpath(template.replace("KIND", kind)).read_text("utf-8")
        for file, template in (_PACKAGE_FILES if kind == PACKAGE_KIND else _FILES).items()
    }
    class_name = name.title().replace("_", "")
    return {file: text.replace("NAME", name).replace("CLASS", class_name) for file, text in texts.items()}
