"""Access rules for clients without a token: services with a certificate of the cluster, and anonymous clients.

A rule is stored in the table of keys as ``cert:NAME``, where NAME is the certificate's common name. ``cert:*`` covers
all certificates without a rule of their own. If no rule applies, a certificate has no rights. A rule with ``full``
gives all.

Nodes are clients of each other, and must keep full rights. A certificate that names the host of a member counts as a
node's, because its owner could impersonate that member anyway. But a service on a node's host may have such a
certificate too, so a rule of its own applies to it, unless a node has the same common name.

Pushers need full rights too, so ``cert:*`` does not cover a certificate for `PUSHER_HOST`. And somebody has to add the
first rule, so `ADMIN` has full rights while no rule applies to it.

The rule ``anyone`` covers anonymous clients on the web port. Without it they have no rights.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from lanyinglog.access.rights import ALL, ANYONE, SIGNED, Rights
from lanyinglog.errors import BadRequest
from lanyinglog.format.key_fields import TABLE_RIGHTS
from lanyinglog.machine.tokens.key import USER, Key
from lanyinglog.net.tls.context import Certificate

RULE = "cert:"
"""The prefix of the names of certificate rules. No key's name has it."""
OTHERS = f"{RULE}*"
MARK = "certificate"
"""What a rule stores in place of a public key."""
NOTHING = Key(MARK)
"""A rule that allows nothing."""
MISSING = Key(MARK)
"""Stands for the rule of a certificate that has none. It equals `NOTHING`, and is told from it by identity."""
ADMIN = "admin"
"""The common name in the administrator's certificate that ``init`` issues."""
METRICS_ONLY = " (metrics only)"
"""A certificate whose common name ends with this has no rights, whatever the rules are. It is for a scraper."""
PUSHER_HOST = "pusher.invalid"
"""The host in a pusher's certificate. With that of its machine, the certificate could pass for the node's."""


def is_rule(name: str) -> bool:
    return name == ANYONE or name.startswith(RULE)


def check_rule(name: str, values: Mapping[str, Any]) -> None:
    """Raises `BadRequest` unless the values are valid for the rule ``name``."""
    if name == ANYONE:
        _check_anyone(values)
    if name == RULE:
        raise BadRequest("a rule is named after the common name in a certificate, such as cert:till")
    if values.get("public", MARK) != MARK or "life_s" in values:
        raise BadRequest(f"{name} is a rule, not a signing key: it signs no tokens, and has no public key or lifetime")
    if values.get("backend") is not None:
        raise BadRequest(f"{name} is a rule: certificates are always backends, and anonymous clients never are")
    if values.get("push"):
        raise BadRequest(f"{name} is a rule, which has no users with devices or an inbox: give --push to a signing key")
    if values.get("campaigns"):
        raise BadRequest(f"{name} is a rule, and the console needs a token: give --campaigns to a signing key")


def check_full(name: str, known: Key | None, changes: Mapping[str, Any]) -> None:
    """Raises `BadRequest` if ``changes`` give full rights to anything but certificates, or would have no effect on a
    rule that has them.
    """
    if not changes.get("full", known is not None and known.full):
        return
    if not name.startswith(RULE):
        raise BadRequest(f"only a certificate can have full permissions: give --full to a rule such as {RULE}NAME")
    if changes.keys() - {"public", "full"}:
        raise BadRequest(
            f"with --full, {name} allows everything: omit the other options, or restrict it with --no-full"
        )


def _check_anyone(values: Mapping[str, Any]) -> None:
    if values.get("admin"):
        raise BadRequest("administrators need a token or a certificate: omit --admin")
    if any(USER in pattern for name in (*SIGNED, *TABLE_RIGHTS, "presence") for pattern in values.get(name, ())):
        raise BadRequest(f"an anonymous client has no name, so {USER} can't be expanded: list the topics explicitly")


def rule_for_anyone(keys: Mapping[str, Key]) -> Key | None:
    """The rule for anonymous clients, or None if they have no rights.

    An older version treats ``anyone`` as an ordinary key, and may have stored it with admin rights, which are ignored.
    """
    rule = keys.get(ANYONE)
    if (
        rule is None
        or rule.public != MARK
        or not any(getattr(rule, name) for name in (*SIGNED, *TABLE_RIGHTS, "watch"))
    ):
        return None
    return rule._replace(admin=False)


def rule_for(
    certificate: Certificate, keys: Mapping[str, Key], hosts: Iterable[str], nodes: Iterable[Certificate]
) -> Key | None:
    """The rule that applies to the certificate ``certificate``, or None if it has full rights without one.

    ``hosts`` are the members' hosts, and ``nodes`` their known certificates.
    """
    if certificate.name.endswith(METRICS_ONLY):
        return NOTHING
    own = keys.get(RULE + certificate.name)
    is_nodes = own is None or any(certificate.name == node.name for node in nodes)
    if is_nodes and any(map(certificate.is_for, hosts)):
        return None
    if len(certificate.subject) > 1 and any(name.startswith(RULE) for name in keys):
        return NOTHING  # several common names could bypass the rule for one of them
    others = keys.get(OTHERS)
    if certificate.is_for(PUSHER_HOST) and others is not NOTHING:  # which stands for rules that are not known yet
        return own
    if own is None and others is None and certificate.name == ADMIN:
        return None
    return own or others or MISSING


def rights_under(certificate: Certificate, rule: Key | None) -> Rights:
    """The rights of ``certificate`` under the ``rule`` that `rule_for` has found."""
    if rule is None or rule.full:
        return replace(ALL, user=certificate.name, credential=certificate)
    rights = Rights.of(certificate, rule)
    if rule is MISSING:
        return replace(rights, missing_rule=RULE + (certificate.name or "*"))
    return rights
