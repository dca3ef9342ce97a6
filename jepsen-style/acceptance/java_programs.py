"""Builds the Java client outside the checkout, and runs its programs and those of the manual against a cluster."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import jwt

from acceptance.assertions import Skipped, require
from lanyinglog import topic_token

ROOT = Path(__file__).resolve().parents[2]
ORDERS = ROOT / "docs" / "examples" / "any_backend" / "Orders.java"
RUN_S_MAX = 1_200
"""It only guards against a hang. A first build downloads several hundred files, maybe on a busy machine."""
JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
"""These halve the CPU time of a short program."""
LIST_JARS = ("org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath", "-Dmdep.outputFile=classpath")
JUNIT = "org.junit.runner.JUnitCore"
KEYS = {
    "java-app": "--push --publish java.user.{sub}.> --subscribe java.user.{sub}.> --subscribe java.room.{room}.>"
    " --presence java.room.{room}.> --table-read java.carts:{sub} --table-write java.carts:{sub}",
    "java-shop": "--backend --change-rooms --publish java.> --publish log1.java.> --publish $push.notify"
    " --subscribe java.> --subscribe log1.java.> --group java.> --table-read java.> --table-write java.>"
    " --delete java.> --delete log1.java.>",
}
_KEY_OF_USER = {"shop": "java-shop"} | dict.fromkeys(("anna", "李娜", "a.b", "a+b@c"), "java-app")
_NO_PACKAGES = re.compile(
    r"\[ERROR\].*(Could not (transfer|find) artifact|could not be resolved|Could not resolve|Failed to read artifact"
    r"|in offline mode|Could not create local repository|Failed to obtain signature)"
)


def maven(project: Path, *arguments: str) -> None:
    """Raises `Skipped` if Maven is missing, or can't get its packages."""
    if not (shutil.which("javac") and shutil.which("mvn")):
        raise Skipped("needs Java; Maven")
    # By default, Maven waits half an hour for a network that drops its packets.
    command = ["mvn", "-B", "-ntp", "-Daether.connector.requestTimeout=15000", "-Dmaven.wagon.rto=60000"]
    variables = os.environ | {"MAVEN_OPTS": " ".join([*JVM, os.environ.get("MAVEN_OPTS", "")])}
    command += [f"-DargLine={' '.join(JVM)}", *arguments]
    done = subprocess.run(command, cwd=project, env=variables, capture_output=True, timeout=RUN_S_MAX, check=False)
    output = (done.stdout + done.stderr).decode(errors="replace")
    if done.returncode and _NO_PACKAGES.search(output):
        print(output[-3_000:])
        raise Skipped("needs the packages of Maven")
    require(done.returncode == 0, f"{output[-20_000:]}\nmvn {' '.join(arguments)} has failed")


def java(classpath: Sequence[object], *arguments: object) -> list[str]:
    """The command that runs a class."""
    return ["java", *JVM, "-cp", os.pathsep.join(map(str, classpath)), *map(str, arguments)]


def output_of(command: Sequence[str], variables: Mapping[str, str] | None = None) -> str:
    """Runs a program that must succeed."""
    done = subprocess.run(
        command, env={**os.environ, **(variables or {})}, capture_output=True, timeout=RUN_S_MAX, check=False
    )
    output, errors = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
    require(done.returncode == 0, f"{errors[-5_000:]}\n{output[:20_000]}\n{command[-1]} has failed")
    return output


def jars_of(project: Path) -> list[str]:
    """The dependencies of a project that was built with `LIST_JARS`."""
    return (project / "classpath").read_text().split(os.pathsep)


@dataclass(frozen=True)
class Library:
    """A copy of the Maven project in ``directory``."""

    directory: Path

    def build(self, *goals: str) -> Library:
        source = ROOT / "lanyinglog" / "java"
        shutil.copytree(source, self.directory, ignore=shutil.ignore_patterns("target"), dirs_exist_ok=True)
        maven(self.directory, *(goals or ("package", "-DskipTests")), *LIST_JARS)
        return self

    @property
    def jar(self) -> Path:
        return next(self.directory.glob("target/*[0-9].jar"))

    @property
    def tests(self) -> Path:
        return self.directory / "target" / "test-classes"

    @property
    def classpath(self) -> list[str]:
        return [str(self.jar), str(self.tests), *jars_of(self.directory)]

    def compile(self, source: Path, into: Path) -> list[str]:
        """Compiles a program, and returns the command that runs it."""
        options = [f"-J{one}" for one in JVM] + ["-encoding", "UTF-8", "-cp", os.pathsep.join(self.classpath)]
        output_of(["javac", *options, "-d", str(into), str(source)])
        return java([*self.classpath, into], source.stem)


def write_tokens(directory: Path, audience: str, lifetime_s: int = 3_600) -> dict[str, str]:
    """Signs each user's token with the `KEYS` in ``directory``. Returns the variable for ``RealCluster.java``."""
    (tokens := directory / "java-tokens").mkdir(exist_ok=True)
    for user, key in _KEY_OF_USER.items():
        claims = {"iss": key, "aud": audience, "sub": user, "iat": (now := int(time.time())), "exp": now + lifetime_s}
        (tokens / ".draft").write_text(jwt.encode(claims, (directory / f"{key}.pem").read_text(), "ES256"))
        (tokens / ".draft").replace(tokens / topic_token(user))
    return {"TOKENS": str(tokens)}


class Workload:
    """Drives ``Workload.java``, which has time limits of its own."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def publish(self, count: int, fault: Callable[[], object] = lambda: None) -> None:
        """Returns when ``count`` more messages are stored and seen. ``fault`` is called in their midst."""
        print(count, file=self._process.stdin, flush=True)
        self._line()
        fault()
        self._line()

    def check(self) -> dict[str, int]:
        """Requires that each message and transfer took effect once, and returns their numbers."""
        self._process.stdin.close()
        return json.loads(self._line())

    def _line(self) -> str:
        require(bool(line := self._process.stdout.readline()), "the Java workload has failed: see its error above")
        return line


@contextmanager
def workload(library: Library, variables: Mapping[str, str]) -> Iterator[Workload]:
    command, pipe = java(library.classpath, "lanyinglog.Workload"), subprocess.PIPE
    with subprocess.Popen(command, env={**os.environ, **variables}, stdin=pipe, stdout=pipe, text=True) as process:
        try:
            yield Workload(process)
        finally:
            process.kill()


def code_of(page: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)


def write_manual_program(directory: Path, url: str) -> Path:
    """The program of java-client.md, with the page's further blocks at the end of its ``try``."""
    program, *more = code_of("java-client.md", "java")
    head, end, tail = program.replace("http://127.0.0.1:7620", url).rpartition("\n        }\n")
    (source := directory / "Hello.java").write_text("\n".join([head, *more]) + end + tail)
    return source
