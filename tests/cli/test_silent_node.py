"""Each command and each kind of process works while the first of three nodes drops all packets.

Commands run in this process, where a connection to that node takes `PATIENT_S` to time out. None may wait for that.
"""

import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import anyio
import click
import pytest
from cli.sites import Sites
from suite.receivers import WebhookReceiver
from support.waiting import until

from lanyinglog.archive import source
from lanyinglog.cli import program, survey, tls_options
from lanyinglog.cli.commands import archive
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.edges import edges_of
from lanyinglog.cli.recovery import backup_sources
from lanyinglog.client.network.connection import NodeConnection

PATIENT_S = 60
PROCESSES = {
    "edge": "edge --config {edge} --processes 1",
    "pusher": "pusher --dir prod",
    "outbox run": "outbox run --database sqlite:///shop.db",
    "work": "work echo q.ask handlers:echo --from first",
    "archive run": "archive run archive --every 1s",
}
COMMANDS = """
publish orders tea | "last_seq"
publish q.eur 1.08 | "last_seq"
subscribe orders q.eur --from first --until last | 1.08
subscribe q.eur --from first --count 1 --server 127.0.0.9:{port} | 1.08
subscribe q.sql --from first --count 1 | from the outbox
subscribe q.eur --group desk --from first --count 1 | 1.08
request q.ask hello | hello
publish q.eur mistake | "last_seq"
delete q.eur {seq} --yes | erased_by
history q.eur | 1.08
count q.eur | 1
topics | q.eur
publish q.eur later --delay 1h
delayed list | q.eur
delayed cancel {id}
table put prices tea 3
table load prices rows.json
table get prices tea | 3
table increment prices tea
table list prices | rice
table watch prices --count 1 | rice
table set prices --max-age 7d --yes
table delete prices tea
table drop prices --yes
group list | desk
group info desk | q.eur
group jobs desk
fate --topic q.eur | desk
group set desk --max-deliver 3
group pause desk
group resume desk
group seek desk --to first
group retry desk
group reject desk 999 | not an unfinished job | 1
group clear-missed desk
dlq list desk
dlq reasons desk
dlq redrive desk
dlq drop desk --yes
group remove desk --yes
webhook add shop {url} --filter q.eur
webhook test shop
webhook list | shop
webhook info shop | q.eur
webhook attempts shop
webhook set shop --rate 5
webhook pause shop
webhook resume shop
webhook retry shop
webhook rotate shop
webhook remove shop --yes
key add web --subscribe q.> --file web.pem
key set web --publish q.>
key list | web
key rights
key test web publish q.eur --user anna
key usage
token web.pem anna | ey
login add till --key web
login import passwords.txt --key web --plain
login list | till
login remove till
key free web --user anna --yes
key revoke web --yes
key remove web
room add 8a anna
room list | 8a
room members 8a | anna
room remove 8a anna
presence q.eur --once
mqtt list
mqtt list --refusals
mqtt remove sensor | no MQTT session | 1
provider add console --name screen --config prod/pusher/pusher.toml
provider list --config prod/pusher/pusher.toml | screen
device add anna screen phone
device import devices.csv --provider screen
provider test screen --user anna --config prod/pusher/pusher.toml
notify anna Mistake
withdraw anna {id}
notify anna Hello
why anna
user inbox anna
user prefer anna --off news
device list anna | screen
device remove anna {id}
provider remove screen --yes --config prod/pusher/pusher.toml
audience add shoppers anna
audience list | shoppers
audience info shoppers | shoppers
audience members shoppers | anna
broadcast send shoppers Sale --at {tomorrow}
broadcast list | shoppers
broadcast info {id} | shoppers
broadcast pause {id}
broadcast resume {id}
broadcast cancel {id}
audience remove shoppers --yes
user forget anna --yes
category set news --cap 2/day
category list | news
category strict off
category remove news --yes
template set sent --language en --title Sent
template list | sent
template show sent | Sent
template remove sent --yes
log list | quotes
log info --log quotes | last_seq
log set --log quotes --max-age 7d --yes
log purge q.old --yes
log compact quotes | n1 is down | 3
log create spare --topics spare.> --nodes n2 | spare
cluster add n3 --log spare | voter
cluster remove n3 --log spare
log remove spare --yes
audit | log_create
open | such as n2 | 2
backup streamed | quotes
backup of-n2 --node n2 | quotes
backup copied --dir prod | quotes
backup of-data --data {data} | quotes
archive run once --once
clients | 127.0.0.1
cluster transfer
status --timeout 3 | unreachable
cluster status --timeout 3 | unreachable
doctor --timeout 3 | no answer | 4
cluster add --dir prod | n4
cluster remove n1 | n4
"""
"""Each line has a command, text that it must print, and its exit code unless that is 0. ``id`` is the last printed."""
ROWS = [(*map(str.strip, line.split("|")), "", "")[:3] for line in COMMANDS.strip().splitlines()]
FILES = {
    "handlers.py": "def echo(job):\n    return job.text\n",
    "rows.json": '{"key": "rice", "value": "2"}\n',
    "passwords.txt": "scale:a long password\n",
    "devices.csv": "user,token\nben,tablet\n",
}


