"""Each job of the manual with its good data, its bad data and the repair. Tests decide what must hold between these.

`catalog` has the jobs. They consist of `actions`, which send the `samples` of a page, and of `partners`. A `site` runs one,
and `results` reads its targets.
"""
