"""The option `many` of the formats whose body can have several documents: MessagePack and YAML."""

from typing import Any

from esb import EncodeError


def list_documents(tree: Any) -> list[Any]:
    """Returns the documents to write: the items of `{"rows": [...]}`, or any other tree as one document.

    Raises EncodeError if `rows` is not a list.
    """
    documents = tree["rows"] if isinstance(tree, dict) and list(tree) == ["rows"] else [tree]
    if not isinstance(documents, list):
        raise EncodeError("with many = true, rows must be a list of documents", place="body.rows")
    return documents
