"""Turns the TLS options of a MySQL URL into one `ssl.SSLContext`.

PyMySQL would check a server's name only if it is given a CA, and would drop some options beside others.
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence

from lanyinglog.errors import ConfigError

_NAME_CHECKS = ("ssl_verify_identity", "ssl_check_hostname")
_CHECKS = ("ssl_verify_cert", *_NAME_CHECKS)
_OPTIONS = ("ssl_ca", "ssl_capath", "ssl_cert", "ssl_key", "ssl_key_password", "ssl_cipher", "ssl_disabled", *_CHECKS)
_FALSE = ("0", "false", "no", "off", "none")


class MysqlTls:
    """What a URL's ``query`` asks of TLS. Raises `ConfigError` for options that are unknown or contradictory."""

    def __init__(self, query: Mapping[str, Sequence[str]]) -> None:
        self.options = {name: values[-1] for name, values in query.items() if name.startswith("ssl")}
        if unknown := sorted(self.options.keys() - _OPTIONS):
            raise ConfigError(f"MySQL's URL has no option {unknown[0]!r:.99}; those of TLS are {', '.join(_OPTIONS)}")
        has_ca = "ssl_ca" in self.options or "ssl_capath" in self.options
        if self.options.keys().isdisjoint(_CHECKS):
            self._checks_name = self._checks_cert = has_ca
        else:
            self._checks_name = any(map(self._is_on, _NAME_CHECKS))
            self._checks_cert = self._checks_name or self._is_on("ssl_verify_cert", default=True)
        if self._checks_cert and self._is_on("ssl_disabled"):
            raise ConfigError("MySQL's URL has ssl_disabled, and also asks for a check of the certificate: remove one")

    def _is_on(self, name: str, *, default: bool = False) -> bool:
        return self.options.get(name, str(default)).lower() not in _FALSE

    def arguments(self) -> dict[str, object]:
        """PyMySQL's arguments for one connection. It reads the files, so renewed ones count. Raises `OSError`."""
        if self._is_on("ssl_disabled"):
            return {"ssl_disabled": True}
        if self.options.keys() <= {"ssl_disabled"}:
            return {}  # PyMySQL then uses TLS if the server offers it, and checks nothing
        context = ssl.create_default_context(cafile=self.options.get("ssl_ca"), capath=self.options.get("ssl_capath"))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates that MySQL makes for itself would fail
        context.check_hostname = self._checks_name
        if not self._checks_cert:
            context.verify_mode = ssl.CERT_NONE
        if cert := self.options.get("ssl_cert"):
            context.load_cert_chain(cert, self.options.get("ssl_key"), self.options.get("ssl_key_password"))
        if ciphers := self.options.get("ssl_cipher"):
            context.set_ciphers(ciphers)
        return {"ssl": context}
