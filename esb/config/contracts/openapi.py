"""Loads one schema of an OpenAPI document, `contracts/shop.openapi.yaml#/components/schemas/Order`."""

from collections.abc import Mapping
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from esb.config.contracts.schema_bundle import Dialect, SchemaBundle
from esb.config.contracts.schema_files import FOLDER_PREFIX, SchemaFolder, read_json
from esb.errors import MessageError, OptionError
from esb.message.trees.json_pointer import resolve_pointer
from esb.plugin.extras import install_hint
from esb.plugin.on_demand import file_reader
from esb.redaction import one_line

SUFFIXES: Final = (".openapi.yaml", ".openapi.yml", ".openapi.json")
_RESPONSES: Final = "/responses/"


def split_name(name: str) -> tuple[str, str] | None:
    """Splits the name of a contract into its file and the pointer in it; None when it does not name an OpenAPI
    document."""
    file, _, place = name.removeprefix(FOLDER_PREFIX).partition("#")
    return (file, place) if file.endswith(SUFFIXES) else None


def read_document(file: Path) -> Any:
    """Reads a JSON or YAML file, with exact numbers. Raises ValueError."""
    if (read := file_reader(file.suffix)) is None:
        return read_json(file)
    try:
        return read(file.read_bytes())
    except ImportError:
        raise ValueError(f"YAML needs: {install_hint('yaml')}") from None
    except MessageError as error:
        raise ValueError(str(error)) from error


def dialect_of(tree: Any) -> Dialect | None:
    """The dialect of the schemas in a document; None when the document does not name one. Raises ValueError for
    unsupported versions of OpenAPI."""
    if not isinstance(tree, Mapping):
        return None
    if "swagger" in tree:
        raise ValueError(f"it is Swagger {tree['swagger']}, and esb reads only OpenAPI 3.0 and 3.1")
    if "openapi" not in tree:
        return "json" if "$schema" in tree or "$id" in tree else None
    version = str(tree["openapi"])
    if not version.startswith(("3.0", "3.1")):
        raise ValueError(f"it is OpenAPI {one_line(version, 20)}, and esb reads only 3.0 and 3.1")
    return "3.0" if version.startswith("3.0") else "json"


def load_schema(folder: Path, name: str) -> tuple[Any, list[Path]]:
    """The schema as JSON Schema 2020-12, with all that it refers to, and the files that it comes from.

    Raises OptionError when the schema does not exist or is invalid.
    """
    file, place = split_name(name) or ("", "")
    path = folder / file
    if Path(file).name != file or not path.is_file():
        documents = [entry.name for entry in sorted(folder.glob("*")) if entry.name.endswith(SUFFIXES)]
        hint = _suggest(file, documents) or f"put {file} there"
        raise OptionError("", f"file not found: contracts/{file}", hint, code="E232")
    schema_folder = SchemaFolder(path)
    try:
        tree = read_document(path)
        dialect = dialect_of(tree)
        if not isinstance(tree, Mapping) or "openapi" not in tree or dialect is None:
            raise ValueError("it does not say which version of OpenAPI it is")
        _check_place(tree, file, place)
        bundle = SchemaBundle(schema_folder, read_document, dialect_of, for_responses=_RESPONSES in place)
        return bundle.bundle(path, place, dialect), schema_folder.files
    except ValueError as error:
        message = schema_folder.first_error or one_line(str(error).split("\n")[0], 200)
        raise OptionError("", f"{file} is not an OpenAPI document that can be used: {message}", code="E233") from error


def _check_place(tree: Mapping[str, Any], file: str, place: str) -> None:
    """Raises OptionError when there is no schema at this place."""
    schemas = schema_places(tree)
    with suppress(ValueError):
        if place.startswith("/") and isinstance(resolve_pointer(tree, place), (Mapping, bool)):
            return
    hint = _suggest(place, schemas) or "write FILE#/components/schemas/NAME"
    raise OptionError("", f'{file} has no schema "#{place}"', hint, code="E232")


def schema_places(tree: Any) -> list[str]:
    """The pointers to all named schemas of a document."""
    components = tree.get("components") if isinstance(tree, Mapping) else None
    schemas = components.get("schemas") if isinstance(components, Mapping) else None
    return [f"/components/schemas/{name}" for name in schemas] if isinstance(schemas, Mapping) else []


def _suggest(name: str, known: list[str]) -> str:
    if similar := get_close_matches(name, known, 1):
        return f'did you mean "{similar[0]}"?'
    return f"there are {', '.join(known[:8])}" if known else ""
