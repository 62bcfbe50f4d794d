"""Drafts of the configuration: the edited text of a file, or a route from the form of a template."""
