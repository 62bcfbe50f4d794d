"""The shape of a document: a graph of types, read on demand from XML Schema or JSON Schema.

Begin with `shape.py`. `xsd_shapes.py` and `json_shapes.py` read shapes from schemas. To learn the names, counts, types
or codes of a document, take its `Contract.shape`, and use the functions of `walks.py`.

The graph may have cycles, and a real schema has millions of paths. So walk a document or a map along it, never the
graph by itself.
"""
