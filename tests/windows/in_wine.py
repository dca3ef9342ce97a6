"""The tests of ``test_commands.py`` with Python for Windows: ``python3 tests tests/windows/in_wine.py``.

It needs x86-64, Debian's ``wine``, ``wine64`` and ``binutils``, micromamba and the package registries, so it is not
part of ``python3 tests``. Wine shows nothing about NTFS or virus scanners, and has a console of its own.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.ports import dead_address
from windows.test_commands import *  # noqa: F403
from windows.test_commands import Windows

ROOT = Path(__file__).resolve().parents[2]
VERSION = "{}.{}".format(*sys.version_info)


def call(line, *more, **options):
    subprocess.run([*line.split(), *more], check=True, stdin=subprocess.DEVNULL, **options)


def pip(line, *more):
    call("", sys.executable, "-m", "pip", "-q", *line.split(), *more, "-c", ROOT / "constraints.txt")


def install(home: Path) -> None:
    call(f"micromamba create -qy --platform win-64 --override-channels -c conda-forge python={VERSION} -p", home)
    shutil.rmtree(home / "lib", ignore_errors=True)  # it differs from Lib only by case
    wheels, packages, source = home / "wheels", home / "Lib/site-packages", home / "source"
    shutil.copytree(ROOT, source, ignore=shutil.ignore_patterns(".*", "node_modules", "tests", "__pycache__"))
    pip("wheel --no-deps pysyncobj", source, "-w", wheels)
    [wheel] = wheels.glob("lanyinglog-*")
    # pip evaluates markers for this system, so it would leave out colorama.
    pip("install --platform win_amd64 --only-binary :all: colorama", f"{wheel}[sql]", "-f", wheels, "-t", packages)


def work_around_wine(home: Path) -> None:
    """Wine 8 lacks a library that cryptography loads, and a socket control that trio uses."""
    (home / "prng.def").write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
    call("ld -m i386pep --shared -e 0 prng.def -o bcryptprimitives.dll", cwd=home)
    file = home / "Lib/site-packages/trio/_core/_io_windows.py"
    file.write_text(file.read_text().replace("SIO_BSP_HANDLE_SELECT", "SIO_BASE_HANDLE"))


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    scratch = tmp_path_factory.mktemp("wine")
    home = scratch / "python"
    variables = {
        "WINEPREFIX": str(scratch),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe=",
        "WINEPATH": f"Z:{home};Z:{home}/Library/bin".replace("/", "\\"),
        "LC_ALL": "C.UTF-8",
    }
    install(home)
    work_around_wine(home)
    # Without a server that stays, each command would start Wine's services, and those would keep its pipes open.
    call("wineserver --persistent", env=os.environ | variables)
    try:
        call("wine winecfg -v win10", env=os.environ | variables)
        yield ["wine", home / "python.exe"], variables
    finally:
        call("wineserver --kill", env=os.environ | variables)
        call("wineserver --wait", env=os.environ | variables)
        shutil.rmtree(scratch)


def test_it_is_python_for_windows(windows: Windows):
    assert windows.run("-c 'import sys; print(sys.platform)'", program="") == b"win32\r\n"


@pytest.mark.parametrize("words", ["-m lanyinglog demo", "tests"])
def test_the_commands_of_the_readme_say_what_they_need(windows: Windows, words):
    [said] = windows.run(f"-S {words}", program="", cwd=ROOT, code=1).splitlines()  # -S: nothing is installed
    assert b"needs Linux or WSL" in said


def test_a_provider_is_added_and_removed(windows: Windows):
    config = f"--config far/n1/pusher.toml --server {windows.environment['LANYINGLOG_SERVER']}"
    windows.run(f"provider add webpush --contact ops@example.com {config}")
    windows.run(f"provider add console {config}")
    assert b"webpush" in windows.run(f"provider list {config}")
    assert b"needs Linux or WSL" in windows.run(f"provider test console --token one {config}", code=2)
    windows.run(f"provider remove console --yes {config}")
    assert b"console" not in (windows.directory / "far/n1/providers.json").read_bytes()


def test_an_outbox_is_created(windows: Windows):
    assert b'"created": true' in windows.run("outbox init --database sqlite:///shop.db")
    assert windows.run("outbox list --database sqlite:///shop.db") == b""


def test_no_key_is_written_to_a_device(windows: Windows):
    assert b"name of a device" in windows.run("key add nul --publish a", code=2)


def test_a_node_that_is_down_has_refused_the_connection(windows: Windows):
    assert b"refused" in windows.run(f"status --server {dead_address()} --timeout 10", code=3)


def test_nul_is_no_terminal_and_takes_any_text(windows: Windows):
    call = "[sys.executable, '-m', 'lanyinglog', *sys.argv[1:]], stdin=DEVNULL, stdout=DEVNULL"
    (windows.directory / "quiet.py").write_text(f"import sys; from subprocess import *; sys.exit(call({call}))")
    windows.run("table put kept 茶 3", program="quiet.py")
    windows.run("table list kept", program="quiet.py")
    assert b"Confirm with --yes" in windows.run("table drop kept", program="quiet.py", code=2)
