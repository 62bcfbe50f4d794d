"""Gives an earlier configuration the users, keys and limits of access that run now.

They are written into its texts. So the result has its own hash, and a restart loads it like any other configuration."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from copy import deepcopy
from typing import Any, Final, get_args

from esb.config.lint.remotes import list_secret_names
from esb.config.loader import load
from esb.config.model import Config
from esb.config.names.renames import find_later_names
from esb.config.sections.access.users import is_person
from esb.config.sections.files.config_files import ConfigFiles
from esb.config.sections.option_values import leaves
from esb.config.sections.rows.expansion import without_rows
from esb.config.specs.components import Place
from esb.config.toml import syntax
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.config.toml.positions import Positions
from esb.config.toml.writer import format_document
from esb.errors import ConfigError, Problem
from esb.message.part_names import Names, PartKind
from esb.plugin.component import Kind
from esb.plugin.registry import Registry
from esb.remedies import RemedyKind

Values = dict[str, Any]

_BUS_KEYS: Final = (
    "egress",
    "hide",
    "unmask",
    "approve",
    "approvers",
    "drafts_allow",
    "audit_key",
    "encrypt",
    "broker_user",
    "broker_password",
)
_ADMIN_KEYS: Final = ("admin", "admin_key", "admin_tls", "admin_hosts")
_CALLER_KEYS: Final = ("verify", "users")
_LOGIN_KEYS: Final = ("auth", "user", "password", "login", "host_key")
_GUARD_KEYS: Final = frozendict(
    source=(*_LOGIN_KEYS, *_CALLER_KEYS, "scopes", "allow", "tls", "require_tls", "listener"),
    target=_LOGIN_KEYS,
)
_CALLING: Final = (("target",), ("connection",))
_PEOPLE_KEYS: Final = ("editors", "approvers")
_SECTIONS: Final = ("connection", "route", "target", "template", "steps", "lookup", "decision", "notify")
_SECRET: Final = re.compile(r"(\w+ )?\{?secret:[\w.-]+\}?")
_SERVER: Final = re.compile(r"(?:://(?:[^/@]*@)?|^(?=[a-z][\w-]*\.[\w.-]+:\d))([^/?\s]*)")
"""The server of a URL, or a domain name with a port."""


class AccessConflict(ConfigError):
    """The earlier configuration needs the earlier value of one of the settings in `names`."""

    def __init__(self, reason: str, names: list[str]) -> None:
        message = f"the earlier configuration cannot run with the present users and keys: {reason}"
        super().__init__(Problem("S984", message, f"take back the earlier value of any of: {', '.join(names)}"))
        self.with_remedies(RemedyKind("Take one back", "rollback --restore NAME", "/ui/config", "POST /rollback").of())
        self.names = names


def keep_access(
    running: Config, earlier: Config, registry: Registry, restore: Collection[str] = ()
) -> tuple[Config, list[str]]:
    """Returns the earlier configuration with the present users, keys and limits of access, and the names of the
    settings that keep their present values, such as `user.ann`.

    The settings in `restore` get their earlier values. Raises ConfigError when the result cannot run.
    """
    names = find_later_names(running, earlier)
    earlier = earlier.written
    now = _with_names(_read_values(running, registry), names)
    # The secrets of a renamed row have its name, so they must go back with it.
    leaving = {name: row for name, row in running.rows.items() if name not in earlier.rows}
    now_expanded = _with_names(without_rows(running.raw_values, leaving), names)
    written = _read_values(earlier, registry)
    shared = {names.stored_place(use[:2]) for item in running.connections.values() for use in item.uses}
    shared |= {use[:2] for item in earlier.connections.values() for use in item.uses}
    shared = {place for place in shared if place[1] not in earlier.rows}  # no file has these sections
    merge = _AccessMerge(now, written, registry, restore, postponed=shared)

    def load_merged() -> Config:
        merge.keep_all([name for name, spec in earlier.auth.items() if spec.checks_callers])
        if not merge.kept:
            return earlier
        texts = _write_texts(earlier, written, merge.values)
        try:
            return load(earlier.file, registry, text_overrides=texts, snapshot_folder=earlier.snapshot_folder)
        except ConfigError as error:
            raise AccessConflict("; ".join(item.message for item in error.problems), merge.kept) from None

    config = load_merged()
    # A section with a connection shows its server and its login only when it is expanded.
    of_uses = _name_in_uses(earlier, merge.restored)
    restore = {*restore, *of_uses}
    if merge.keep_postponed(_AccessMerge(now_expanded, config.raw_values, registry, restore)):
        config = load_merged()
    # The parameters of a template show their effect only in the expanded routes.
    expanded = _AccessMerge(now_expanded, config.raw_values, registry, restore)
    expanded.keep_in_sections(["route"])
    expanded.keep_in_targets(earlier.rows)
    if expanded.kept:
        raise AccessConflict("a template gives a route its earlier access", expanded.kept)
    for name in sorted(restore - of_uses - merge.restored - expanded.restored):
        hint = f"the rollback keeps: {', '.join(merge.kept) or 'nothing'}"
        raise ConfigError(Problem("S984", f"there is no earlier value of {name} to restore", hint))
    return config, merge.kept


def _with_names(values: Mapping[str, Any], names: Names) -> Values:
    """Returns the present configuration values with each renamed route and target under the name that the rollback
    gives back to it.
    """
    renamed = deepcopy(dict(values))
    for kind in get_args(PartKind):
        renamed[kind] = {names.stored(kind, name): section for name, section in renamed.get(kind, {}).items()}
    for grant in (*renamed.get("user", {}).values(), *renamed.get("group", {}).values()):
        if "rights" in grant:
            grant["rights"] = {names.stored("route", route): rights for route, rights in grant["rights"].items()}
    return renamed


def _name_in_uses(config: Config, names: Collection[str]) -> set[str]:
    """Returns the paths that settings of a connection have in the components that use it: `target.erp.user` for
    `connection.mq.user`.
    """
    return {
        ".".join(map(str, (*use[:3], name.split(".", 2)[2])))
        for connection, spec in config.connections.items()
        for name in names
        if name.startswith(f"connection.{connection}.")
        for use in spec.uses
    }


def list_guarding_secrets(config: Config) -> set[str]:
    """Returns the secrets that may let somebody in, or protect the bus itself."""
    values = config.raw_values
    callers = [spec for spec in config.auth.values() if spec.checks_callers]
    guards = [value for path, value in leaves(values) if not {*path}.isdisjoint(_CALLER_KEYS)]
    return list_secret_names([callers, guards, *(values.get(kind) for kind in ("bus", "user", "listener"))])


def list_access_changes(running: Config, other: Config, registry: Registry) -> list[str]:
    """The names of the users, keys and limits of access that differ. The choice of a secret by a step is not one."""
    merge = _AccessMerge(_read_values(running, registry), _read_values(other, registry), registry, ())
    merge.keep_all([name for name, spec in other.auth.items() if spec.checks_callers])
    return [name for name in merge.kept if name.partition(".")[0] not in _SECTIONS or name.endswith(_PEOPLE_KEYS)]


def _read_values(config: Config, registry: Registry) -> Values:
    """The values of all files and of the environment. Unlike in `raw_values`, templates are not expanded."""
    files = ConfigFiles(config.file, Diagnostics(SourceMap()), config.file_texts, config.snapshot_folder)
    return files.merge(registry.components)


def _write_texts(config: Config, old: Values, new: Values) -> dict[str, str]:
    """Returns the texts of the configuration's files with the `new` values in place of the `old` ones.

    A changed section goes into the first file that had it, since its paths begin there.
    """
    files = {name: syntax.parse(text, name) for name, text in config.file_texts.items()}
    unchanged = deepcopy(files)
    for kind in (kind for kind in new if new[kind] != old.get(kind, {})):
        before = old.get(kind, {})
        after = new[kind]
        for name in (name for name in before | after if before.get(name) != after.get(name)):
            holders = [file[kind] for file in files.values() if name in file.get(kind, ())]
            if name in after:
                home = holders.pop(0) if holders else files[config.file.name].setdefault(kind, {})
                home[name] = after[name]
            for section in holders:
                del section[name]
    head = f"# Configuration {config.hash[:12]}, with the access that ran before the rollback.\n"
    return {
        name: text if files[name] == unchanged[name] else head + format_document(files[name], Positions(text))
        for name, text in config.file_texts.items()
    }


class _AccessMerge:
    """Keeps a rollback from undoing changes to users, logins and secrets.

    Copies the present settings of access from `now` into `values`, which begin as the earlier configuration.

    `kept` names each setting that differed. The logins of the `postponed` sections are left for `keep_postponed`.
    """

    def __init__(
        self,
        now: Mapping[str, Any],
        earlier: Mapping[str, Any],
        registry: Registry,
        restore: Collection[str],
        postponed: Collection[Place] = (),
    ) -> None:
        self._now = deepcopy(now)
        self._earlier = earlier
        self._postponed = postponed
        self._components = registry.components
        self._restore = restore
        self.values = deepcopy(dict(earlier))
        self.kept: list[str] = []
        self.restored: set[str] = set()

    def keep_all(self, caller_logins: Collection[str]) -> None:
        """Copies the present users, groups, logins, secrets and access keys. A removed login to another system comes
        back with its target, but a removed login that checks callers does not.
        """
        for kind in ("user", "group"):
            for grant in self._now.get(kind, {}).values():
                for route in list(grant.get("rights", ())):
                    if "*" not in route and route not in self.values.get("route", ()):
                        del grant["rights"][route]
            self._keep_named(kind, self._earlier.get(kind, {}) | self._now.get(kind, {}))
        self._keep_named("bus", (*_BUS_KEYS, *(_ADMIN_KEYS if "admin" in self.values.get("bus", ()) else ())))
        providers = [name for name, keys in self._now.get("auth", {}).items() if "ldap" in keys or "oidc" in keys]
        self._keep_named("auth", [*caller_logins, *providers])
        self.keep_in_sections(_SECTIONS)
        for _ in range(2):  # a login may name another one
            named = {value for path, value in leaves(self.values) if path[-1] in ("auth", "unmask", "approvers")}
            used = named.union(self.values["auth"])
            self._keep_named("auth", [name for name in self._now.get("auth", ()) if name in used])
        self._keep_secrets()

    def _keep_secrets(self) -> None:
        """Copies the present definitions of the secrets.

        A removed secret comes back only for a use that lets no caller in.
        """
        used = list_secret_names(self.values).union(self.values.get("secrets", ()))
        self._keep_named("secrets", [name for name in self._now.get("secrets", ()) if name in used])
        own = [
            value
            for path, value in leaves(self.values)
            if {*path}.isdisjoint(("from", "connection")) or {*path}.isdisjoint(_CALLER_KEYS)
        ]
        self._keep_named("secrets", sorted(list_secret_names(self._earlier) - list_secret_names(own)))

    def _keep_named(self, kind: str, names: Iterable[str]) -> None:
        section = self.values.setdefault(kind, {})
        for name in names:
            self._keep(section, (kind, name), self._now.get(kind, {}).get(name))

    def _keep(self, section: Values, place: Place, value: Any) -> None:
        """Keeps an access setting at its present value in a rollback, or removes it for None, unless the operator has
        asked to restore it.
        """
        key = str(place[-1])
        name = ".".join(map(str, place))
        if section.get(key) == value:
            return
        if name in self._restore:
            self.restored.add(name)
            return
        self.kept.append(name)
        if value is None:
            del section[key]
        else:
            section[key] = value

    def keep_in_sections(self, kinds: Iterable[str]) -> None:
        for kind in kinds:
            for name, section in self.values.get(kind, {}).items():
                self._keep_within(section, self._now.get(kind, {}).get(name), (kind, name))

    def keep_in_targets(self, names: Collection[str]) -> None:
        for name, section in self.values.get("target", {}).items():
            if name in names:
                self._keep_within(section, self._now.get("target", {}).get(name), ("target", name))

    def keep_postponed(self, expanded: _AccessMerge) -> bool:
        """Copies the present logins into the sections that use a `[connection.NAME]`, which show their server and login
        only in `expanded` form. The sections get the kept values as their own keys. Returns whether there are any.
        """
        for kind, name in sorted((str(kind), name) for kind, name in self._postponed):
            if section := deepcopy(expanded.values.get(kind, {}).get(name)):
                expanded._keep_within(section, expanded._now.get(kind, {}).get(name), (kind, name))
                self.values[kind][name] = _with_changes(self.values[kind][name], expanded._earlier[kind][name], section)
        self.kept += expanded.kept
        self.restored |= expanded.restored
        return bool(expanded.kept)

    def _keep_within(self, old: Any, new: Any, place: Place) -> None:
        """Copies the present logins, secrets and guards into a section and its inner tables.

        A guard that is missing now comes back, and no login goes to another server.
        """
        kind: Kind = "source" if place[2:][-1:] == ("from",) else "target" if place[:-1] in _CALLING else "step"
        for section, present in self._pair(kind, old, new):
            self._keep_people(section, present, place)
            is_moved = place[:2] in self._postponed or _list_servers(section) != _list_servers(present)
            same = {} if is_moved and (kind != "step" or place[0] in ("lookup", "notify")) else present
            for key, value in same.items():
                is_secret = isinstance(value, str) and _SECRET.fullmatch(value) and key in section
                if is_secret or key in _GUARD_KEYS.get(kind, ()):
                    self._keep(section, (*place, key), value)
            for key, value in section.items():
                if ".".join(map(str, (*place, key))) not in self.restored:
                    self._keep_within(value, same.get(key), (*place, key))

    def _keep_people(self, section: Values, present: Values, place: Place) -> None:
        """Copies the present editors and approvers of a table.

        A table that comes back has only the people who still exist. With its last approver it loses its editors.
        """
        source = present or section
        listed = {key: source[key] for key in _PEOPLE_KEYS if isinstance(source.get(key), list)}
        known = {key: [name for name in names if is_person(str(name), self.values)] for key, names in listed.items()}
        if listed.get("approvers") and not known["approvers"]:
            known = {}
        if place[:-1] in (("lookup",), ("decision",)) or place[-1] in ("cases", "except"):
            for key in _PEOPLE_KEYS:
                self._keep(section, (*place, key), known.get(key))

    def _pair(self, kind: Kind, old: Any, new: Any) -> Iterator[tuple[Values, Values]]:
        """Pairs each earlier TOML table with its present form, or with {}. That is the table with the same component
        and main value, or else the next one with the same component.
        """

        def identify(table: Values) -> tuple[Any, ...]:
            return next((item for item in table.items() if (kind, item[0]) in self._components), ())

        waiting = _list_tables(old)
        free = _list_tables(new)
        for length in (2, 1):
            unpaired = []
            for table in waiting:
                if same := [item for item in free if identify(item)[:length] == identify(table)[:length]]:
                    free.remove(same[0])
                    yield table, same[0]
                else:
                    unpaired.append(table)
            waiting = unpaired
        yield from ((table, {}) for table in waiting)


def _with_changes(written: Any, old: Any, new: Any) -> Any:
    """Applies the differences between two expanded forms of a value to its written form."""
    written = {} if written is None else written
    if all(isinstance(item, dict) for item in (written, old, new)):
        changed = {key: item for key, item in new.items() if item != old.get(key)}
        kept = {key: item for key, item in written.items() if key in new or key not in old}
        return kept | {key: _with_changes(written.get(key), old.get(key), item) for key, item in changed.items()}
    if _list_tables(written) == written and len(written) == len(new):
        return list(map(_with_changes, written, old, new))
    return new


def _list_tables(value: Any) -> list[Values]:
    return [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, dict)]


def _list_servers(section: Values) -> set[str]:
    texts = (str(value) for path, value in leaves(section) if path[0] not in ("about", "successor", "do"))
    return {server for text in texts for server in _SERVER.findall(text)}
