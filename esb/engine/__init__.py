"""The running bus: start, stop, reload, canary trials, pauses and maintenance. Begin with `bus.py`, which puts all
parts
together; `reload.py` replaces the configuration, `config_versions.py` decides which one."""
