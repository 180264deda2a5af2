"""The folder in which nodes and clients keep the committees of a BFT cluster."""

import pytest
from handovers import key_of, lineage_of

from node.io.config import committees
from node.io.config.config import ConfigError

THREE = ("n1 n2 n3 n4", "n1 n2 n3 n5", "n5 n6 n7 n8")


@pytest.fixture
def folder(tmp_path):
    committees.save_lineage(tmp_path / "committees", lineage_of("shop", *THREE))
    return tmp_path / "committees"


def test_a_lineage_is_read_as_it_was_written(folder) -> None:
    written = lineage_of("shop", *THREE)

    read = committees.load_lineage(folder, "shop")

    assert read.rosters == written.rosters
    assert read.handovers == written.handovers


def test_a_process_that_is_behind_does_not_set_the_folder_back(folder) -> None:
    committees.save_lineage(folder, lineage_of("shop", *THREE[:2]))

    assert committees.load_newest(folder, "shop").epoch == 3


def test_the_files_of_another_cluster_do_not_count(folder) -> None:
    assert committees.load_lineage(folder, "recovered") is None


def test_a_file_of_a_later_release_is_not_to_be_replaced(folder) -> None:
    path = folder / "shop-2.toml"
    path.write_text(path.read_text().replace("version = 1", "version = 99", 1))

    with pytest.raises(ConfigError, match="version 99") as refusal:
        committees.load_lineage(folder, "shop")

    assert "Copy" not in str(refusal.value)


def test_a_client_needs_only_the_newest_file(folder) -> None:
    (folder / "shop-1.toml").unlink()

    assert committees.load_newest(folder, "shop").names == ("n5", "n6", "n7", "n8")
    with pytest.raises(ConfigError, match="shop-1"):
        committees.load_lineage(folder, "shop")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (key_of("n5").public.hex(), key_of("intruder").public.hex()),
        ("version = 1", "version = 2"),
        ("epoch = 2", "epoch = 3"),
        ('handover = "', 'handover = "00'),
        ('handover = "', 'handover = "x'),
        ("lie = 1", "lie = 2"),
    ],
    ids=["key", "version", "epoch", "handover", "no digits", "tolerance"],
)
def test_a_file_that_was_changed_is_named(folder, old, new) -> None:
    path = folder / "shop-2.toml"
    path.write_text(path.read_text().replace(old, new, 1))

    with pytest.raises(ConfigError, match="shop-2"):
        committees.load_lineage(folder, "shop")
