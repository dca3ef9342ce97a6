"""The push API of the blocking client."""

from __future__ import annotations

from lanyinglog.client.push.audiences import Audiences
from lanyinglog.client.push.broadcasts import Broadcasts
from lanyinglog.client.push.notifications import Notifications
from lanyinglog.client.push.templates import Templates
from lanyinglog.client.push.webhooks import Webhooks
from lanyinglog.client.threads.reopening import ReopeningWrapper
from lanyinglog.client.threads.wrappers import blocking_method


class BlockingNotifications(ReopeningWrapper[Notifications]):
    """``client.push`` of the blocking client. See `Notifications`."""

    register = blocking_method(Notifications.register)
    import_devices = blocking_method(Notifications.import_devices)
    providers = blocking_method(Notifications.providers)
    unregister = blocking_method(Notifications.unregister)
    devices = blocking_method(Notifications.devices)
    prefer = blocking_method(Notifications.prefer)
    preferences = blocking_method(Notifications.preferences)
    visit = blocking_method(Notifications.visit)
    inbox = blocking_method(Notifications.inbox)
    count_unread = blocking_method(Notifications.count_unread)
    mark_all_read = blocking_method(Notifications.mark_all_read)
    report = blocking_method(Notifications.report)
    report_with_secret = blocking_method(Notifications.report_with_secret)
    why = blocking_method(Notifications.why)
    forget = blocking_method(Notifications.forget)
    set_category = blocking_method(Notifications.set_category)
    categories = blocking_method(Notifications.categories)
    remove_category = blocking_method(Notifications.remove_category)
    _remove_category_and_opt_in = blocking_method(Notifications._remove_category_and_opt_in)
    set_strict_categories = blocking_method(Notifications.set_strict_categories)
    has_strict_categories = blocking_method(Notifications.has_strict_categories)
    _check_category = blocking_method(Notifications._check_category)


class BlockingTemplates(ReopeningWrapper[Templates]):
    """``client.templates`` of the blocking client. See `Templates`."""

    set = blocking_method(Templates.set)
    change = blocking_method(Templates.change)
    get = blocking_method(Templates.get)
    list = blocking_method(Templates.list)
    remove = blocking_method(Templates.remove)


class BlockingAudiences(ReopeningWrapper[Audiences]):
    """``client.audiences`` of the blocking client. See `Audiences`."""

    add = blocking_method(Audiences.add)
    remove = blocking_method(Audiences.remove)
    delete = blocking_method(Audiences.delete)
    info = blocking_method(Audiences.info)
    members = blocking_method(Audiences.members)
    check_exists = blocking_method(Audiences.check_exists)
    names = blocking_method(Audiences.names)
    list = blocking_method(Audiences.list)


class BlockingBroadcasts(ReopeningWrapper[Broadcasts]):
    """``client.broadcasts`` of the blocking client. See `Broadcasts`."""

    send = blocking_method(Broadcasts.send)
    send_all = blocking_method(Broadcasts.send_all)
    info = blocking_method(Broadcasts.info)
    list = blocking_method(Broadcasts.list)
    lift = blocking_method(Broadcasts.lift)
    pause = blocking_method(Broadcasts.pause)
    resume = blocking_method(Broadcasts.resume)
    cancel = blocking_method(Broadcasts.cancel)


class BlockingWebhooks(ReopeningWrapper[Webhooks]):
    """``client.webhooks`` of the blocking client. See `Webhooks`."""

    add = blocking_method(Webhooks.add)
    list = blocking_method(Webhooks.list)
    info = blocking_method(Webhooks.info)
    test = blocking_method(Webhooks.test)
    set_url = blocking_method(Webhooks.set_url)
    set = blocking_method(Webhooks.set)
    retry = blocking_method(Webhooks.retry)
    attempts = blocking_method(Webhooks.attempts)
    pause = blocking_method(Webhooks.pause)
    resume = blocking_method(Webhooks.resume)
    rotate = blocking_method(Webhooks.rotate)
    remove = blocking_method(Webhooks.remove)
