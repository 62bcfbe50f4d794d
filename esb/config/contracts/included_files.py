"""Finds the files that a schema or a WSDL includes, by asking the reader of its kind."""

from collections.abc import Sequence
from pathlib import Path

from esb.config.contracts.contract import SCHEMATRON_SUFFIXES
from esb.config.contracts.schema_files import SchemaFolder
from esb.message.schemas import SchemaFiles
lazy from esb.config.contracts.json_checker import json_contract
lazy from esb.config.contracts.schematron_checker import list_schematron_files
lazy from esb.config.contracts.xsd_files import XsdFiles, list_wsdl_files


def list_included(folder: Path, file: Path) -> Sequence[Path]:
    """Returns the other files of `folder` that are read with this one. A reader is imported on demand.

    Raises OptionError, ValueError or OSError for an invalid file, and ImportError if its reader lacks a library.
    """
    match file.suffix:
        case ".xsd":
            return XsdFiles(file).files[1:]
        case ".wsdl":
            return list_wsdl_files(folder, file)[1:]
        case ".json":
            return json_contract(file.stem, file).files[1:]
        case ".avsc" | ".proto":
            reader = SchemaFiles(SchemaFolder(file).find)
            reader.read(file.name, "AVRO" if file.suffix == ".avsc" else "PROTOBUF")
            return reader.files[1:]
        case suffix if suffix in SCHEMATRON_SUFFIXES:
            return list_schematron_files(file)[1:]
    return ()
