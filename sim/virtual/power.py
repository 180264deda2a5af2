"""The power supply as a tree: a node has power if neither it nor anything above it is cut.

A path names a place in the tree, such as `site/feed-1/rack-2`. Nodes are attached to the leaves. Cutting a place cuts everything
below it. Cuts are counted: if two outages of a place overlap, power returns only when both have ended.
"""

from collections.abc import Mapping


class PowerTree:
    """The power tree of a cluster. `paths`: node -> the path of the place to which it is attached."""

    def __init__(self, paths: Mapping[str, str]) -> None:
        self.paths = dict(paths)
        self._cuts: dict[str, int] = {}
        """Place -> how many cuts of it have not been undone."""

    def places(self) -> list[str]:
        """Returns every place above the nodes: first the root, then the places below it, level by level."""
        found: dict[str, None] = {}
        for path in self.paths.values():
            parts = path.split("/")
            for depth in range(len(parts)):
                found["/".join(parts[: depth + 1])] = None
        return sorted(found, key=lambda place: place.count("/"))

    def below(self, place: str) -> list[str]:
        """Returns the nodes below `place`. If `place` is the name of a node, only that node."""
        if place in self.paths:
            return [place]
        return [node for node, path in self.paths.items() if path == place or path.startswith(place + "/")]

    def powered(self, node: str) -> bool:
        """Returns whether neither the node nor a place above it is cut."""
        return not any(node in self.below(place) for place in self._cuts)

    def cut(self, place: str) -> list[str]:
        """Cut a place. Returns the nodes that lose power."""
        lost = [node for node in self.below(place) if self.powered(node)]
        self._cuts[place] = self._cuts.get(place, 0) + 1
        return lost

    def restore(self, place: str) -> list[str]:
        """Undo one cut of a place. Returns the nodes that have power again."""
        count = self._cuts.get(place, 0)
        dark = [node for node in self.below(place) if not self.powered(node)]
        if count > 1:
            self._cuts[place] = count - 1
        else:
            self._cuts.pop(place, None)
        return [node for node in dark if self.powered(node)]

    def restore_all(self) -> None:
        """Undo every cut."""
        self._cuts.clear()
