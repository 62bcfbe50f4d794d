"""The names of months and weekdays, by language."""

import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from msgspec import Struct

_TAG: Final = re.compile(r"([a-z]{2})(?:[-_][A-Za-z]{2})?")


class Language(Struct, frozen=True, cache_hash=True):
    """The names of the months and weekdays in one language, separated by spaces.

    Weekdays begin with Monday. `months_after_day` are for languages that decline the month in a date. `also_read` are
    other spellings of months, with their numbers.
    """

    months: str
    short_months: str
    weekdays: str
    short_weekdays: str
    months_after_day: str = ""
    also_read: tuple[tuple[str, int], ...] = ()


LANGUAGES: Final[Mapping[str, Language]] = {
    "cs": Language(
        "leden únor březen duben květen červen červenec srpen září říjen listopad prosinec",
        "led úno bře dub kvě čvn čvc srp zář říj lis pro",
        "pondělí úterý středa čtvrtek pátek sobota neděle",
        "po út st čt pá so ne",
        "ledna února března dubna května června července srpna září října listopadu prosince",
    ),
    "da": Language(
        "januar februar marts april maj juni juli august september oktober november december",
        "jan feb mar apr maj jun jul aug sep okt nov dec",
        "mandag tirsdag onsdag torsdag fredag lørdag søndag",
        "man tirs ons tors fre lør søn",
    ),
    "de": Language(
        "Januar Februar März April Mai Juni Juli August September Oktober November Dezember",
        "Jan Feb Mär Apr Mai Jun Jul Aug Sep Okt Nov Dez",
        "Montag Dienstag Mittwoch Donnerstag Freitag Samstag Sonntag",
        "Mo Di Mi Do Fr Sa So",
        also_read=(("Jänner", 1), ("Jän", 1), ("Mrz", 3), ("Maerz", 3), ("Sept", 9)),
    ),
    "en": Language(
        "January February March April May June July August September October November December",
        "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec",
        "Monday Tuesday Wednesday Thursday Friday Saturday Sunday",
        "Mon Tue Wed Thu Fri Sat Sun",
        also_read=(("Sept", 9),),
    ),
    "es": Language(
        "enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre",
        "ene feb mar abr may jun jul ago sept oct nov dic",
        "lunes martes miércoles jueves viernes sábado domingo",
        "lun mar mié jue vie sáb dom",
        also_read=(("sep", 9), ("setiembre", 9)),
    ),
    "fr": Language(
        "janvier février mars avril mai juin juillet août septembre octobre novembre décembre",
        "janv. févr. mars avr. mai juin juil. août sept. oct. nov. déc.",
        "lundi mardi mercredi jeudi vendredi samedi dimanche",
        "lun. mar. mer. jeu. ven. sam. dim.",
        also_read=(("fevrier", 2), ("aout", 8), ("decembre", 12)),
    ),
    "it": Language(
        "gennaio febbraio marzo aprile maggio giugno luglio agosto settembre ottobre novembre dicembre",
        "gen feb mar apr mag giu lug ago set ott nov dic",
        "lunedì martedì mercoledì giovedì venerdì sabato domenica",
        "lun mar mer gio ven sab dom",
    ),
    "nb": Language(
        "januar februar mars april mai juni juli august september oktober november desember",
        "jan feb mar apr mai jun jul aug sep okt nov des",
        "mandag tirsdag onsdag torsdag fredag lørdag søndag",
        "man tir ons tor fre lør søn",
    ),
    "nl": Language(
        "januari februari maart april mei juni juli augustus september oktober november december",
        "jan feb mrt apr mei jun jul aug sep okt nov dec",
        "maandag dinsdag woensdag donderdag vrijdag zaterdag zondag",
        "ma di wo do vr za zo",
    ),
    "pl": Language(
        "styczeń luty marzec kwiecień maj czerwiec lipiec sierpień wrzesień październik listopad grudzień",
        "sty lut mar kwi maj cze lip sie wrz paź lis gru",
        "poniedziałek wtorek środa czwartek piątek sobota niedziela",
        "pon. wt. śr. czw. pt. sob. niedz.",
        "stycznia lutego marca kwietnia maja czerwca lipca sierpnia września października listopada grudnia",
    ),
    "pt": Language(
        "janeiro fevereiro março abril maio junho julho agosto setembro outubro novembro dezembro",
        "jan fev mar abr mai jun jul ago set out nov dez",
        "segunda-feira terça-feira quarta-feira quinta-feira sexta-feira sábado domingo",
        "seg ter qua qui sex sáb dom",
    ),
    "sv": Language(
        "januari februari mars april maj juni juli augusti september oktober november december",
        "jan feb mar apr maj jun jul aug sep okt nov dec",
        "måndag tisdag onsdag torsdag fredag lördag söndag",
        "mån tis ons tors fre lör sön",
    ),
}
ENGLISH: Final = LANGUAGES["en"]


def is_language_tag(text: str) -> bool:
    """Whether a text looks like `de` or `de-AT`. No time zone has such a name."""
    return _TAG.fullmatch(text) is not None


@cache
def month_numbers(language: Language) -> Mapping[str, int]:
    """The months from 1 to 12, by each of their names in small letters and without a dot."""
    numbers = _numbers(language.months, language.short_months, language.months_after_day)
    return numbers | {name.lower(): number for name, number in language.also_read}


@cache
def weekday_numbers(language: Language) -> Mapping[str, int]:
    """The weekdays from 1 for Monday to 7, by each of their names in small letters and without a dot."""
    return _numbers(language.weekdays, language.short_weekdays)


def _numbers(*lists: str) -> dict[str, int]:
    return {name.lower().rstrip("."): number for names in lists for number, name in enumerate(names.split(), 1)}
