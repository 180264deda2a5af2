import pytest
import wine


@pytest.fixture(scope="session")
def windows(tmp_path_factory: pytest.TempPathFactory) -> wine.Windows:
    """Runs commands and scripts with a Python for Windows, in which the project is installed."""
    if reason := wine.missing():
        pytest.skip(reason)
    return wine.Windows(tmp_path_factory.mktemp("windows"))
