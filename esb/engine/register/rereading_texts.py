"""Explains the forecast for a source: what will happen to it, and what its owner can do. Pure."""

from collections.abc import Iterator

from esb.config.model import Config
from esb.config.tools.describe import describe_value
from esb.engine.register.rereading import Forecast
from esb.engine.register.source_inputs import ConfiguredSource, KnownSource
from esb.message.masking import Mask
from esb.message.source_names import source_name, source_number
from esb.redaction import mask_login


def explain_forecast(config: Config, forecast: Forecast) -> str:
    """Returns the text that tells the user what a change means for a source, for a warning or a pause. `config` is the
    bound configuration after the change.
    """
    sentences = list(_list_sentences(config, forecast))
    if forecast.was_paused:
        sentences.append("If this change only undoes the one that has paused the route, nothing is read again.")
    if forecast.reads_again:
        route = config.names.shown("route", forecast.source.route)
        sentences.append(f"To let it read, resume route {route}.")
    return " ".join(sentences)


def show_source(config: Config, source: KnownSource) -> str:
    """The name of a source as commands take it, such as `orders.1`."""
    route = config.names.shown("route", source.route)
    return source_name(route, source_number(source.name, source.route)).removeprefix("route.")


def _show_address(config: Config, source: ConfiguredSource) -> str:
    return mask_login(Mask(config.hidden_fields).text(describe_value(source.spec.main_value)))


def _list_sentences(config: Config, forecast: Forecast) -> Iterator[str]:
    name = show_source(config, forecast.source)
    match forecast.outcome:
        case "foreign position":
            yield f"source {name} may now read other data, but keeps its position."
            yield "That is right for a server that has moved. With unrelated data it skips or repeats records."
            yield "In that case, add the new source first, and remove the old one in a second change."
        case "void position":
            yield f"the saved position of source {name} does not fit its new settings."
            yield "It reads nothing until you reset the source to a new position."
        case "other folder":
            yield f"source {name} reads another folder, {_show_address(config, forecast.source)}."
            yield "The files there are read as new, even if they are copies of files that it has sent."
            yield "Move such copies away first."
        case "unknown folder":
            address = _show_address(config, forecast.source)
            yield f"source {name} now reads {address}."
            yield "Its server could not be asked whether that is the same folder as before."
            yield "If it is another one, the files there are read as new."
        case "drops position":
            yield f"source {name} no longer remembers what it has read."
            yield "It reads everything again that it has left in place, so move that away first."
        case "late was":
            yield "it returns to the position of its former name, and sends again what it has read without `was`."
        case "may have moved":
            yield f"source {name} starts without a position, and its route loses a source with equal options."
            yield "If that source has only moved, change its address first, and the rest of `from` in a second change."
        case "takes over":
            yield from _explain_takeover(config, forecast)
        case "continues" | "begins":
            return


def _explain_takeover(config: Config, forecast: Forecast) -> Iterator[str]:
    source = forecast.source
    other = forecast.other or source
    route = config.names.shown("route", source.route)
    former_route = config.names.shown("route", other.route)
    name = show_source(config, source)
    yield f"source {name} reads the same data as {show_source(config, other)} did, but without that position."
    if other.route not in config.routes:
        yield f'To continue there, write was = "{former_route}" in [route.{route}].'
    elif config.routes[other.route].was == route:
        yield f'The line was = "{route}" in [route.{former_route}] moves the position, and does not copy it.'
        yield f"If {former_route} is a copy, apply the change without that line, or roll it back."
    elif source.spec.component.position is not None:
        yield f"To continue there, reset source {name} to that position."
