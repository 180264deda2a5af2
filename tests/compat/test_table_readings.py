"""What any release read rightly gives the same rows today, and the reading of release 0.4.0 can still be reproduced."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from exported_tables import EXPORTS

from node.admin.interactions.earlier_imports import trusting_survey
from node.admin.interactions.reader import InteractionFile, ReadOptions, Survey
from node.admin.tables.source import UnreadableTable

RELEASED_SOURCES = """
import json, sys
from contextlib import ExitStack, suppress
from pathlib import Path
from node.admin import interactions as released

assert Path(released.__file__).is_relative_to(Path.cwd())
sources = {}
for path, options in json.load(sys.stdin).items():
    with ExitStack() as stack, suppress(released.UnreadableTable):
        file = released.InteractionFile(Path(path), released.ReadOptions(**options), stack)
        sources[path] = released.Survey(file, stack).rows.source
print(json.dumps(sources))
"""


@pytest.mark.parametrize("name", EXPORTS)
def test_an_export_gives_the_rows_that_it_means_or_a_question(name, tmp_path):
    export = EXPORTS[name]
    (tmp_path / "f").write_text(export.text)
    with ExitStack() as stack:
        file = InteractionFile(tmp_path / "f", ReadOptions(**export.options), stack)
        if export.rows is None:
            with pytest.raises(UnreadableTable, match=export.says):
                Survey(file, stack)
            return
        survey = Survey(file, stack)
        assert ([row for chunk in survey.rows.chunks() for row in chunk], file.reasons()) == (export.rows, [])
    assert export.says in " ".join(survey.warnings)


@pytest.mark.process
def test_the_trusting_reading_is_that_of_release_0_4_0(tmp_path):
    command = ["git", "archive", "1f3032a7", "consensus", "node"]
    archive = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("needs a clone with the commit of the release")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=tmp_path, check=True)
    for name, export in EXPORTS.items():
        (tmp_path / name).write_text(export.text)
    printed = subprocess.check_output(
        [sys.executable, "-c", RELEASED_SOURCES],
        input=json.dumps({name: export.options for name, export in EXPORTS.items()}).encode(),
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
    )
    changed = 0
    for name, source in json.loads(printed).items():
        options = ReadOptions(**EXPORTS[name].options)
        with ExitStack() as stack:
            assert trusting_survey(tmp_path / name, options, stack).rows.source == source, name
            if EXPORTS[name].rows is not None:
                today = Survey(InteractionFile(tmp_path / name, options, stack), stack)
                changed += today.rows.source != source
                assert today.has_passed_over or today.rows.source == source, name
    assert changed >= 5
