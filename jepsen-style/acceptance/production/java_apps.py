"""The Java client as a feature. It has to be built first, so the quick check leaves it out."""

from __future__ import annotations

from acceptance.assertions import Skipped
from acceptance.installation import HOSTS
from acceptance.java_programs import KEYS, Library, workload, write_tokens
from acceptance.production.deployment import CLUSTER, Deployment
from acceptance.production.features import Feature
from lanyinglog.net.address import WEB_PORT_OFFSET


def java_apps(deployment: Deployment) -> Feature:
    """An app chats, and workers move money, with tokens that last a minute."""
    try:
        library = Library(deployment.directory / "java").build()
    except Skipped as why:
        deployment.say(f"the Java client is left out, because it {why}")
        yield None
        return
    for key, rights in KEYS.items():
        deployment.add_key(key, rights)
    urls = ",".join(f"http://{host}:{deployment.port + WEB_PORT_OFFSET}" for host in reversed(HOSTS.values()))

    def renew_tokens() -> dict[str, str]:
        return write_tokens(deployment.directory, CLUSTER, 60)

    with workload(library, renew_tokens() | {"NODES": urls}) as programs, deployment.repeating(renew_tokens, 10):

        def chat() -> None:
            programs.publish(5)

        yield chat
        deployment.figures["Java messages"] = programs.check()["messages"]
    deployment.run("group remove java.bank --yes")
