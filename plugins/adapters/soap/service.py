"""A WSDL as the options of a source or target select from it."""

from __future__ import annotations

from collections.abc import Sequence

from esb_plugins.adapters.soap.documents import WSDL, XS, Document, read_documents
from esb_plugins.adapters.soap.operations import Definitions, Operation, choose
from esb_plugins.adapters.soap.options import SoapSource, SoapTarget
from esb_plugins.adapters.soap.schemas import Schemas
from msgspec import Struct

from esb import Context, OptionError


class Service(Struct, frozen=True):
    """A service of a WSDL. `operations` are the selected operations; `offered` are all operations of its ports."""

    documents: Sequence[Document]
    operations: Sequence[Operation]
    offered: Sequence[Operation]
    schemas: Schemas


def read_service(options: SoapSource | SoapTarget, context: Context) -> Service:
    """Reads the WSDL and compiles its schemas. Raises OptionError."""
    documents = read_documents(options.soap, context.resource)
    every = list(Definitions(documents).operations())
    operations = choose(every, options.operation, options.port, options.version)
    shapes = [shape for item in operations for shape in (item.request, item.response) if shape is not None]
    names = {item.get("name") for document in documents for item in document.root.iter(f"{XS}element", f"{WSDL}part")}
    for name in options.mtom:
        if name not in names:
            raise OptionError("mtom", f'the WSDL has no element "{name}"', "write its name without a prefix or a path")
    return Service(
        documents, operations, choose(every, None, options.port, options.version), Schemas(documents, shapes)
    )
