"""Date formats such as `%d.%m.%Y`, for every place at which a configuration has one.

`date_format` splits a format into its parts. `reading` and `writing` use them, and `faults` finds the formats that
cannot be meant. Nothing depends on the locale of the machine.
"""
