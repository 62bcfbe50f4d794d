"""The rules of the house in `policy.toml`: checks in CEL that a configuration must pass. Begin with `verdict.py`."""
