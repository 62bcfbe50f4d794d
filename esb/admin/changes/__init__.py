"""Changes of the configuration: plan, apply, approvals and rollback."""
