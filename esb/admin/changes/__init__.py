"""Changes of the configuration: plan, apply, rollback, canary and shadow comparison."""
