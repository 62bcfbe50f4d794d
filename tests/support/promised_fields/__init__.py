"""Lists the fields of responses and of `--json`, for their snapshots."""
