"""Prints tables, colours and progress with rich. Only styles format anything: a text is shown as it is."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import rich.console
from rich.segment import Segment
from rich.text import Text

from node import escape
from node.io.terminal import tolerate_any_text


class Console(rich.console.Console):  # noqa: TID251
    """Knows no markup such as `[bold]` and no codes such as `:100:`, and spells control characters."""

    def __init__(self, **options: Any) -> None:
        tolerate_any_text()
        super().__init__(**options, markup=False, emoji=False, highlight=False)

    def render_str(self, text: str, **how: Any) -> Text:
        return super().render_str(escape.lines(text), **{**how, "markup": False, "emoji": False})

    def render(
        self, renderable: rich.console.RenderableType, options: rich.console.ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        # A `Text` does not pass through `render_str`.
        for segment in super().render(renderable, options):
            yield segment if segment.control else segment._replace(text=escape.lines(segment.text))

    @contextmanager
    def working(self, text: str) -> Iterator[Callable[[str], None]]:
        """Show a spinner with a text, and yield a function that changes the text. `status` would read markup."""
        with self.status(self.render_str(text)) as status:
            yield lambda new: status.update(self.render_str(new))
