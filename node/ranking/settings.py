"""Settings of the ranking machine: table sizes and the learning rule. All numbers are integers."""

import reprlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from node.pickles import loads_old_pickles
from node.plain import make_fields_plain
from node.ranking.ids import EXPECTED, Id, stored

ONE: Final = 1 << 16
"""1.0 in Q16, the fixed-point format of the model: a value is stored as the integer value * 2**16."""

_BOUNDS: Final[dict[str, tuple[int, int]]] = {
    "factors": (1, 128),
    "history": (1, 1024),
    "window": (1, 256),
    "negatives": (0, 64),
    "rate": (0, ONE),
    "history_rate": (0, ONE),
    "bias_rate": (0, ONE),
    "decay": (0, 1 << 24),
    "spread": (0, ONE),
    "seed": (0, (1 << 31) - 2),
    "max_users": (1, 1 << 24),
    "max_items": (1, 1 << 24),
    "max_versions": (2, 64),
}
"""Name of a setting -> (minimum, maximum)."""
MAX_STATIC_BYTES: Final = 1 << 19
"""Maximum bytes of all text ids in the setting `static`. The first chunk of a snapshot, of at most 1 MiB, contains this list and
the names of all imports."""


@dataclass(slots=True, frozen=True)
class RankingSettings:
    """Settings of a ranking machine. They must be the same on every replica. Raises ValueError if a value is out of range.

    Rates and `spread` are in Q16: 65536 means 1.0."""

    factors: int = 16
    """Number of factors of the model, which is the length of a row in its tables."""
    history: int = 64
    """How many of a user's latest items are stored. A query with `exclude_seen` leaves out these items."""
    window: int = 16
    """How many of the stored items the model uses as the user's history. At most `history`."""
    negatives: int = 24
    """Number of negative samples for each observed item: random items that the model learns to rank lower."""
    rate: int = 3277
    """Learning rate of the user table and the item table."""
    history_rate: int = 3277
    """Learning rate of the history table."""
    bias_rate: int = 1600
    """Learning rate for the biases of items."""
    decay: int = 0
    """Weight decay: each update of a row in the user or item table also reduces its values by the fraction decay / 2**32."""
    spread: int = 6554
    """Initial values in the item table are drawn from [-spread, spread)."""
    seed: int = 1
    """Seed of the initial values and of the negative samples."""
    max_users: int = 1_000_000
    max_items: int = 200_000
    max_versions: int = 4
    """Maximum number of published versions, which are copies of the model. Beyond it, the command PUBLISH drops the oldest one,
    but never the one that answers queries by default."""
    static: tuple[Id, ...] = ()
    """Ids of the items that come first in every ranking, in this order, until an interaction has been recorded. Empty: rankings
    have the items in the order of their creation."""

    def __post_init__(self) -> None:
        make_fields_plain(self)
        for name, (low, high) in _BOUNDS.items():
            value = getattr(self, name)
            if type(value) is not int or not low <= value <= high:
                raise ValueError(f"ranking setting {name} must be an integer from {low} to {high}, not {value!r}")
        if self.window > self.history:
            raise ValueError(f"ranking setting window ({self.window}) must not exceed history ({self.history})")
        if type(self.static) is not tuple or len(self.static) > 10_000:
            raise ValueError("ranking setting static must be a tuple of at most 10000 item ids")
        for item in self.static:
            if stored(item) != item:
                raise ValueError(f"ranking setting static holds {item!r}, which is not an item id in its stored form: {EXPECTED}")
        if len(set(self.static)) != len(self.static):
            raise ValueError("ranking setting static contains an item twice")
        size = sum(len(item.encode()) for item in self.static if type(item) is str)
        if size > MAX_STATIC_BYTES:
            raise ValueError(
                f"ranking setting static has text ids of {size} bytes; the limit for all together is {MAX_STATIC_BYTES}"
            )

    def to_table(self) -> dict[str, Any]:
        """Return name -> value of all settings, as values that msgpack can encode."""
        table = asdict(self)
        table["static"] = list(self.static)
        return table

    stored_table = to_table  # these differ only in `ModelSettings`


