"""Formats the answers to a blocking finding as lines to paste."""

import json
from collections.abc import Sequence

from esb.config.specs.components import Place
from esb.errors import Answer as Answer
from esb.errors import format_answers


def offer_answers(answers: Sequence[Answer], section: str) -> str:
    """Formats the answers to a finding as a hint with lines to add.

    `section` says where the line belongs, such as "the target".
    """
    return format_answers(f"add one of these lines to {section}", answers)


def offer_replacements(answers: Sequence[Answer], replaced: str) -> str:
    """Offers texts that take the place of another one, which `replaced` names."""
    return format_answers(f"write {'one of these' if answers[1:] else 'this'} in place of {replaced}", answers)


def offer_waiver(hint: str, waiver: Answer) -> str:
    """Offers a waiver as the alternative to what a hint advises."""
    cure = hint.removesuffix(".") or "correct it"
    instruction = f"{cure} Otherwise add" if cure.endswith("?") else f"{cure}, or add"
    return format_answers(instruction, [waiver])


def waiver_answer(code: str, place: Place, condition: str) -> Answer:
    """The waiver of a finding in the section of this place, for an exception that no setting can express."""
    section = json.dumps(".".join(map(str, place[:2])), ensure_ascii=False)
    keys = (f'code = "{code}"', f"at = {section}", 'reason = "..."')
    return "\n".join(["[[waive]]", *keys]), condition
