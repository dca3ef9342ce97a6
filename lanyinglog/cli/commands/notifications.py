"""The commands ``notify``, ``withdraw``, ``why`` and ``category``."""

from __future__ import annotations

import math
import re
from typing import Any

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.notification_options import USER, content_options, notification_fields
from lanyinglog.cli.options import Command, Seconds
from lanyinglog.cli.push_reads import catch_up
from lanyinglog.cli.terminal import output
from lanyinglog.cli.warnings.notification_mistakes import mistakes_in_content, mistakes_in_template, unknown_providers
from lanyinglog.errors import BadRequest, ConfigError, Forbidden, UnknownGroup
from lanyinglog.format.notifications import NOTIFY_TOPIC, Notification, notification_id
from lanyinglog.format.routes import MAIN
from lanyinglog.push.names import PLANNER_GROUP, USERS_TABLE, history_key
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.history import decisions_of
from lanyinglog.text.escaping import command

_CATEGORY_COLUMNS = ("name", "cap", "quiet", "zone", "opt_in")
_PLANNED_S = 0.2
"""A running pusher plans a notification in less."""


@click.command(cls=Command)
@USER
@click.argument("title", metavar="[TITLE]", required=False)
@content_options
@click.option("--ttl", type=Seconds(), metavar="DURATION", help="Wake no device after this long. [1d]")
@click.option(
    "--wake-after",
    type=Seconds(may_be_zero=True),
    metavar="DURATION",
    help="How long an open app has to confirm it, before devices are woken. [10s]",
)
@click.option(
    "--once",
    metavar="NAME",
    help="Idempotency key: repeating the command sends nothing new, and fails if the content differs.",
)
@with_client()
def notify(user: str, once: str | None, client: Client, form: str, **fields: Any) -> None:
    """Notify USER: in the inbox, in open apps, and then on devices. Prints the notification's id."""
    if fields["title"] is None and fields["template"] is None and not fields["silent"]:
        raise ConfigError("give TITLE, --template or --silent")
    content = Notification(**notification_fields(fields))
    batch = [content.message_for(user)]
    client.push._check_category(content.category)
    mistakes = mistakes_in_content(client, fields) + mistakes_in_template(client, user, content)
    stored = client.publish_batch(batch)[0] if once is None else client.publish_once(once, batch)
    id = notification_id(stored.timestamp)
    for mistake in mistakes:
        output.warn(mistake, form=form)
    summary = f"stored notification {id}; follow it with: {command('why', user, id)}"
    output.print_result({"id": id, "user": user}, summary, form=form)


@click.command(cls=Command)
@USER
@click.argument("id", metavar="ID")
@with_client()
def withdraw(user: str, id: str, client: Client, form: str) -> None:
    """Take the notification ID back from USER. It leaves the inbox, and wakes no more devices.

    A device that has been woken already keeps it. It is not an error if USER has no such notification.
    """
    client.withdraw(user, id)
    summary = f"stored the withdrawal of {id}; follow it with: {command('why', user, id)}"
    output.print_result({"id": id, "user": user}, summary, form=form)


@click.command(cls=Command)
@USER
@click.argument("id", metavar="[ID]", required=False)
@with_client()
def why(user: str, id: str | None, client: Client, form: str) -> None:
    """Explain what became of the notification or broadcast ID for USER. ID defaults to the newest in the inbox."""
    catch_up(client)
    heading = []
    if id is None:
        _warn_of_unplanned(client, form)
        entries = client.push.inbox(user)
        newest = max(
            decisions_of(client.table(USERS_TABLE).get(history_key(user), linearizable=False)).by_id, default=""
        )
        if newest > (entries[-1].id if entries else ""):  # such as one that is silent, or whose template has failed
            output.warn(f"the newest notification is not in the inbox: see {command('why', user, newest)}", form=form)
        if not entries:
            raise BadRequest(f"the inbox of {user!r} is empty: give the id of a notification")
        id = entries[-1].id
        heading.append(f"{id}, the newest in the inbox: {entries[-1].notification.title!r:.99}")
    explanation = client.push.why(user, id)
    if output.is_table(form):
        for line in (*heading, str(explanation)):
            output.echo(line)
    else:
        output.print_json(explanation.to_json())


def _warn_of_unplanned(client: Client, form: str) -> None:
    """Warns if notifications are waiting for the planner. The inbox lacks what the planner has not reached, so its
    newest entry may not be the one that is meant.
    """
    try:
        waited_s = client.log(MAIN).ask("group_info", group=PLANNER_GROUP)["oldest_s"]
    except UnknownGroup:
        waited_s = math.inf if client.topics(NOTIFY_TOPIC) else None
    except Forbidden:
        return
    if waited_s is not None and waited_s >= _PLANNED_S:
        text = f"a newer notification may be waiting for a pusher, and not be in the inbox yet: see {command('doctor')}"
        output.warn(text, form=form)


@click.group()
def category() -> None:
    """Set the rules for a kind of notification: consent, quiet hours, and how many a user may get."""


