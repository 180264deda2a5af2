"""The versions of the ranking model: the live one, and published copies of it."""

from collections.abc import Sequence
from typing import Any

from node.ranking.arithmetic.layout import EVERY_BIRTH, Int64s
from node.ranking.model import digests
from node.ranking.model.columns import BLOCK_ROWS, BY_NAME, ITEMS, TABLES_OF, USERS, kind_of
from node.ranking.model.digests import BlockHashes, FrozenTable, Steps
from node.ranking.settings import ModelSettings
from node.ranking.tables.store import Array, Table, Values, row_bytes


class Version:
    """The parameters of one version of the model. Each versioned column is an attribute, with exactly the rows that existed at
    the time of the PUBLISH command. Those of a published version change only when it loses users or items. Those of the live
    version are views."""

    def __init__(
        self, columns: dict[str, Values], user_count: int, item_count: int, learned: int, extra: dict[str, Any] | None = None
    ) -> None:
        self.columns = columns
        self.user_count = user_count
        self.item_count = item_count
        self.learned = learned
        """Number of interactions that the model had learned from."""
        self.extra = extra
        """`State.extra` as it was. None in a version of model 1."""
        self.absent: dict[str, Values] = {}
        """Zeros for the columns that a version of model 1 lacks."""
        self.settings: ModelSettings | None = None
        """The settings with which it ranks, if it keeps its own (`State.settings_of`)."""
        self.newest = dict.fromkeys(TABLES_OF, EVERY_BIRTH)
        """With the rules 3, the latest birth of a user and of an item that it can have. If a later id has taken one of its
        rows, that row is zero here."""
        self.vacant = dict.fromkeys(TABLES_OF, 0)
        """With the rules 3, how many of its rows of users, and of items, have no owner that belongs to this version."""
        self.items_at_publish: int | None = None
        """With the rules 3, the `catalogue_size` of a published version. Its scores must not change when it loses items."""
        self._bytes_of_rows: dict[str, int] | None = None

    def members(self, kind: str) -> int:
        """Return the number of its users or of its items. Before the rules 3, that includes removed ones."""
        return (self.user_count if kind == USERS else self.item_count) - self.vacant[kind]

    @property
    def catalogue_size(self) -> int:
        """The number of items that counts for the half-life of its recent popularity."""
        return self.members(ITEMS) if self.items_at_publish is None else self.items_at_publish

    def __getattr__(self, name: str) -> Any:
        """Return a column. Just after publishing, this has to copy it: if a few rows are enough, use `some`."""
        if name not in BY_NAME:
            raise AttributeError(name)
        column = self.__dict__[name] = (self.columns.get(name) or self.absent[name]).whole()[: self.rows(name)]
        return column

    def some(self, name: str, rows: Sequence[int] | Array) -> Any:
        """Return a column, of which only `rows` may be read."""
        return (self.columns.get(name) or self.absent[name]).some(rows)[: self.rows(name)]

    def is_copying(self, names: Sequence[str]) -> bool:
        """Return whether reading these columns as a whole would have to copy rows."""
        read = self.__dict__
        for name in names:  # noqa: SIM110 - quicker than `any`, and every ranking asks
            if name not in read and name in self.columns and self.columns[name].source is not None:
                return True
        return False

    def rows(self, name: str) -> int:
        """Return the number of rows of a column."""
        return self.user_count if BY_NAME[name].table == USERS else self.item_count

    def size(self) -> int:
        """Return the size of the columns in bytes, without vacant rows."""
        sizes = self.bytes_of_rows()
        return self.members(USERS) * sizes[USERS] + self.members(ITEMS) * sizes[ITEMS]

    def bytes_of_rows(self) -> dict[str, int]:
        """Return its bytes for each user, and for each item."""
        if self._bytes_of_rows is None:
            sizes = dict.fromkeys(TABLES_OF, 0)
            for name, values in self.columns.items():
                sizes[kind_of(BY_NAME[name].table)] += row_bytes(values.raw)
            self._bytes_of_rows = sizes
        return self._bytes_of_rows


class PublishedVersion(Version):
    """A published version."""

    def __init__(
        self, columns: dict[str, Values], user_count: int, item_count: int, learned: int, extra: dict[str, Any] | None
    ) -> None:
        super().__init__(columns.copy(), user_count, item_count, learned, extra)
        self.tables: dict[str, Table] = {}
        self.root: list[bytes] = []
        """The hash of the content, as soon as a digest has computed it. The list is replaced when the content changes."""
        self.hashes: dict[str, BlockHashes] = {}
        for name, values in columns.items():
            self._table_of(name).columns[name] = values
        for table in self.tables.values():
            table.reserve(table.rows)
        self.forget_hashes()
        # Every command that adds a row asks for this. It stays true, because only columns without rows are ever replaced.
        self.bytes_of_rows()

    def _table_of(self, column: str) -> Table:
        """Return the table of a column, which is created if need be."""
        name = BY_NAME[column].table
        if name not in self.tables:
            self.tables[name] = Table()
            self.tables[name].rows = self.rows(column)
        return self.tables[name]

    def put(self, name: str, values: Values) -> None:
        self._table_of(name).put(name, values)
        self.columns[name] = values
        self.__dict__.pop(name, None)

    def erase(self, name: str, slots: Int64s) -> None:
        """Set those of some rows of a table to zero that the version has."""
        table = self.tables.get(name)
        if table is None:
            return
        present = slots[slots < table.rows]
        if len(present):
            table.erase(present)
            self.root = []

    def shrink(self, kind: str, rows: int) -> None:
        """Drop the rows of users or of items from `rows` on, which must be vacant."""
        dropped = (self.user_count if kind == USERS else self.item_count) - rows
        if dropped <= 0:
            return
        for name in TABLES_OF[kind]:
            if name in self.tables:
                self.tables[name].shrink(rows)
        if kind == USERS:
            self.user_count = rows
        else:
            self.item_count = rows
        self.vacant[kind] -= dropped
        self.root = []
        for column in BY_NAME:  # the views that `__getattr__` has kept are too long now
            self.__dict__.pop(column, None)

    def forget_hashes(self) -> None:
        """Let the next digest hash everything."""
        self.root, self.hashes = [], {name: BlockHashes(2) for name in self.tables}
        for table in self.tables.values():
            table.touch_all()


class FrozenVersion:
    """A published version as it is now. `whole`: freeze its tables even if its hash is known."""

    def __init__(self, version: PublishedVersion, whole: bool) -> None:
        self.learned, self.extra, self._root = version.learned, version.extra, version.root
        self._known = bool(self._root)  # decided now, because the thread of a snapshot may find the hash at any time
        self._counts = (version.user_count, version.item_count, version.learned)
        self.tables = {
            name: FrozenTable(table.rows, BLOCK_ROWS[name], table.freeze(), [])
            for name, table in version.tables.items()
            if whole or not self._known
        }
        self.columns = {name: self.tables[BY_NAME[name].table].columns[name] for name in version.columns if self.tables}

    def digest(self, model: int) -> Steps:
        """Return the hash of the version."""
        if self._known:
            return self._root[0]
        if model == 1:
            root = yield from digests.hash_columns("{} {} {} ".format(*self._counts).encode(), self.columns.values())
        else:
            extra = None if self.extra is None else sorted(self.extra.items())
            root = digests.combine(model, [*self._counts, extra], (yield from digests.hash_tables(model, self.tables.values())))
        self._root.append(root)
        return root
