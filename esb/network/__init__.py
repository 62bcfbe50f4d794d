"""The kit for adapters of framed protocols. Begin with `frames.py`; `serving.py` has the sources, and `pool.py`
the connections of a target."""