def _parse_vendor(_ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> list[tuple[str, ...]]:
    found = [re.fullmatch(r"([^.=]+)\.([^=]+)=(.*)", text.strip(), re.DOTALL) for text in given]
    if None in found:
        wrong = given[found.index(None)]
        raise click.BadParameter(f"write it like xiaomi.channel_id=1042, not {wrong!r:.99}", param=param)
    return [match.groups() for match in found if match]


@category.command(name="set", cls=Command)
@click.argument("name", metavar="NAME")
@click.option("--cap", metavar="N/PERIOD", help="Wake each user at most this often, such as 2/day.")
@click.option("--quiet", metavar="FROM-TO", help="Wake nobody in these hours of their own day, such as 22:00-08:00.")
@click.option(
    "--zone", metavar="ZONE", help="The time zone of users who have none, such as Asia/Shanghai. --quiet needs it."
)
@click.option("--opt-in/--no-opt-in", default=None, help="Send it only to users who have consented.")
@click.option("--ignore-quiet/--no-ignore-quiet", default=None, help="Wake users in their own quiet hours too.")
@click.option(
    "--vendor",
    metavar="PROVIDER.KEY=VALUE",
    multiple=True,
    callback=_parse_vendor,
    help="A provider's name for the category, such as vivo.category=ORDER. Repeatable.",
)
@with_client()
def set_category(name: str, vendor: list[tuple[str, str, str]], client: Client, form: str, **given: Any) -> None:
    """Set rules of the category NAME, and keep its other rules. An empty value, as in --cap "", removes one.

    Before you can give a category --opt-in, you must run category strict on or category strict off.
    """
    rules = {rule: setting for rule, setting in given.items() if setting is not None}
    rules |= {rule: None for rule, setting in given.items() if setting == ""}
    settings: dict[str, dict[str, str | None]] = {}
    for provider, key, value in vendor:
        settings.setdefault(provider, {})[key] = value or None
    _print_categories([client.push.set_category(name, vendor=settings, **rules)], form)
    named = sorted({provider for provider, _, value in vendor if value})
    for mistake in unknown_providers(client, "--vendor", named, takes_unused=False):
        output.warn(mistake, form=form)


@category.command(name="list", cls=Command)
@with_client()
def list_categories(client: Client, form: str) -> None:
    """List the categories and their rules."""
    _print_categories(client.push.categories(), form)


@category.command(name="remove", cls=Command)
@click.argument("name", metavar="NAME")
@click.option("--yes", is_flag=True, help="Do not ask, even if it needs opt-in or categories are strict.")
@with_client()
def remove_category(name: str, yes: bool, client: Client, form: str) -> None:
    """Remove the rules of the category NAME. It then has no cap and no quiet hours, and needs no opt-in.

    While categories are strict, it then reaches nobody.
    """
    found = next((known for known in client.push.categories() if known.name == name), None)
    if found is not None and not yes:
        _confirm_removal(found, is_strict=client.push.has_strict_categories())
    remove = client.push.remove_category
    if found is not None and found.opt_in:
        remove = client.push._remove_category_and_opt_in
    if not remove(name):
        raise BadRequest(f"there is no category {name}: see {command('category list')}")
    output.print_result({"name": name, "removed": True}, f"removed {name}", form=form)


def _confirm_removal(removed: Category, *, is_strict: bool) -> None:
    """Asks if removing a category changes who gets its notifications."""
    effects = []
    if is_strict:
        effects.append(f"Categories are strict, so notifications in {removed.name} will reach nobody.")
    if removed.opt_in:
        effects.append(f"The category {removed.name} is only for users who have consented, and that rule goes with it.")
    if effects:
        output.confirm(f"{' '.join(effects)} Remove it?")


@category.command(cls=Command)
@click.argument("state", metavar="[on|off]", type=click.Choice(["on", "off"]), required=False)
@click.option("--yes", is_flag=True, help="Do not ask before turning it on.")
@with_client()
def strict(state: str | None, yes: bool, client: Client, form: str) -> None:
    """Refuse notifications and broadcasts whose category is not set. Without on or off, show the setting."""
    if state == "on" and not yes and not client.push.has_strict_categories():
        known = ", ".join(listed.name for listed in client.push.categories()) or "none"
        effect = "Notifications in a category that is not set will reach nobody"
        output.confirm(f"{effect}. The categories that are set: {known:.1000}. Go on?")
    if state is not None:
        client.push.set_strict_categories(state == "on")
    is_strict = client.push.has_strict_categories()
    effect = "is refused" if is_strict else "has no rules, and needs no consent"
    output.print_result({"strict": is_strict}, f"a category that is not set {effect}", form=form)


def _print_categories(categories: list[Category], form: str) -> None:
    rows = [listed.to_json() | (_as_typed(listed) if output.is_table(form) else {}) for listed in categories]
    rare = [rule for rule in ("ignore_quiet", "vendor") if any(getattr(known, rule) for known in categories)]
    columns = (*_CATEGORY_COLUMNS, *rare)
    output.print_rows(rows, columns, form=form, empty="no categories")


def _as_typed(listed: Category) -> dict[str, object]:
    vendor = [
        f"{provider}.{key}={value}" for provider, settings in listed.vendor.items() for key, value in settings.items()
    ]
    quiet = None if listed.quiet is None else str(listed.quiet)
    return {"quiet": quiet, "ignore_quiet": listed.ignore_quiet, "vendor": " ".join(vendor) or None}