_MODEL_BOUNDS: Final[dict[str, tuple[int, int]]] = _BOUNDS | {
    "max_seen": (1, 1 << 16),
    "neighbours": (1, 256),
    "neighbour_weight": (0, 4096),
    "recent_weight": (0, 4096),
    "half_life": (100, 1 << 20),
    "max_weight": (1, 64),
    "allowance": (1, 1 << 16),
    "expire": (0, 1),
    "forgetting": (0, 2),
}
MODEL: Final = 3
"""The newest model, which new clusters get. A machine runs model 1 until it applies a CONFIGURE command."""
RULES: Final = 3
"""The newest rules of model 3, which new clusters get.

With the rules 2, the regulars of a small site are no flood, a published version keeps the settings `OF_A_VERSION`, and a hidden
id stays hidden when it is deleted. With the rules 3, removed users and items count for nothing, and their rows are used again.

Like the number of the model, this is no field of `ModelSettings`: it can only rise, and a command that omits it leaves it
alone."""
EXPIRE_KEY: Final = "expire"
FORGETTING_KEY: Final = "forgetting"
STEADY_FORGETTING: Final = 2
"""The value of that setting with which bursts do not count. New clusters get it."""
OF_A_VERSION: Final = ("window", "neighbour_weight", "recent_weight", "half_life")
"""The settings on which scores depend. The others affect only learning and limits."""
FIXED: Final = ("factors", "history", "neighbours")
"""The settings that give the tables their shape. They can be changed only while there are no users and no items."""


@loads_old_pickles
@dataclass(slots=True, frozen=True)
class ModelSettings:
    """All settings of models 2 and 3. They stand in the log (`commands.configure`), so changing a default here changes no
    existing cluster. Raises ValueError if a value is out of range. Those without a description are as in `RankingSettings`."""

    factors: int = 16
    history: int = 64
    window: int = 16
    negatives: int = 16
    rate: int = 9830
    history_rate: int = 13107
    bias_rate: int = 1600
    decay: int = 0
    spread: int = 6554
    seed: int = 1
    max_users: int = 1_000_000
    max_items: int = 200_000
    max_versions: int = 4
    max_seen: int = 10_000
    """`exclude_seen` leaves out the items of at least this many of a user's latest interactions."""
    neighbours: int = 64
    """How many of the items that were taken near an item are kept for it."""
    neighbour_weight: int = 600
    """How much the neighbours of a user's latest items count in a score. The factors count 1."""
    recent_weight: int = 64
    """How much recent popularity counts in a score."""
    half_life: int = 1000
    """Recent popularity halves with every so many votes, and one more for every four items: a large catalogue needs more votes
    to tell its items apart. A plain interaction is one vote."""
    max_weight: int = 2
    """The most votes that one interaction has, however large its value is."""
    allowance: int = 256
    """How many interactions in a row one user can have before they count less. At its maximum, they never do."""
    expire: int = 0
    """1: a full model makes room by dropping the users and items that have been idle longest. 0: it refuses new ones. Needs the
    rules 3."""
    forgetting: int | None = None
    """2: the neighbours of items fade as fast as popularity usually moves, so that a burst does not make them fade. 1: they fade
    in bursts, too. 0: they do not fade. Needs the rules 3. A command with None leaves the setting as it is, so that programs
    which do not know it change nothing. A model has None until it is first set to 1 or 2."""

    def __post_init__(self) -> None:
        make_fields_plain(self)
        for name, value in self.to_table().items():
            low, high = _MODEL_BOUNDS[name]
            if type(value) is not int or not low <= value <= high:
                raise ValueError(f"model setting {name} must be an integer from {low} to {high}, not {reprlib.repr(value)}")
        if self.window > self.history:
            raise ValueError(f"model setting window ({self.window}) must not exceed history ({self.history})")

    def to_table(self) -> dict[str, int]:
        """Return name -> value of all settings, without `forgetting` if that is None."""
        table = {name: getattr(self, name) for name in MODEL_SETTING_NAMES}
        if self.forgetting is None:
            del table[FORGETTING_KEY]
        return table

    def stored_table(self) -> dict[str, int]:
        """Return the settings as commands, snapshots and digests have them. Their formats before the rules 3 lack `expire`, so
        it is left out while it is 0."""
        table = self.to_table()
        if not self.expire:
            del table[EXPIRE_KEY]
        return table

    def changed(self, changes: Mapping[str, Any]) -> ModelSettings:
        """Return these settings with some other values. Raises ValueError if a name is unknown or a value is out of range."""
        for name in changes:
            if name not in _MODEL_BOUNDS:
                raise ValueError(f"there is no model setting {reprlib.repr(name)}; there are: {', '.join(MODEL_SETTING_NAMES)}")
        return replace(self, **changes)


MODEL_SETTING_NAMES: Final = tuple(field.name for field in fields(ModelSettings))


def model_bounds(name: str) -> tuple[int, int]:
    """Return the lowest and the highest value of a setting of model 2."""
    return _MODEL_BOUNDS[name]
