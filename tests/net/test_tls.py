"""Bad TLS files are refused by name, and renewed ones are used."""

from __future__ import annotations

import shutil
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from support.certificates import Authority

from lanyinglog.errors import ConfigError
from lanyinglog.net.tls.context import PublicTls, Tls, TlsFiles, client_context, presented_certificate, server_context


def _encrypt(key: Path) -> None:
    from cryptography.hazmat.primitives import serialization

    private = serialization.load_pem_private_key(key.read_bytes(), None)
    protection = serialization.BestAvailableEncryption(b"x")
    form = serialization.PrivateFormat.PKCS8
    key.write_bytes(private.private_bytes(serialization.Encoding.PEM, form, protection))


@pytest.mark.parametrize(
    ("spoil", "expected_text"),
    [
        pytest.param(lambda files: files.cert.unlink(), "n1.pem: No such file", id="no-certificate"),
        pytest.param(lambda files: files.ca.write_text("x"), "ca.pem is not a valid certificate", id="no-authority"),
        pytest.param(lambda files: files.cert.write_text("x"), "it is not PEM", id="junk"),
        pytest.param(lambda files: files.key.chmod(0o604), "chmod 600", id="open-key"),
        pytest.param(lambda files: _encrypt(files.key), "the key is encrypted", id="encrypted-key"),
        pytest.param(
            lambda files: shutil.copy(files.ca, files.cert), "not a certificate and its key", id="not-its-key"
        ),
    ],
)
@pytest.mark.parametrize("make", [client_context, server_context])
def test_what_is_wrong_with_the_files_is_named(tmp_path: Path, spoil: object, expected_text: str, make: object) -> None:
    files = Authority(tmp_path).issue("n1", "127.0.0.1")
    spoil(files)  # type: ignore[operator]
    with pytest.raises(ConfigError) as caught:
        make(files)  # type: ignore[operator]
    assert expected_text in caught.value.message


def test_both_ends_show_a_certificate_and_names_are_checked_where_one_dials(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("n1", "127.0.0.1")
    for context in (client_context(files), server_context(files)):
        assert context.verify_mode is ssl.CERT_REQUIRED
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    assert client_context(files).check_hostname


def _connect(ours: ssl.SSLContext, theirs: ssl.SSLContext, session: ssl.SSLSession | None) -> ssl.SSLObject:
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ours.wrap_bio(to_client, to_server, server_hostname="127.0.0.1", session=session)
    server = theirs.wrap_bio(to_server, to_client, server_side=True)
    for end in (client, server, client, server, client):
        with suppress(ssl.SSLWantReadError):
            end.read()
    return client


def test_a_client_can_resume_its_session_again_and_again(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("n1", "127.0.0.1")
    ours = client_context(files)
    for tls in (Tls(files), PublicTls(files.cert, files.key, None, on_error=pytest.fail)):
        first = _connect(ours, tls.server, None)
        second = _connect(ours, tls.server, first.session)
        third = _connect(ours, tls.server, second.session)
        assert [client.session_reused for client in (first, second, third)] == [False, True, True]


def test_what_the_others_see_is_known_beforehand(tmp_path: Path) -> None:
    authority, now = Authority(tmp_path / "ours"), datetime.now(UTC)
    files = authority.issue("n1", "log1", "10.0.0.1", ends=now + timedelta(days=9))
    assert (
        presented_certificate(files, "log1") == presented_certificate(files, "10.0.0.1") == presented_certificate(files)
    )
    assert presented_certificate(files).names == "log1, 10.0.0.1"
    assert abs(presented_certificate(files).ends - now - timedelta(days=9)) < timedelta(minutes=1)


@pytest.mark.parametrize(
    ("names", "host"),
    [
        (["log1"], "log1"),
        (["log1"], "LOG1"),
        (["log1"], "log1.shop.example"),
        (["*.shop.example"], "log1.shop.example"),
        (["*.shop.example"], "a.log1.shop.example"),
        (["*.shop.example"], "shop.example"),
        (["*.example"], "shop.example"),
        (["10.0.0.1"], "10.0.0.1"),
        (["10.0.0.1"], "10.0.0.2"),
        (["::1"], "::1"),
        (["::1"], "0:0::1"),
        (["log1", "10.0.0.1"], "n1"),
        (["10.0.0.1"], "n1"),
    ],
)
def test_a_certificate_is_for_a_host_exactly_if_openssl_accepts_it_there(
    names: list[str], host: str, tmp_path: Path
) -> None:
    files = Authority(tmp_path).issue("n1", *names)
    try:
        accepted = presented_certificate(files, host) is not None
    except ConfigError:
        accepted = False
    assert presented_certificate(files).is_for(host) is accepted


def test_why_the_others_refuse_a_certificate_is_known_beforehand(tmp_path: Path) -> None:
    authority, other = Authority(tmp_path / "ours"), Authority(tmp_path / "theirs")
    late = authority.issue("late", "log1", ends=datetime.now(UTC) - timedelta(days=1))
    strange = replace(authority.issue("strange", "log1"), ca=other.file)
    for files, host, expected_text in (
        (authority.issue("app"), "log1", "not valid for 'log1'"),
        (late, None, "expired"),
        (strange, None, "unable to get local issuer"),
    ):
        with pytest.raises(ConfigError, match=expected_text):
            presented_certificate(files, host)


def test_new_files_are_taken_up_and_bad_ones_are_not(tmp_path: Path) -> None:
    trouble: list[str] = []
    authority = Authority(tmp_path / "ours")
    files = authority.issue("n1", "127.0.0.1")
    taken_up: list[None] = []
    tls = Tls(files, on_error=trouble.append, renewed=lambda: taken_up.append(None))
    first = tls.server
    assert tls.server is first
    files.cert.write_text("half a certifica")
    assert (tls.server, len(trouble)) == (first, 1)
    assert (tls.client is not None, len(trouble)) == (True, 1)  # told once
    authority.issue("n1", "127.0.0.1")
    renewed = tls.server
    assert renewed is not first
    assert (tls.server, len(taken_up)) == (renewed, 1)
    files.key.chmod(0o604)
    assert (tls.server, trouble[-1][-12:]) == (renewed, "chmod 600 it")
    files.key.chmod(0o600)  # as the error says; nothing else changes
    assert tls.server is not renewed
    renewed = tls.server
    files.key.unlink()
    assert tls.server is renewed
    assert "n1.key: No such file" in trouble[-1]


def test_the_expiry_of_the_newest_certificate_is_reported(tmp_path: Path) -> None:
    authority, ends = Authority(tmp_path), datetime.now(UTC).replace(microsecond=0) + timedelta(days=9)
    files = authority.issue("n1", "127.0.0.1")
    tls = Tls(files, renewed=lambda: tls.nodes.update(n1=presented_certificate(files)))
    assert tls.ends("n1") == 0
    authority.issue("n1", "127.0.0.1", ends=ends)
    assert tls.ends("n1") == ends.timestamp()


def test_a_node_does_not_start_without_them(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("n1", "127.0.0.1")
    with pytest.raises(ConfigError):
        Tls(replace(files, ca=tmp_path / "absent"))
    assert isinstance(files, TlsFiles)
