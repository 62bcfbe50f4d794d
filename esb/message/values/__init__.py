"""Single values: their types, their spellings, and how they are compared and written.

Begin with `typed_values.py`, then read `readings.py` and `value_rules.py`.

To add a type, write a class in `typed_values.py`, and put it at the end of `TYPED_TEXTS`.
`esb/engine/routing/stored_types.py` keeps the types in the store. `value_rules.py` defines "no value" and keys.

`readings.py` decides how a string is compared with a number, a date or a boolean. `value_equality.py` and
`value_order.py` use it for expressions, selectors and tables. Add each new spelling to
`tests/support/foreign_spellings.py`.
"""
