"""Whatever runs out is first a remark of `doctor`, and is named with its true cause."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from raft.cluster import LogCluster

from lanyinglog.cli import certificates, program
from lanyinglog.diagnostics.checks import check_certificate, check_full, check_limits, check_quorum
from lanyinglog.diagnostics.log_checks import of_log
from lanyinglog.diagnostics.node_table import NodeReport, silent_row
from lanyinglog.log.driver import Driver
from lanyinglog.machine.tokens.revocation import Revocation
from lanyinglog.net.tls.context import TlsFiles, authority_ends
from lanyinglog.node.limit_usage import LimitUsage, revocations_in_force

GIB, DAY_S = 1 << 30, 86_400


def report(days=None, **health):
    return NodeReport({"node": "n1", "role": "leader", "health": {"clock_ns": 0, **health}}, 0, 0, days)


@pytest.mark.parametrize(
    "name", ["store_bytes_max", "keys", "logins", "revocations", "purged filters", "retention rules", "removed members"]
)
@pytest.mark.trio
async def test_a_limit_is_a_remark_before_it_is_reached_and_only_the_logs_size_becomes_a_problem(name):
    node = LogCluster(1)["n1"]
    driver = Driver(core=node.core, store=node.store, send=lambda to, message: None)
    usage = LimitUsage(SimpleNamespace(bytes_occupied=int, map_bytes=GIB))
    _, most = usage.read(driver, 0)[name]
    for percent, oks in ((69, []), (71, [True]), (91, [name != "store_bytes_max"])):
        found = list(of_log("other", check_limits(report(limits={name: (most * percent // 100, most)}))))
        assert [one.ok for one in found if name in one.found and one.advice] == oks


def test_revocations_whose_tokens_have_expired_do_not_count():
    revocations = {("web", str(at)): Revocation((at * 10**9,)) for at in range(10_000)}
    access = SimpleNamespace(revocations=revocations, keys={"web": SimpleNamespace(life_s=2_000)})
    assert revocations_in_force(access, 10_000 * 10**9) == pytest.approx(2_000, abs=20)


@pytest.mark.parametrize(
    ("kept", "disk", "causes"), [(30, 500, []), (99, 500, ["store_bytes_max"]), (99, 20, ["disk"]), (15, 20, ["twice"])]
)
def test_retention_that_can_never_apply_is_a_remark(kept, disk, causes):
    health = {"limits": {"store_bytes_max": (0, 64 * GIB)}, "retention_bytes": kept * GIB, "disk_bytes": disk * GIB}
    assert all(one.ok and cause in one.found for one, cause in zip(check_limits(report(**health)), causes, strict=True))


@pytest.mark.parametrize(("size", "free", "cause"), [(64, 400, "has reached store_bytes_max"), (20, 0, "disk is full")])
def test_a_full_log_is_reported_with_the_end_that_it_has_reached(size, free, cause):
    health = {"limits": {"store_bytes_max": (size * GIB, 64 * GIB)}, "disk_free_bytes": free * GIB}
    row = {"node": "n1", "role": "leader", "storage_full": True}
    assert cause in next(check_full([row], [report(**health)])).found


@pytest.mark.parametrize(
    ("days", "ca_days", "expected"),
    [
        (700, 3_000, [(True, "")]),
        (50, 3_000, [(True, "renew")]),
        (10, 3_000, [(False, "renew")]),
        (170, 170, [(True, "replace")]),
        (10, 170, [(True, "replace"), (False, "renew")]),
        (10, 10, [(False, "replace")]),
        (300, 2, [(False, "replace")]),
    ],
)
def test_doctor_advises_a_renewal_only_if_the_ca_lasts_longer(days, ca_days, expected):
    found = check_certificate(report(days, ca_ends=ca_days * DAY_S))
    assert [(one.ok, (one.advice or "").partition(" ")[0]) for one in found] == expected


@pytest.mark.parametrize(
    ("chain", "trusted", "day"),  # a certificate is its subject, its issuer and its last day
    [("na9", "aa2", 2), ("na9", "bb1 aa5", 5), ("na9", "aa1 aa5", 5), ("ni9 ia3", "aa5", 3), ("ni9 ia7", "aa5", 5)],
)
def test_only_the_cas_of_a_certificates_own_chain_count(tmp_path, chain, trusted, day):
    keys, epoch = {name: ec.generate_private_key(ec.SECP256R1()) for name in "nabi"}, datetime.fromtimestamp(0, UTC)

    def pem(subject, issuer, days):
        names = (x509.Name.from_rfc4514_string(f"CN={name}") for name in (issuer, subject))
        builder = x509.CertificateBuilder(*names, keys[subject].public_key(), 1, epoch, epoch + timedelta(int(days)))
        return builder.sign(keys[issuer], hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    files = TlsFiles(tmp_path / "cert", tmp_path / "key", tmp_path / "ca")
    for file, listed in ((files.cert, chain), (files.ca, trusted)):
        file.write_bytes(b"".join(pem(*one) for one in listed.split()))
    assert authority_ends(files) == day * DAY_S


@pytest.mark.parametrize(("days", "is_renewed"), [(100, True), (-5, False)])
def test_cert_renew_says_to_replace_a_ca_that_ends_or_has_ended(tmp_path, monkeypatch, capsys, days, is_renewed):
    with monkeypatch.context() as earlier:
        earlier.setattr(certificates, "CA_LIFE", timedelta(days))
        earlier.setattr(certificates, "BACKDATED", timedelta(3_650))
        certificates.CertificateAuthority.create(tmp_path, "shop").issue(tmp_path / "till.pem", "till")
    assert (program.run(["cert", "renew", "--dir", str(tmp_path)]) == 0) == is_renewed
    assert "replace the CA" in capsys.readouterr().err


def test_nodes_that_are_silent_beside_an_expired_certificate_need_a_renewal_and_no_takeover():
    whys = {"n1": "no response", "n2": "no response", "n3": "certificate has expired"}
    advice = next(check_quorum([silent_row(node, None, why) for node, why in whys.items()])).advice
    assert "cert renew" in advice and "takeover" not in advice
