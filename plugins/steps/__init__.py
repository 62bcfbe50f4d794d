"""The steps that `do = [...]` in the configuration can run.

A step has a module with its options, its class and its `esb_steps` hook, which is named like the step in `routes.toml`.
The other modules hold code that several steps share. Begin reading in `keep.py`, which is short. `loop.py` shows a step
that runs other steps or sends requests.
"""
