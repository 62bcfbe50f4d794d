"""The kit for adapters of framed protocols. Begin with `frames.py`; `serving.py` makes a source of it, `pool.py` the
connections of a target."""
