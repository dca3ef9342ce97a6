"""The ``template`` commands: the texts of notifications, in several languages."""

from __future__ import annotations

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.notification_options import ARGUMENTS, pairs_option
from lanyinglog.cli.options import Command
from lanyinglog.cli.terminal import output
from lanyinglog.cli.warnings.notification_mistakes import (
    confirm_template_change,
    confirm_template_removal,
    unknown_providers,
)
from lanyinglog.client.push.templates import changed_template
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.push.notifications.languages import check_language
from lanyinglog.push.notifications.templates import Template
from lanyinglog.text.escaping import command

_NAME = click.argument("name", metavar="NAME")


@click.group()
def template() -> None:
    """Keep the texts of a kind of notification in several languages, with placeholders like {order}."""


@template.command(name="set", cls=Command)
@_NAME
@click.option("--language", metavar="TAG", help="The language of the texts, such as en, zh or zh-Hant.")
@click.option("--title", metavar="TEXT", help="The title.")
@click.option("--body", metavar="TEXT", help="The text below the title.")
@pairs_option("--action", "actions", metavar="ID=TITLE", help="The title of a notification's button in this language.")
@click.option("--default", is_flag=True, help="Use this language for users who have none of the others. [the first]")
@pairs_option("--vendor-id", "vendor_ids", metavar="PROVIDER=ID", help="The id under which a vendor has approved it.")
@click.option("--yes", is_flag=True, help="Do not ask before adding a placeholder, or making a broadcast fail.")
@with_client()
def set_template(
    name: str,
    language: str | None,
    title: str | None,
    body: str | None,
    actions: dict[str, str] | None,
    default: bool,
    vendor_ids: dict[str, str] | None,
    yes: bool,
    client: Client,
    form: str,
) -> None:
    """Set texts of the template NAME in one language, and keep the rest. An empty value removes one."""
    texts: dict[str, object] = {
        key: text or None for key, text in (("title", title), ("body", body)) if text is not None
    }
    if actions:
        texts["actions"] = _removing_empty(actions)
    if language is None and (texts or default or not vendor_ids):
        raise ConfigError("give --language, such as en, with --title")
    if title == "":
        raise ConfigError(f"each language needs a title: to remove one, use {command('template remove')} --language")
    languages = None if language is None else {language: texts}
    before = client.templates.get(name)
    mistakes = unknown_providers(client, "--vendor-id", [provider for provider, id in (vendor_ids or {}).items() if id])
    new_default, ids = language if default else None, _removing_empty(vendor_ids or {})
    if before is not None and not yes:
        confirm_template_change(client, before, changed_template(name, before, languages, new_default, ids))
    changed = client.templates.change(name, languages, default=new_default, vendor_ids=ids)
    _print_template(changed, form)
    for mistake in mistakes:
        output.warn(mistake, form=form)


def _removing_empty(pairs: dict[str, str]) -> dict[str, str | None]:
    return {name: value or None for name, value in pairs.items()}


@template.command(name="list", cls=Command)
@with_client()
def list_templates(client: Client, form: str) -> None:
    """List the templates, with their languages and arguments."""
    found = client.templates.list()
    rows = [listed.described() for listed in found]
    if output.is_table(form):
        rows = [row | {name: ", ".join(row[name]) for name in ("languages", "arguments")} for row in rows]
    output.print_rows(rows, ("name", "default", "languages", "arguments"), form=form, empty="no templates")


@template.command(cls=Command)
@_NAME
@click.option("--language", metavar="TAG", help="Show it as a user with this language gets it.")
@ARGUMENTS
@with_client()
def show(name: str, language: str | None, args: dict[str, str] | None, client: Client, form: str) -> None:
    """Show all texts of the template NAME. With --language or --arg, show what a user would get."""
    found = _existing(client, name)
    if language is None and args is None:
        _print_template(found, form)
        return
    chosen, shown = found.preview(args, language)
    row = {"language": chosen, "title": shown.title, "body": shown.body}
    output.print_rows([row], tuple(row), form=form)


@template.command(cls=Command)
@_NAME
@click.option("--language", metavar="TAG", help="Remove only this language.")
@click.option("--yes", is_flag=True, help="Do not ask before removing the whole template.")
@with_client()
def remove(name: str, language: str | None, yes: bool, client: Client, form: str) -> None:
    """Remove the template NAME. Notifications that use it will fail, unless they have already woken devices."""
    found = _existing(client, name)
    if language is None:
        if not yes:
            confirm_template_removal(client, name)
        client.templates.remove(name)
        output.print_result({"name": name, "removed": True}, f"removed {name}", form=form)
    elif (tag := check_language(language)) not in found.languages:
        raise BadRequest(f"{name} has no texts in {tag}: it has {', '.join(found.languages)}")
    elif tag == found.default:
        raise BadRequest(f"{tag} is the default language of {name}: first set another with --language and --default")
    else:
        _print_template(client.templates.change(name, {tag: None}), form)


def _existing(client: Client, name: str) -> Template:
    if (found := client.templates.get(name)) is None:
        raise BadRequest(f"there is no template {name}: see {command('template list')}")
    return found


def _print_template(found: Template, form: str) -> None:
    if not output.is_table(form):
        output.print_json(found.described())
        return
    rows = [
        {
            "language": f"{tag} (default)" if tag == found.default else tag,
            "title": texts.title,
            "body": texts.body,
            "actions": ", ".join(f"{id}={title}" for id, title in (texts.actions or {}).items()),
        }
        for tag, texts in found.languages.items()
    ]
    output.print_table(rows, tuple(rows[0]))
    for provider, id in found.vendor_ids.items():
        output.echo(f"approved at {provider} as {id}")
    if found.placeholders:
        output.echo(f"arguments: {', '.join(found.placeholders)}")
