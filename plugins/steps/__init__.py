"""The steps that `do = [...]` in the configuration can run.

Each module is one step with its options, its class and its `esb_steps` hook, and is named like the step in
`routes.toml`. Begin reading in `keep.py`, which is short. `loop.py` shows a step that runs other steps or sends
requests.
"""
