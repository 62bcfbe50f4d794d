"""ASTM E1381 (CLSI LIS1), the link layer of laboratory analysers: `frame = "astm"` of `tcp` and `serial`.

Begin with `link`, the protocol of one connection. `frames` is its pure part. `source` stores what arrives, with a
journal for unfinished messages. `line` lets a source and a target use the same connection.
"""
