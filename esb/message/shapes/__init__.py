"""The shape of a document: a graph of types, read on demand from XML Schema or JSON Schema.

The graph may have circles, and a real schema has millions of paths. Walk a document or a map along it, never the graph
by itself.

To learn the names, counts, types or codes of a document, begin with `Contract.shape`, and use the walks of `walks.py`.
"""
