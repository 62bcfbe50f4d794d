"""The variable `source` of a message whose source could not read some of its fields."""

from typing import Any, Final

from esb.errors import ExpressionError, with_hint

UNREADABLE_KEY: Final = "unreadable"
"""The field of `source` with a rough text for each field that is not in its charset, such as the subject of a mail."""


class PartlyReadSource(dict[str, Any]):
    """Fails each expression that reads an unreadable field. An absent field would silently make a condition false."""

    def __missing__(self, name: str) -> Any:
        self.refuse_unreadable(name)
        raise KeyError(name)

    def __contains__(self, name: object) -> bool:
        self.refuse_unreadable(name)
        return super().__contains__(name)

    def get(self, name: str, default: Any = None, /) -> Any:
        self.refuse_unreadable(name)
        return super().get(name, default)

    def refuse_unreadable(self, name: object) -> None:
        """Raises ExpressionError if this field is unreadable."""
        if name in self[UNREADABLE_KEY] and not super().__contains__(name):
            field = f"source.{UNREADABLE_KEY}.{name}"
            either = f"(has({field}) ? {field} : source.{name})"
            hint = f"ask the sender to declare it. If a rough text will do, write {either}"
            raise ExpressionError(with_hint(f"source.{name} is not in its charset", hint), code="M213")
