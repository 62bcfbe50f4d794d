"""Reads a WSDL with the WSDLs and schemas that it imports. All are local files: nothing is fetched."""

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from esb_plugins.formats.xml.parser import Element, Parser
from lxml import etree
from msgspec import Struct

from esb import DecodeError, OptionError

WSDL: Final = "{http://schemas.xmlsoap.org/wsdl/}"
XS: Final = "{http://www.w3.org/2001/XMLSchema}"
BINDINGS: Final = {
    "1.1": "{http://schemas.xmlsoap.org/wsdl/soap/}",
    "1.2": "{http://schemas.xmlsoap.org/wsdl/soap12/}",
}
SOAP_ENCODING: Final = "http://schemas.xmlsoap.org/soap/encoding/"
XMIME: Final = "http://www.w3.org/2005/05/xmlmime"
XML: Final = "http://www.w3.org/XML/1998/namespace"
SWA_REF: Final = "http://ws-i.org/profiles/basic/1.1/xsd"
MAX_DOCUMENTS: Final = 500
_WITHOUT_FILE: Final = (SOAP_ENCODING, XMIME, XML, SWA_REF, WSDL[1:-1], XS[1:-1])
"""Namespaces that are imported from the address of their standard, and need no file."""
_ADDRESS: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:|/")


class Document(Struct, frozen=True):
    """A WSDL or schema. `links` has the number of the document for each location that it names."""

    name: str
    root: Element
    links: Mapping[str, int]


def wsdl_error(message: str) -> OptionError:
    return OptionError("soap", message)


def imports_of(root: Element) -> Iterator[tuple[Element, str]]:
    """Yields each import or include in a WSDL or schema, with the name of the attribute that has its location."""
    for element in root.iter(f"{WSDL}import", f"{XS}import", f"{XS}include", f"{XS}redefine"):
        attribute = "location" if element.tag.startswith(WSDL) else "schemaLocation"
        if element.get(attribute):
            yield element, attribute


def read_documents(name: str, find: Callable[[str], Path], *, needs_schemas: bool = True) -> list[Document]:
    """Reads a WSDL, and then all WSDLs and schemas that it imports, from local files. Raises OptionError.

    Without `needs_schemas` a schema may be missing.
    """
    names = [posixpath.normpath(name)]
    named_by = {names[0]: ""}
    documents: list[Document] = []
    for current in names:
        root = _parse(current, find, named_by[current])
        links = {}
        for element, attribute in imports_of(root):
            location = element.get(attribute)
            if _ADDRESS.match(location) and element.get("namespace") in _WITHOUT_FILE:
                continue
            file = _file_name(current, location)
            if not needs_schemas and element.tag.startswith(XS) and not _exists(file, find):
                continue
            if file not in named_by:
                named_by[file] = f'{current} imports "{location}": '
                names.append(file)
            links[location] = names.index(file)
        if len(names) > MAX_DOCUMENTS:
            raise wsdl_error(f"{name} imports over {MAX_DOCUMENTS} files")
        documents.append(Document(current, root, links))
    if documents[0].root.tag != f"{WSDL}definitions":
        raise wsdl_error(f"{name} is not a WSDL 1.1: its root is {documents[0].root.tag}")
    return documents


def _exists(name: str, find: Callable[[str], Path]) -> bool:
    try:
        return find(name).is_file()
    except OptionError:
        return False


def _file_name(importer: str, location: str) -> str:
    """Resolves an import's location to a local file name, relative to the importing document.

    A URL or an absolute path stands for the file of its last segment, beside the importing document.
    """
    location = location.replace("\\", "/")
    if _ADDRESS.match(location):
        parts = urlsplit(location)
        location = posixpath.basename(parts.path) + (f"?{parts.query}" if parts.query else "")
    return posixpath.normpath(posixpath.join(posixpath.dirname(importer), unquote(location)))


def _parse(name: str, find: Callable[[str], Path], named_by: str) -> Element:
    hint = "nothing is fetched: save the file beside the WSDL, and write its name as the location" if named_by else ""
    try:
        return Parser().parse(find(name).read_bytes().lstrip(b" \t\r\n"))
    except OptionError as error:
        raise OptionError("soap", named_by + error.problems[0].message, hint, code="E121") from error
    except OSError as error:
        raise OptionError("soap", f"{named_by}{name} cannot be read: {error.strerror}", hint, code="E121") from error
    except DecodeError as error:
        raise wsdl_error(f"{name}: {error}") from error


def publish(document: Document, url: str, ports: frozenset[str]) -> bytes:
    """Returns a WSDL or schema as a source serves it, with its imports and the addresses of these ports pointing to
    `url`.
    """
    root = deepcopy(document.root)
    for element, attribute in imports_of(root):
        if (number := document.links.get(element.get(attribute))) is not None:
            element.set(attribute, f"{url}?wsdl={number}" if number else f"{url}?wsdl")
    for address in root.iter(*(f"{namespace}address" for namespace in BINDINGS.values())):
        if address.getparent().get("name") in ports:
            address.set("location", url)
    return etree.tostring(root, encoding="utf-8", xml_declaration=True)
