"""Two languages of the configuration that are built on CEL: `[map.NAME]` for trees, and templates for whole texts.

Begin with `compiler.py`, which turns a map into the `CompiledMap` of `mapping.py`. `text_template.py` has the
templates, and `scopes.py` the variables within an `each` for both.
"""
