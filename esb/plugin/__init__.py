"""The plugin system: interfaces of components, their registry, and time limits for their code.

Begin with `component.py`. A plugin implements the interfaces of `sources.py`, `targets.py`, `steps.py` and `codecs.py`:
a call that returns has done its work, a call that raises has not. `registry.py` finds and loads plugins,
`validation.py` checks them, and `watchdog.py` stops code that computes too long.
"""
