"""The step `run`: replaces the body by the output of a program that reads it."""

import time
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Final, Literal

from esb_plugins.adapters.command.process import (
    ProgramKilled,
    ProgramLimits,
    ProgramResult,
    build_argv,
    check_exit_codes,
    check_program,
    redact_stderr,
    run_program,
)
from msgspec import Struct

from esb import (
    Component,
    Context,
    Dropped,
    Duration,
    Message,
    MessageError,
    Reach,
    Secret,
    Size,
    Template,
    Text,
    one_line,
)

ExitMeaning = Literal["done", "bad", "drop", "transient"]


class RunStep(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `run`.

    `run` is the program with its arguments. It reads the body from its standard input, and its output is the new body.
    `exit` gives exit codes a meaning; `transient` is tried again within `timeout`. The environment has only `env` and
    `secrets`.
    """

    run: tuple[Template, ...]
    timeout: Duration = Duration(10)
    exit: dict[str, ExitMeaning] = {}
    env: dict[str, Template] = {}
    secrets: dict[str, Secret] = {}
    media: str = ""
    max_output: Size = Size(16_000_000)


class CommandFilter:
    """Converts a body with a program, in a thread. The program may run several times for one message (explain, tests,
    recovery after a crash), so it must have no side effects."""

    def __init__(self, options: RunStep, context: Context) -> None:
        self._options = options
        self._context = context
        self._run = [context.template(text) for text in options.run]
        self._env = {name: context.template(text) for name, text in options.env.items()}

    def apply(self, message: Message) -> Sequence[Message]:
        """Returns the message with the program's output as its body. Raises MessageError when the program fails, or
        Dropped."""
        if type(message.body) is not bytes and message.changed and message.codec is None:
            raise MessageError(
                "run: a mapped body has no format. Add a write step before this one", code="M221", place="body"
            )
        body = message.written()
        secrets = {name: self._context.secret(reference) for name, reference in self._options.secrets.items()}
        environment = {name: _argument(text, message) for name, text in self._env.items()} | secrets
        try:
            values = [_argument(text, message) for text in self._run]
            argv = build_argv(self._context.folder, self._options.run, values)
            with self._context.waiting(float(self._options.timeout)):
                result = self._run_until_settled(argv, body, environment)
        except (OSError, ValueError) as error:
            raise self._error(f"it cannot be run: {error}") from error
        except ProgramKilled as killed:
            reason = f"{killed}{_last_line(redact_stderr(killed.stderr, secrets))}"
            raise self._error(reason, "M401" if killed.timed_out else "M402") from None
        self._check_exit_code(result, redact_stderr(result.stderr, secrets))
        changed = message.with_(body=result.output, changed=True, format="", codec=None, memory=None, tree=None)
        return (changed.with_(media_type=self._options.media),)

    def _run_until_settled(self, argv: Sequence[str], body: bytes, environment: dict[str, str]) -> ProgramResult:
        """Runs the program until it does not fail with a transient exit code, or the timeout would pass. The pause
        doubles after each run."""
        left_s = float(self._options.timeout)
        pause = 0.1
        while True:
            limits = ProgramLimits(left_s, int(self._options.max_output), only_own_time=True)
            result = run_program(argv, body, environment, limits)
            left_s -= result.seconds + pause
            if self._options.exit.get(str(result.code)) != "transient" or left_s <= 0:
                return result
            time.sleep(pause)
            pause *= 2

    def _check_exit_code(self, result: ProgramResult, stderr: str) -> None:
        """Returns when the exit code means success. Raises MessageError or Dropped."""
        meaning = self._options.exit.get(str(result.code), "done" if result.code == 0 else "bad")
        if meaning == "drop":
            raise Dropped(f"{self._options.run[0]} ended with {result.code}{_last_line(stderr)}")
        if meaning != "done":
            reason = f"it ended with {result.code}" if result.code >= 0 else f"signal {-result.code} ended it"
            raise self._error(reason + _last_line(stderr))

    def _error(self, reason: str, code: str = "M400") -> MessageError:
        return MessageError(f"{self._options.run[0]}: {reason}", code=code, place="run")


def _argument(text: Text, message: Message) -> str:
    """The filled template. Raises MessageError for a list or a map."""
    value = text.fill(message)
    if isinstance(value, (list, dict)):
        fault = (
            f"run: {text.text:.60} is a list or a map, and a program needs a string. Use one item, or join the items"
        )
        raise MessageError(fault, code="M261", place=text.text[:80])
    return str(value)


def _last_line(stderr: str) -> str:
    """Returns the last line of standard error, formatted to be appended to a reason."""
    return f": {one_line(stderr.splitlines()[-1], 200)}" if stderr else ""


def check_options(options: RunStep) -> None:
    """Raises OptionError for an invalid program or exit code."""
    check_program(options.run)
    check_exit_codes(options.exit)


def open_step(options: RunStep, context: Context) -> AbstractAsyncContextManager[CommandFilter]:
    check_options(options)
    return nullcontext(CommandFilter(options, context))


STEP: Final[Component[Any]] = Component(
    kind="step",
    name="run",
    about="Runs a program with the body as its input; its output is the new body.",
    options=RunStep,
    main="run",
    reach=lambda options: Reach(programs=options.run),
    open=open_step,
    trusted=True,
    check=check_options,
    blocking=True,
    example='do = [{ run = ["/usr/bin/tr", "a-z", "A-Z"], timeout = "10s", exit = { 3 = "transient" } }]',
)
