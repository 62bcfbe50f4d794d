"""The extension points at which features change how a message is accepted, planned and delivered.

Each slot is read once, when the bus, a source or a lane is built. So an empty slot costs a message nothing.
"""

from collections.abc import Callable, Mapping

from msgspec import Struct, field

from esb.clock import Clock
from esb.config.model import Config
from esb.config.specs.targets import TargetSpec
from esb.engine.cluster import Cluster, ClusterContext, Workers
from esb.engine.delivery.grouping import Grouping
from esb.engine.delivery.lane import ArrivalCheck, Lane
from esb.engine.delivery.lane_context import KeepAnswer, LaneContext
from esb.engine.delivery.sender import SendWrapper
from esb.engine.ingress.acceptor import Acceptor
from esb.engine.ingress.ingress_context import AcceptWrapper, ClosableAccept, IngressContext, IngressCounters
from esb.engine.ingress.source_runner import SourceState
from esb.engine.metrics import Counters
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.plan_registry import PlannerChoice, PlanRegistry
from esb.engine.running_config import RunningConfig
from esb.engine.staged.stage_context import WrapStage
from esb.engine.store.outbox.accounting import Entry
from esb.engine.store.outbox.lifecycle import OnSettled
from esb.engine.store.retention import DeleteExpired
from esb.engine.store.store import Store
from esb.engine.tasks import Tasks


class Parts:
    """A registry of the objects that features and the admin API add to a bus. Each is looked up by its class."""

    def __init__(self) -> None:
        self._parts: dict[type, object] = {}

    def add[T](self, part: T) -> T:
        self._parts[type(part)] = part
        return part

    def find[T](self, kind: type[T]) -> T | None:
        part = self._parts.get(kind)
        return part if isinstance(part, kind) else None

    def __getitem__[T](self, kind: type[T]) -> T:
        part = self.find(kind)
        if part is None:
            raise KeyError(kind.__name__)
        return part


class Slots(Struct, kw_only=True):
    """The extension points of one bus, which features fill in the hook `esb_slots`. The defaults give a bus without
    features.
    """

    counters: Counters
    """Counts messages and attempts. A feature wraps the counters that it finds here."""
    source_counters: Callable[[str], IngressCounters] | None = None
    """Returns the counters for the second or a later source of a route, by the source's name."""
    adapt_config: Callable[[Config], Config]
    """Changes each configuration that is loaded later in the way in which the first one was changed."""
    add_targets: Callable[[Config], Config] = lambda config: config
    """Adds the targets that the bus needs for itself to each configuration, also to the first."""
    join_cluster: list[Callable[[Cluster, ClusterContext], Cluster]] = []
    """Each replaces parts of the cluster, which begins as that of a bus alone."""
    planner_choice: PlannerChoice
    """Its `choose_planner` decides which configuration plans a message."""
    spread: Callable[[Acceptor], ClosableAccept] = lambda acceptor: acceptor
    """Stands directly in front of every acceptor, and gives other processes the messages that they own."""
    wrap_accept: list[Callable[[ClosableAccept, str, str], ClosableAccept]] = []
    """Each may put a wrapper in front of every acceptor, whose route and name it gets."""
    wrap_source: list[Callable[[ClosableAccept, SourceState, IngressContext], ClosableAccept]] = []
    """The same in front of those, for sources only: not for the admin API, other workers and the bus itself."""
    accept_wrapper: Callable[[str], AcceptWrapper] = AcceptWrapper
    """Returns the object that stands around the plan and the commit of a route's messages."""
    wrap_stage: WrapStage | None = None
    """Stands around each step of the staged work on a stored message."""
    wrap_grouping: list[Callable[[Grouping], Grouping]] = []
    """Each stands around the attempts of a lane, which is then not pipelined."""
    wrap_sender: Callable[[TargetSpec, BusServices], SendWrapper] = SendWrapper
    """Makes the object that completes the deliveries of a lane just before they are sent."""
    ask_first: Callable[[Lane, Mapping[str, Lane], BusServices, LaneContext], ArrivalCheck] | None = None
    """Makes the question of a lane whose target has `ask_first`. It gets all lanes of the bus too."""
    keep_answer: KeepAnswer = lambda row, state, receipt, reason: None
    """Chooses the answers of targets that go with their outcome, also to the node that has the message."""
    on_settled: list[OnSettled] = []
    """Each is called in the transaction that ends a delivery with such an answer."""
    on_dead: list[OnSettled] = []
    """Each is called in the transaction that makes a dead letter of a delivery."""
    on_counted: Callable[[Mapping[Entry, int]], None] = lambda entries: None
    """Gets the accounting entries of each commit."""
    prune: list[DeleteExpired] = []
    """Each deletes a chunk of a feature's expired rows, in the transaction that deletes expired keys."""


class Setup(Struct, frozen=True):
    """The open store and the other foundations of a bus that is not built yet."""

    running: RunningConfig
    store: Store
    clock: Clock
    tasks: Tasks
    planners: PlanRegistry
    slots: Slots
    workers: Workers
    is_test: bool = False
    """A test drives the bus: it sends no alerts, probes or spans, and changes no configuration by itself."""
    parts: Parts = field(default_factory=Parts)
