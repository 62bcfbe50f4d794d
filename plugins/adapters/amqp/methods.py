"""AMQP methods that name a queue or an exchange. pamqp allows only some ASCII letters in a name, RabbitMQ any text."""

from __future__ import annotations

from pamqp import commands


class _AnyName:
    def validate(self) -> None:
        """Leaves the check of names to the broker."""


class DeclareQueue(_AnyName, commands.Queue.Declare):
    """`queue.declare`"""


class BindQueue(_AnyName, commands.Queue.Bind):
    """`queue.bind`"""


class Consume(_AnyName, commands.Basic.Consume):
    """`basic.consume`"""


class DeclareExchange(_AnyName, commands.Exchange.Declare):
    """`exchange.declare`"""
