"""Checks of single expressions and texts whose value is not what it seems. Each module has one kind of problem."""
