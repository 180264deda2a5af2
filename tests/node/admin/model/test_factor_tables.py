"""A table of factors gives the same rows however a spreadsheet has saved it."""

from contextlib import ExitStack

import pytest

from node.admin.interactions.steps import unwatched
from node.admin.model.export_folder import ITEMS
from node.admin.model.factors import FactorFile
from node.admin.tables.source import UnreadableTable

CLEAN = "id,v0,v1,bias,title\n1,1.250,-0.0015,2,Tea\n2,0.5,0,0.1,Rum\n"


@pytest.fixture
def load(tmp_path):
    def load(text):
        path = tmp_path / "items.csv"
        path.write_text(text)
        with ExitStack() as stack:
            file = FactorFile(ITEMS, path, stack, unwatched)
            return file, [row for chunk in file.chunks(10) for row in chunk]

    return load


@pytest.mark.parametrize(
    "saved",
    [
        "id;v0;v1;bias;title\n1;1,250;-1,5E-03;2;Tea\n2;0,5;0;0,1;Rum\n",
        'id,v0,v1,bias,title\n1,"1,250","-0,0015",2,Tea\n2,"0,5",0,"0,1",Rum\n',
        "ID,V0,V1,Bias, TITLE\n1,1.250,-0.0015,2,Tea\n2,0.5,0,0.1,Rum\n",
    ],
)
def test_decimal_commas_and_upper_case_change_nothing(load, saved):
    assert load(saved)[1] == load(CLEAN)[1]


def test_other_columns_in_upper_case_stay_unused(load):
    file, rows = load("ID,id,v0,V1,P50\n7,1,0.5,3,4\n")

    assert [(row.id, row.factors) for row in rows] == [(1, [0.5])]
    assert file.ignored == ["ID", "V1", "P50"]


def test_two_decimal_marks_are_refused(load):
    with pytest.raises(UnreadableTable, match=r"line 3: v0 is '1,250'.*decimal mark"):
        load("id;v0\n1;0.5\n2;1,250\n")


def test_a_row_of_sums_is_named(load):
    with pytest.raises(UnreadableTable, match=r"line 4: 'Total'.*remove"):
        load(CLEAN + "Total,1.75,-0.0015,2.1,\n")
    with pytest.raises(UnreadableTable, match=r"line 4: 'Total'.*remove"):
        load(CLEAN + "Total,1750,,,\n")
