"""The small working project that `esb init` writes: a configuration with a test, a routing table, a sample message,
a folder for adapters, and a `.gitignore`. `write_project` creates it from the files in this package."""

from importlib.resources import files
from pathlib import Path
from stat import S_IWGRP, S_IWOTH
from typing import Final

_TEMPLATES: Final = {
    "routes.toml": "routes.toml",
    "lookups/customers.csv": "lookups/customers.csv",
    "sample.xml": "sample.xml",
    "adapters.md": "adapters/README.md",
    "gitignore.txt": ".gitignore",
}
_PORT: Final = "127.0.0.1:8080"
_ZONE_WIDTH: Final = 33
"""The columns between the value of `time_zone` and its comment."""


def write_project(folder: Path, http_port: int, time_zone: str) -> list[Path]:
    """Writes the project, creates its folder, and returns the files.

    Raises FileExistsError, before anything is written, when one of the files exists. Only the owner can write to the
    folders: esb refuses adapters in folders that others can change.
    """
    texts = {folder / name: _fill_in(template, http_port, time_zone) for template, name in _TEMPLATES.items()}
    for path in texts:
        if path.exists():
            raise FileExistsError(f"{path} already exists")
    for path, text in texts.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.parent.chmod(path.parent.stat().st_mode & ~(S_IWGRP | S_IWOTH))
        path.write_text(text, "utf-8")
    return list(texts)


def _fill_in(template: str, http_port: int, time_zone: str) -> str:
    text = (files("esb.config.starter") / template).read_text("utf-8")
    zone = f'"{time_zone}"'
    text = text.replace('"UTC"'.ljust(_ZONE_WIDTH), zone.ljust(_ZONE_WIDTH))
    return text.replace(_PORT, f"127.0.0.1:{http_port}")
