"""Tests that a table of factors and one of interactions mean the same user by the same cell."""

from contextlib import ExitStack

import pytest
from model_files import MachineClient, export
from ranking_calls import model

from node.admin.interactions.steps import unwatched
from node.admin.model.export_folder import USERS
from node.admin.model.factors import FactorFile
from node.admin.tables.source import UnreadableTable


def read(path, *ids):
    path.write_text("id,u0\n" + "".join(f"{one},0.5\n" for one in ids))
    with ExitStack() as stack:
        return FactorFile(USERS, path, stack, unwatched)


def test_ids_are_corrected_and_refused_as_in_an_import(tmp_path):
    file = read(tmp_path / "users.csv", "401.0", " 7", "042")
    assert (file.ids, "read as integers" in file.warnings[0]) == ({401, 7, "042"}, True)
    for cell, why in (("NULL", "missing value"), ("1.23457E+11", "rounded")):
        with pytest.raises(UnreadableTable, match=f"line 3: .*{why}"):
            read(tmp_path / "users.csv", "1", cell)


def test_the_ids_of_an_export_stay_as_the_model_has_them(tmp_path):
    export(MachineClient(model()), tmp_path)

    assert read(tmp_path / "users.csv", "401.0", "401", "NULL").ids == {"401.0", 401, "NULL"}
