"""The running bus: start, stop, reload, pauses and maintenance.

Begin with `bus.py`, which puts all parts together. `inbound.py` runs the sources, and `outbound.py` has the lanes of
the targets. `reload.py` replaces the configuration, and `esb/admin/changes/config_versions.py` decides which one runs.

Three modules notice a partner that fails without an error: `esb/message/trees/expected_documents.py` finds an
unexpected document, `mounts/guard.py` a share that is no longer mounted, and `ingress/poll_watch.py` a poll that hangs.
"""
