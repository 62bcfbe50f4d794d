"""Finds the columns that a configuration names, so that a reader can give a header these spellings.

Begin with `with_named_columns` in `routes`, which follows the rows through the steps. `lineage` follows them through
one expression.

The readers apply `spell_columns` to their header, which is why these columns are found in any letter case.
"""
