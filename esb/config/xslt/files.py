"""Reads the files of a stylesheet. No processor opens a file itself: each gets what was read here."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from lxml import etree

from esb.message.xml.xml_threads import prepare_lxml
from esb.redaction import one_line

prepare_lxml()

XSL: Final = "{http://www.w3.org/1999/XSL/Transform}"


class XmlFiles:
    """Parses files of the folders `allowed`, which are in the folder of a configuration."""

    def __init__(self, folder: Path, allowed: Sequence[str]) -> None:
        self.folder = folder.resolve()
        self._allowed = allowed
        self.paths: dict[Path, None] = {}
        """The files that were read, in that order."""

    def find(self, reference: str, referrer: Path) -> Path:
        """The file that a reference in `referrer` names. Raises ValueError when it is missing or not allowed."""
        path = (referrer.parent / unquote(reference.removeprefix("file://"))).resolve()
        if not any(path.is_relative_to((self.folder / name).resolve()) for name in self._allowed) or not path.is_file():
            places = " or ".join(f"{name}/" for name in self._allowed)
            raise ValueError(f"{referrer.name} refers to {one_line(reference, 80)}, which is not in {places}")
        return path

    def parse(self, path: Path) -> Any:
        """The root element of a file, with its own entities resolved. Raises ValueError."""
        options: dict[str, Any] = {"resolve_entities": "internal", "no_network": True, "load_dtd": False}
        self.paths[path] = None
        try:
            return etree.fromstring(path.read_bytes(), etree.XMLParser(**options))
        except (etree.XMLSyntaxError, OSError) as error:
            raise ValueError(f"{path.name}: {one_line(getattr(error, 'msg', str(error)), 200)}") from error

    def modules(self, path: Path, root: Any) -> dict[Path, Any]:
        """The root elements of a stylesheet and of all that it includes or imports, by falling import precedence."""
        found: dict[Path, Any] = {}
        pending = [path]
        while pending:
            if (file := pending.pop()) not in found:
                found[file] = module = root if file == path else self.parse(file)
                links = module.iterchildren(f"{XSL}import", f"{XSL}include")
                pending += [self.find(link.get("href", ""), file) for link in links]
        return found
