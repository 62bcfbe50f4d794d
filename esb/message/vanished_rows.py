"""The rule that data which has vanished is not believed."""


def has_vanished(left: int, before: int = 0) -> bool:
    """Whether a whole list with `left` rows, in place of one with `before` rows, needs the consent of an operator.

    That is so if it is empty, or has fewer than half of the rows.
    """
    return not left or 2 * left < before
