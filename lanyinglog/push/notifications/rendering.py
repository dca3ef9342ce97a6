"""`Rendering`: a notification as each inbox and device gets it, in its language.

Messages and timers name only the template. The planner and the limiter render it from the row that they read, so a
send job has plain text, and a corrected template reaches whoever has not been woken yet.
"""

from __future__ import annotations

from collections.abc import Mapping

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification
from lanyinglog.format.tables import Row
from lanyinglog.push.notifications.profiles import Device, Profile
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.rules import Objection
from lanyinglog.push.notifications.send_jobs import SendJob
from lanyinglog.push.notifications.templates import Template, template_in
from lanyinglog.push.notifications.wakes import Wake


class Rendering:
    """Renders one notification from its template, once for each language. A notification without a template has only
    the language None.
    """

    def __init__(self, notification: Notification, setup: Mapping[str, Row]) -> None:
        self._notification = notification
        self._template = None if notification.template is None else template_in(setup, notification.template)
        self._shown: dict[str, Notification] = {}
        self._flaws: dict[str, str] = {}

    def fails_for(self, profile: Profile) -> Objection | None:
        """Why it can be rendered in none of the user's languages. Ask this before the other methods."""
        if self._notification.template is None:
            return None
        if self._template is None:
            return Objection(ReceiptStatus.FAILED, f"there is no template {self._notification.template}")
        language = self.language_for(profile)
        if language in self._flaws:
            return Objection(ReceiptStatus.FAILED, self._flaws[language])
        return None

    def language_for(self, profile: Profile, device: Device | None = None) -> str | None:
        """The template's language for ``device``, or without one for the user's inbox. None if there is no template.

        If that language can't be rendered, it is the language of another of the user's devices that can.
        """
        if self._template is None:
            return None
        own = self._template.language_for(profile.languages(device))
        if self._render(self._template, own):
            return own
        for other_device in profile.devices.values():
            language = self._template.language_for(profile.languages(other_device))
            if self._render(self._template, language):
                return language
        return own

    def _render(self, template: Template, language: str) -> bool:
        """Renders the notification in ``language``, unless that has been tried. Returns whether it has succeeded."""
        if language not in self._shown and language not in self._flaws:
            try:
                self._shown[language] = template.render(self._notification, language)
            except BadRequest as error:
                self._flaws[language] = error.message
        return language in self._shown

    def shown(self, language: str | None) -> Notification:
        """The notification in a ``language`` that `language_for` has returned."""
        if language is None:
            return self._notification
        return self._shown[language]

    def _fills_vendor_template(self, template: Template) -> bool:
        """Whether vendors have approved ``template``, and the notification has the arguments of their language.

        Otherwise a vendor gets the rendered text, as it does without a template.
        """
        if not template.vendor_ids:
            return False
        args = self._notification.args or {}
        return all(name in args for names in template.vendor_placeholders for name in names)

    def job(self, wake: Wake, provider: str, language: str | None) -> SendJob:
        """The send job for ``wake``, without targets."""
        ids = args = None
        title_args: tuple[str, ...] = ()
        body_args: tuple[str, ...] = ()
        if self._template is not None and self._fills_vendor_template(self._template):
            ids = self._template.vendor_ids
            args = {name: str(value) for name, value in (self._notification.args or {}).items()}
            title_args, body_args = self._template.vendor_placeholders
        return SendJob(
            wake.id,
            self.shown(language),
            provider,
            targets=(),
            broadcast=wake.broadcast,
            variant=wake.variant,
            delayed=wake.delayed,
            overdue=wake.overdue,
            audience=wake.audience,
            template_ids=ids,
            template_args=args,
            title_args=title_args,
            body_args=body_args,
        )
