"""Tables as other programs export them give the rows that they mean, or a question."""

from contextlib import ExitStack

import pytest
from exported_tables import EXPORTS

from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.tables.source import UnreadableTable


@pytest.mark.parametrize("name", EXPORTS)
def test_an_export_gives_the_rows_that_it_means_or_a_question(name, tmp_path):
    export = EXPORTS[name]
    (tmp_path / "f").write_text(export.text)
    with ExitStack() as stack:
        arguments = (tmp_path / "f", ReadOptions(**export.options), stack)
        if export.rows is None:
            with pytest.raises(UnreadableTable, match=export.says):
                Survey(*arguments)
            return
        survey = Survey(*arguments)
        assert ([row for chunk in survey.rows.chunks() for row in chunk], survey.reasons()) == (export.rows, [])
    assert export.says in " ".join(survey.notes)
