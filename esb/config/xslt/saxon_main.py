"""The program of the process that runs Saxon. It imports nothing of esb, and answers one request at a time.

Saxon gets its files from a catalog in memory, and may use no other protocol. The entities of `parse-xml` and the
options of `transform` get past that setting, so the process can also open no file and no socket while it compiles or
runs a stylesheet.
"""

import ctypes
import os
import resource
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from multiprocessing.connection import Connection
from typing import IO, Any, Final
from urllib.parse import quote

import msgspec
import saxonche

FEATURES: Final = {"allowedProtocols": "esb,data", "allow-external-functions": "false"}
"""The second also turns off `xsl:result-document` with an address, and hides the environment."""
MAX_REPORT_BYTES: Final = 4000


def memory_file() -> IO[bytes]:
    """Opens a file that is only in memory. Portable builds of Python, such as conda-forge's, lack `os.memfd_create`."""
    return os.fdopen(ctypes.CDLL(None).memfd_create(b"esb", 0), "w+b", 0)


@contextmanager
def nothing_opens() -> Iterator[None]:
    """Keeps the process from opening any file or socket in the block, by a limit of zero descriptors."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def catalog_of(files: Mapping[str, str]) -> bytes:
    """Returns an XML catalog that serves these texts to Saxon by their addresses. Saxon's errors name a file by the end
    of its address, so each ends with a comment that has the name.
    """
    entries = "".join(
        f'<uri name="{uri}" uri="data:application/xml;charset=utf-8,{quote(text + "<!--", safe="")}'
        f'/{uri.rpartition("/")[2].replace("--", "-")}%20--%3E"/>'
        for uri, text in files.items()
    )
    return f'<catalog xmlns="urn:oasis:names:tc:entity:xmlns:xml:catalog">{entries}</catalog>'.encode()


class Compiled:
    """A stylesheet that Saxon has compiled. `files` are texts by address, and the first is the main module."""

    def __init__(self, files: Mapping[str, str]) -> None:
        uri, text = next(iter(files.items()))
        self._saxon = saxon = saxonche.PySaxonProcessor(license=False)
        with memory_file() as catalog:
            catalog.write(catalog_of({"esb:/empty": "<empty/>", **files}))
            catalog.seek(0)
            saxon.set_catalog(f"/dev/fd/{catalog.fileno()}")
            for name, value in FEATURES.items():
                saxon.set_configuration_property(f"http://saxon.sf.net/feature/{name}", value)
            saxon.new_xpath_processor().evaluate_single("doc('esb:/empty')")  # the first use reads the catalog
        builder = saxon.new_document_builder()
        builder.set_base_uri(uri)
        builder.set_line_numbering(True)
        with nothing_opens():
            module = builder.parse_xml(xml_text=text, encoding="utf-8")
            self._executable = saxon.new_xslt30_processor().compile_stylesheet(stylesheet_node=module)

    def run(self, document: str, params: Mapping[str, str], as_utf_8: bool) -> dict[str, Any]:
        """Transforms a document. Returns the `result`, or the `error` with the last `xsl:message`."""
        run = self._executable.clone()
        run.set_save_xsl_message(True)
        if as_utf_8:
            run.set_property("!encoding", "UTF-8")
        for name, text in params.items():
            run.set_parameter(name, self._saxon.make_atomic_value("untypedAtomic", text, encoding="utf-8"))
        with nothing_opens():
            source = self._saxon.parse_xml(xml_text=document, encoding="utf-8")
            run.set_global_context_item(xdm_item=source)
            run.set_initial_match_selection(xdm_value=source)
            try:
                result = run.apply_templates_returning_string(encoding="latin-1")  # keeps the bytes as they are
            except saxonche.PySaxonApiError as error:
                messages = [item.string_value for item in run.get_xsl_messages() or ()]
                return {"error": str(error), "message": messages[-1] if messages else ""}
        return {"result": (result or "").encode("latin-1")}


def answer(request: dict[str, Any], compiled: dict[str, Compiled]) -> dict[str, Any]:
    """Handles one request of the bus: compiles a stylesheet, or runs a compiled one on a document."""
    try:
        if "files" not in request:
            return compiled[request["key"]].run(request["document"], request["params"], request["as_utf_8"])
        for key in compiled.keys() - request["keep"]:
            del compiled[key]
        compiled[request["key"]] = Compiled(request["files"])
    except saxonche.PySaxonApiError as error:
        return {"error": str(error)}
    return {}


def main() -> None:
    """Answers the requests of the bus from standard input, until that is closed."""
    requests = Connection(os.dup(0), writable=False)
    replies = Connection(os.dup(1), readable=False)
    report = memory_file()  # only what Saxon prints has the line of a dynamic error
    os.dup2(report.fileno(), 1)
    os.dup2(report.fileno(), 2)
    _first = saxonche.PySaxonProcessor(license=False)  # the library ends with its last processor
    compiled: dict[str, Compiled] = {}
    while True:
        try:
            request = msgspec.msgpack.decode(requests.recv_bytes())
        except EOFError:
            os._exit(0)
        report.seek(0)
        report.truncate()
        reply = answer(request, compiled)
        report.seek(0)
        printed = report.read(MAX_REPORT_BYTES).decode(errors="replace")
        replies.send_bytes(msgspec.msgpack.encode({**reply, "report": printed}))


if __name__ == "__main__":
    main()