def commands_with_servers(group=program.program):
    for name in group.list_commands(context := click.Context(group)):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from (f"{name} {rest}" for rest in commands_with_servers(command))
        elif any("--server" in one.opts for one in command.params):
            yield name


def test_the_table_has_every_command_that_takes_a_server():
    lines = [f"{line} " for line in (*PROCESSES.values(), *(row[0] for row in ROWS))]
    names = {" ".join(name.split()[:2]) for name in commands_with_servers()}  # all kinds of providers are added alike
    assert len(names) > 100
    assert not [name for name in names if not any(line.startswith(f"{name} ") for line in lines)]


def watch_waits(monkeypatch, silent):
    """Makes all timeouts for ``silent`` addresses long. Returns a list, which gets each that is waited for."""
    waited, open_connection = [], NodeConnection.open

    async def open_patiently(address, timing, *rest, **options):
        if address in silent:
            with anyio.move_on_after(PATIENT_S / 2):
                await open_connection(address, replace(timing, connect_s=PATIENT_S), *rest, **options)
            waited.append(address)
        return await open_connection(address, timing, *rest, **options)

    monkeypatch.setattr(NodeConnection, "open", open_patiently)
    for module, name in ((backup_sources, "_ANSWER_S"), (source, "ANSWER_S"), (survey, "ANSWER_S")):
        monkeypatch.setattr(module, name, PATIENT_S)
    for function in (survey.ask, survey.ask_local, survey.rows_at):
        monkeypatch.setitem(function.__kwdefaults__, "timeout_s", PATIENT_S)
    return waited


def start_processes(sites):
    for name, text in FILES.items():
        Path(name).write_text(text)
    assert sites.run("outbox init --database sqlite:///shop.db").code == 0
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.execute("INSERT INTO lanyinglog_outbox (topic, payload) VALUES ('q.sql', 'from the outbox')")
    sites.kill("n3")
    sites.start("n3")
    assert [sites.run(f"publish {topic} x --timeout 60").code for topic in ("up", "q.up")] == [0, 0]
    [edge] = edges_of(open_cluster(sites.directory))
    started = {}
    for name, line in PROCESSES.items():
        words = [sys.executable, "-m", "lanyinglog", *line.format(edge=edge.config_file).split()]
        with open(f"{name}.log", "wb") as log:
            environment = {} if name in ("edge", "pusher") else sites.environment
            started[name] = subprocess.Popen(words, env=os.environ | environment, stdout=log, stderr=log)
        sites.enter_context(started[name])
        sites.callback(started[name].kill)
    return started


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the node that cluster add starts
def test_no_command_or_process_waits_for_a_silent_node(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(archive, "configure_logging", lambda form: None)  # it would last for all later tests
    with Sites(tmp_path / "prod", 3) as sites, WebhookReceiver() as receiver:
        sites.found()
        waited = watch_waits(monkeypatch, sites.cut_power("n1"))
        started = start_processes(sites)
        for name, value in {**sites.environment, "LANYINGLOG_TIMEOUT": str(PATIENT_S)}.items():
            monkeypatch.setenv(name, value)
        sites.callback(tls_options.use, None, None, None)
        values, failed = {"id": "", "port": sites.port, "url": receiver.url, "data": sites.nodes["n2"].data}, []
        values["tomorrow"] = f"{datetime.now(UTC) + timedelta(days=1):%Y-%m-%dT%H:%MZ}"
        sites.callback(sites.run, "cluster stop n4 --dir prod")
        for line, text, expected in ROWS:
            capfd.readouterr()
            code = program.run(line.format(**values).split())
            printed = "".join(capfd.readouterr())
            values["id"] = [*re.findall(r'"id": ?"(.+?)"', printed), values["id"]][0]
            values["seq"] = [*re.findall(r'"last_seq": ?(\d+)', printed), ""][0]
            if waited or code != int(expected or 0) or text not in printed:
                failed.append(f"{line}: waited for {len(waited)}, exit code {code}: {printed[-300:]}")
            waited.clear()
        assert not failed, "\n".join(failed)
        seq, targets = sites.run("publish q.eur 1.09").rows[0]["last_seq"], count()
        until(
            lambda: any(
                row["log"] == "quotes" and row["last_seq"] >= seq
                for row in sites.run(f"archive extract archive x{next(targets)} --until end").rows
            )
        )
        assert [name for name, process in started.items() if process.poll() is not None] == []
