"""AMQP methods that name a queue or an exchange. pamqp allows only some ASCII letters in a name, RabbitMQ any text."""

from pamqp import commands


class _AnyName:
    """Lets a method of pamqp take any name."""

    def validate(self) -> None:
        """Leaves the check of names to the broker."""


class DeclareQueue(_AnyName, commands.Queue.Declare):
    """`queue.declare`, which creates a queue, or with `passive` only asks for it."""


class BindQueue(_AnyName, commands.Queue.Bind):
    """`queue.bind`, which binds a queue to an exchange."""


class Consume(_AnyName, commands.Basic.Consume):
    """`basic.consume`, which starts a consumer."""


class DeclareExchange(_AnyName, commands.Exchange.Declare):
    """`exchange.declare`, which creates an exchange, or with `passive` only asks for it."""
