"""Unwraps the outcome of one item from a batch, in which each item has a result or an error."""


def result_or_raise[T](outcome: T | BaseException) -> T:
    """Raises the outcome if it is an exception, and otherwise returns it."""
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome
