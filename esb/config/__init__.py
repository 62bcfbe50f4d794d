"""The configuration: `routes.toml` with its includes, contracts and lookups, loaded into one `Config`.

Begin in `loader.py`. `model.py` and `specs/` have the typed values, `sections/` a reader for each section of the file,
`lint/` the checks that need the whole configuration, and `toml/` the positions and messages of problems.

`ways.py` says where a route sends and which steps it runs, and `RouteGraph` in `route_graph.py` follows these links
from route to route. A caller that leaves out a kind of link must say why. `tests/config/test_ways.py` tries each rule
on each kind of link.
"""
