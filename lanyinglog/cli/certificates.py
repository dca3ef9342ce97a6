"""The certificate authority of a deployment directory: ``ca.pem`` and ``ca.key``, and what it signs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from lanyinglog.errors import ConfigError
from lanyinglog.net.tls.context import REPLACE_CA
from lanyinglog.process.written_files import write_private
from lanyinglog.text.text_files import read_pem

CA_FILE, CA_KEY_FILE = "ca.pem", "ca.key"
CA_LIFE = timedelta(days=3_650)
LIFE = timedelta(days=730)
BACKDATED = timedelta(days=1)
"""How long before its creation a certificate is valid, so that a machine whose clock is behind accepts it."""
_USAGES = ("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement")
_NO_USAGE = dict.fromkeys((*_USAGES, "key_cert_sign", "crl_sign", "encipher_only", "decipher_only"), False)


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    others: Sequence[x509.Certificate] = ()
    """The further authorities in `CA_FILE`, which this one replaces."""

    @classmethod
    def create(cls, directory: Path, name: str) -> CertificateAuthority:
        key = _new_key(directory / CA_KEY_FILE)
        builder = _builder(_name(name), _name(name), key.public_key(), datetime.now(UTC) + CA_LIFE)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        builder = builder.add_extension(x509.KeyUsage(**_NO_USAGE | {"key_cert_sign": True}), critical=True)
        return cls(_save(directory / CA_FILE, builder.sign(key, hashes.SHA256())), key)

    @classmethod
    def load(cls, directory: Path) -> CertificateAuthority:
        """Reads the authority in ``directory``. Raises `ConfigError` unless it has an unexpired one as `create` writes
        it.
        """
        if not (directory / CA_KEY_FILE).exists():
            raise ConfigError(f"{directory} has no {CA_KEY_FILE}: give the directory that lanyinglog init wrote")
        pems = read_pem(directory / CA_FILE, "CERTIFICATE"), read_pem(directory / CA_KEY_FILE, "PRIVATE KEY")
        try:
            listed = x509.load_pem_x509_certificates(pems[0].encode())
            key = serialization.load_pem_private_key(pems[1].encode(), None)
        except ValueError as error:
            raise ConfigError(f"{CA_FILE} or {CA_KEY_FILE} in {directory} is damaged: {error}") from None
        certificate = next((candidate for candidate in listed if candidate.public_key() == key.public_key()), None)
        if not isinstance(key, ec.EllipticCurvePrivateKey) or certificate is None:
            raise ConfigError(f"{CA_KEY_FILE} in {directory} is not the elliptic-curve key of {CA_FILE}")
        ends = certificate.not_valid_after_utc
        if ends <= datetime.now(UTC):
            raise ConfigError(f"the CA in {directory} expired on {ends:%Y-%m-%d}, so {REPLACE_CA}")
        return cls(certificate, key, [other for other in listed if other != certificate])

    @classmethod
    def among(cls, directory: Path, *, trusted: Path) -> CertificateAuthority | None:
        """The authority in ``directory``, if it has one that the file ``trusted`` lists."""
        try:
            authority = cls.load(directory)
            if authority.certificate in x509.load_pem_x509_certificates(trusted.read_bytes()):
                return authority
            return None
        except (ConfigError, OSError, ValueError):
            return None

    def copy_to(self, directory: Path) -> None:
        _save_key(directory / CA_KEY_FILE, self.key)
        _save(directory / CA_FILE, self.certificate, *self.others)

    def issue(self, file: Path, name: str, hosts: Sequence[str] = ()) -> x509.Certificate:
        """Writes a certificate to ``file``, and its new key beside it. With ``hosts`` it is a node's."""
        names = [_host_name(host) for host in hosts]
        return self._sign(file, _name(name), _new_key(file.with_suffix(".key")).public_key(), names)

    def add_to(self, trusted: Path) -> bool:
        """Adds this authority to the file ``trusted``, if that has only one that it replaces. True if it did."""
        try:
            listed = x509.load_pem_x509_certificates(read_pem(trusted, "CERTIFICATE").encode())
        except ValueError as error:
            raise ConfigError(f"{trusted} is damaged: {error}") from None
        is_missing = self.certificate not in listed and any(other in listed for other in self.others)
        if is_missing:
            _save(trusted, self.certificate, *listed)
        return is_missing

    def renew(self, file: Path) -> x509.Certificate | None:
        """Signs the certificate in ``file`` anew, and keeps its key. None if no authority of `CA_FILE` issued it."""
        try:
            old = x509.load_pem_x509_certificate(file.read_bytes())
        except ValueError:
            return None
        listed = [self.certificate, *self.others]
        if old in listed or not any(_has_issued(issuer, old) for issuer in listed):
            return None
        names = [
            extension.value for extension in old.extensions if isinstance(extension.value, x509.SubjectAlternativeName)
        ]
        hosts = list(names[0]) if names else []
        return self._sign(file, old.subject, old.public_key(), hosts)

    def _sign(self, file: Path, subject: x509.Name, public: Any, hosts: list[x509.GeneralName]) -> x509.Certificate:
        ends = min(datetime.now(UTC) + LIFE, self.certificate.not_valid_after_utc)
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if hosts:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        builder = (
            _builder(subject, self.certificate.subject, public, ends)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.KeyUsage(**_NO_USAGE | {"digital_signature": True}), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
        )
        if hosts:
            builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        return _save(file, builder.sign(self.key, hashes.SHA256()))


def authority_name(cluster: str) -> str:
    return f"{cluster[:61]} CA"


def is_made_for(trusted: Path, cluster: str) -> bool:
    """Whether the file ``trusted`` has only the authority that ``init`` has created for ``cluster``."""
    try:
        listed = x509.load_pem_x509_certificates(trusted.read_bytes())
    except (OSError, ValueError):  # the node reports that when it starts
        return False
    return all(certificate.subject == _name(authority_name(cluster)) for certificate in listed)


def _has_issued(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def hosts_in(file: Path) -> tuple[str, ...]:
    """The hosts that the certificate in ``file`` names, at least one. Raises `ConfigError`."""
    try:
        extensions = x509.load_pem_x509_certificate(read_pem(file, "CERTIFICATE").encode()).extensions
        return tuple(str(name.value) for name in extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except (ValueError, x509.ExtensionNotFound) as error:
        raise ConfigError(f"{file} is damaged, or names no host: {error}") from None


def _builder(subject: x509.Name, issuer: x509.Name, public: Any, ends: datetime) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(issuer, subject, public, x509.random_serial_number())
    builder = builder.not_valid_before(datetime.now(UTC) - BACKDATED).not_valid_after(ends)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _new_key(file: Path) -> ec.EllipticCurvePrivateKey:
    key = ec.generate_private_key(ec.SECP256R1())
    _save_key(file, key)
    return key


def _save_key(file: Path, key: ec.EllipticCurvePrivateKey) -> None:
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    write_private(file, pem.decode())


def _save(file: Path, certificate: x509.Certificate, *more: x509.Certificate) -> x509.Certificate:
    partial = file.with_name(f"{file.name}.new")  # a running node may read the file at any time
    partial.write_bytes(b"".join(saved.public_bytes(serialization.Encoding.PEM) for saved in (certificate, *more)))
    partial.replace(file)
    return certificate
