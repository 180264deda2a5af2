"""The tests of this folder follow the guides on hosts with a real systemd."""

from contextlib import closing

import host_image
import pytest
from real_hosts import Hosts


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    if reason := host_image.missing():
        pytest.skip(reason)
    made = host_image.Image(tmp_path_factory.mktemp("image"))
    yield made
    made.disk.unlink()


@pytest.fixture
def hosts(image, tmp_path):
    """Five hosts that are switched off."""
    with closing(Hosts(tmp_path, image, 5)) as made:
        yield made


@pytest.fixture(scope="session")
def other_image(image, tmp_path_factory):
    """A host that differs from the usual ones: it has Debian 13, and its /opt is a link."""
    made = host_image.Image(tmp_path_factory.mktemp("other-image"), "trixie", image.key, linked_opt=True)
    yield made
    made.disk.unlink()
