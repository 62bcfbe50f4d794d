"""Gives the sources of a configuration the numbers that the register has for them. Pure."""

from msgspec.structs import replace

from esb.config.model import Config
from esb.engine.register.matching import Register, match


def match_config(register: Register, config: Config) -> Register:
    """Assigns permanent numbers to all sources of a configuration, and returns the updated record of them.

    A stopped route is left as it is, because it may lack some sources.
    """
    wanted = {
        name: [source.marks for source in route.sources]
        for name, route in config.routes.items()
        if route.sources and name not in config.stopped_routes
    }
    return match(register, wanted)


def with_numbers(config: Config, register: Register) -> Config:
    """Returns the configuration with the numbers of its sources. `register` is the result of `match_config`."""
    numbers = {}
    for name, route in config.routes.items():
        found = register.sources[name].numbers if name in register.sources else ()
        if len(found) == len(route.sources) and found != tuple(range(len(found))):
            numbers[name] = found
    return config if numbers == config.source_numbers else replace(config, source_numbers=numbers)


def number_both(register: Register, before: Config, after: Config) -> tuple[Config, Config, Register]:
    """Assigns permanent source numbers to the old and the new configuration, so that their sources can be compared.

    Returns both configurations, and the record of the numbers after the change.
    """
    earlier = match_config(register, before)
    later = match_config(earlier, after)
    return with_numbers(before, earlier), with_numbers(after, later), later
