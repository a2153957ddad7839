"""The checks of paths tell an absent file from one that cannot be reached."""

from collections.abc import Callable
from pathlib import Path

import pytest

from storage.files import is_directory, is_file, is_link, list_directory, path_exists
from tests.support.permissions import closed

pytestmark = pytest.mark.usefixtures("user")


def list_all(path: Path) -> list[Path]:
    return list_directory(path, "*")


CHECKS = (path_exists, is_file, is_directory, is_link, list_all)


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize("name", ["missing", "missing/a", "file/a", "a\0", "a" * 300])
def test_an_absent_path_is_no_error(check: Callable[[Path], object], name: str) -> None:
    Path("file").touch()
    assert not check(Path(name))


@pytest.mark.parametrize("check", CHECKS)
def test_denied_access_is_an_error(check: Callable[[Path], object]) -> None:
    Path("vault").mkdir()
    with closed(Path("vault")), pytest.raises(PermissionError, match="vault/a"):
        check(Path("vault/a"))


@pytest.mark.parametrize("check", [path_exists, list_all])
@pytest.mark.parametrize("name", ["link", "link/a"])
def test_a_broken_link_is_an_error(check: Callable[[Path], object], name: str) -> None:
    Path("link").symlink_to("volume")
    with pytest.raises(OSError, match="symbolic link to volume"):
        check(Path(name))
    Path("volume").mkdir()
    assert not check(Path("link/a"))
