"""The command ``delete``, which deletes single messages."""

from __future__ import annotations

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.erasure_time import report_purge_erasure
from lanyinglog.cli.options import Command, Seq
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import counted
from lanyinglog.errors import ConfigError
from lanyinglog.format.deletions import DELETIONS_MAX, deletion


@click.command(cls=Command)
@click.argument("topic", metavar="TOPIC")
@click.argument("seqs", nargs=-1, required=True, type=Seq(), metavar="SEQ...")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@with_client()
def delete(topic: str, seqs: tuple[int, ...], yes: bool, client: Client, form: str) -> None:
    """Delete the messages SEQ of TOPIC, with their dead letters and retained MQTT messages.

    Nobody can read them afterwards. If any SEQ belongs to another topic, nothing is deleted. It is not an error if a
    message is already gone. The nodes erase the messages from their files within about a day, or at once after log
    compact. The command says when.
    """
    distinct = sorted(set(seqs))
    if len(distinct) > DELETIONS_MAX:
        raise ConfigError(f"one command deletes at most {DELETIONS_MAX:,} messages: split the list, or use log purge")
    deletions = [deletion(topic, seq) for seq in distinct]
    what = f"message {distinct[0]} of {topic}"
    if len(distinct) > 1:
        what = f"{counted(len(distinct), 'message')} of {topic}"
    if not yes:
        output.confirm(f"Permanently delete {what}, with any dead letters and retained copies?")
    ack, *_ = client.publish_batch(deletions)
    erased_by = report_purge_erasure(client, [ack.log], form)
    output.print_result({"topic": topic, "seqs": distinct, "erased_by": erased_by}, f"deleted {what}", form=form)
