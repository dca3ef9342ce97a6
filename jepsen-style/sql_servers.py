"""Real PostgreSQL, MySQL and MariaDB servers in a temporary directory, for tests, fault campaigns and benchmarks.

::

    with sql_server("postgresql") as server:
        url = server.create_database()

They listen on loopback, ask for `PASSWORD`, and sync as they do by default. Root runs them as ``nobody``.
"""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

from lanyinglog.cli.local.ports import reserve_ports

if TYPE_CHECKING:
    from sqlalchemy import Engine

USER, PASSWORD = "shop", "tea-and-rice"
START_S_MAX = 120.0
_MYSQLD = os.environ.get("MYSQLD", "")
"""MySQL's server is named by this variable, because MariaDB has a ``mysqld`` too."""
_PROGRAMS = {
    "postgresql": ("initdb", "postgres"),
    "mariadb": ("mariadb-install-db", "mariadbd"),
    "mysql": (_MYSQLD, _MYSQLD),
}
_DRIVERS = {
    "postgresql": "postgresql+psycopg",
    "mariadb": "mysql+pymysql",
    "mysql": "mysql+pymysql",
    "sqlite": "sqlite",
}
_STOP_SIGNALS = {"postgresql": signal.SIGQUIT, "mariadb": signal.SIGKILL, "mysql": signal.SIGKILL}
"""They end the server as a crash would. PostgreSQL must live to end its children, and to free its shared memory."""


def is_installed(kind: str) -> bool:
    """Whether this machine has the server ``postgresql``, ``mysql`` or ``mariadb``."""
    return all(map(_find, _PROGRAMS[kind]))


def _find(program: str) -> str | None:
    of_debian = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
    return shutil.which(program, path=os.pathsep.join([*of_debian, os.environ.get("PATH", ""), "/usr/sbin"]))


def engine_for(url: str, **options: Any) -> Engine:
    """An engine as an application would have, for a URL of `SqlServer.create_database` or of SQLite."""
    from sqlalchemy import create_engine

    kind, _, rest = url.partition(":")
    return create_engine(f"{_DRIVERS[kind]}:{rest}", **options)


class SqlServer:
    """Created by `sql_server`."""

    def __init__(self, kind: str, directory: Path, port: int) -> None:
        self.kind, self.directory, self.port = kind, directory, port
        self._numbers = count(1)
        self._process: subprocess.Popen[bytes] | None = None
        self._log_file, self._data = directory / "server.log", directory / "data"
        self._as_user: dict[str, Any] = {}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            self._as_user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}

    def create_database(self, options: str = "") -> str:
        """The URL of a new, empty database, in the form that ``--database`` takes. ``options`` are SQL."""
        name = f"shop{next(self._numbers)}"
        self._execute(f"CREATE DATABASE {name} {options}")
        return self._url(name)

    def start(self) -> None:
        """Starts the server, and returns when it answers."""
        from sqlalchemy.exc import OperationalError

        if not self._data.exists():
            self._initialise()
        self._process = self._spawn(_PROGRAMS[self.kind][1], *self._server_options())
        deadline = time.monotonic() + START_S_MAX
        while True:
            try:
                return self._execute("SELECT 1")
            except OperationalError:
                if self._process.poll() is not None or time.monotonic() > deadline:
                    raise self._failure("did not start") from None
                time.sleep(0.05)

    def crash(self) -> None:
        """Ends the server without a checkpoint. `start` recovers what was committed."""
        if self._process is not None:
            self._process.send_signal(_STOP_SIGNALS[self.kind])
            self._process.wait()

    def _initialise(self) -> None:
        if self.kind == "postgresql":
            (password := self.directory / "password").write_text(PASSWORD)
            password.chmod(0o644)
            options = [f"--pgdata={self._data}", f"--username={USER}", f"--pwfile={password}", "--auth=scram-sha-256"]
            options += ["--encoding=UTF8", "--no-locale", "--no-sync"]
        else:
            (users := self.directory / "users.sql").write_text(
                f"CREATE USER IF NOT EXISTS {USER}@'127.0.0.1' IDENTIFIED BY '{PASSWORD}';\n"
                f"GRANT ALL ON *.* TO {USER}@'127.0.0.1' WITH GRANT OPTION;\n"
            )
            users.chmod(0o644)
            options = [*self._mysql_options(), "--initialize" if self.kind == "mysql" else "--skip-test-db"]
        if self._spawn(_PROGRAMS[self.kind][0], *options).wait() != 0:
            raise self._failure("could not create its directory")

    def _server_options(self) -> list[str]:
        if self.kind == "postgresql":
            return ["-D", str(self._data), "-h", "127.0.0.1", "-p", str(self.port), "-k", ""]
        listen = ["--bind-address=127.0.0.1", f"--port={self.port}", f"--socket={self.directory}/socket"]
        listen += ["--mysqlx=0"] if self.kind == "mysql" else []
        return [*self._mysql_options(), *listen, f"--init-file={self.directory}/users.sql"]

    def _mysql_options(self) -> list[str]:
        return ["--no-defaults", f"--datadir={self._data}", f"--tmpdir={self.directory}", "--skip-name-resolve"]

    def _spawn(self, program: str, *options: str) -> subprocess.Popen[bytes]:
        with self._log_file.open("ab") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            command = [_find(program) or program, *options]
            return subprocess.Popen(command, cwd=self.directory, **streams, **self._as_user)

    def _failure(self, what: str) -> RuntimeError:
        return RuntimeError(f"{self.kind} {what}:\n{self._log_file.read_text(errors='replace')[-2_000:]}")

    def _url(self, database: str) -> str:
        return f"{self.kind}://{USER}:{PASSWORD}@127.0.0.1:{self.port}/{database}"

    def _execute(self, statement: str) -> None:
        engine = engine_for(self._url("postgres" if self.kind == "postgresql" else ""), isolation_level="AUTOCOMMIT")
        try:
            with engine.connect() as connection:
                connection.exec_driver_sql(statement)
        finally:
            engine.dispose()


@contextmanager
def sql_server(kind: str) -> Iterator[SqlServer]:
    """A new running server of ``kind``: ``postgresql``, ``mysql`` or ``mariadb``. It leaves nothing behind."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"lanyinglog-{kind}-")))
        server = SqlServer(kind, directory, reserve_ports(stack))
        stack.callback(server.crash)
        server.start()
        yield server
