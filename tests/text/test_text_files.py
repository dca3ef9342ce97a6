"""Files as editors and shells save them are read, or refused with the cause, and never quoted."""

from __future__ import annotations

from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization as forms

from lanyinglog.access.tokens import new_key
from lanyinglog.cli import program
from lanyinglog.errors import ConfigError
from lanyinglog.net.tls.context import TlsFiles, client_context
from lanyinglog.node.settings import load_node_config
from lanyinglog.text.text_files import LineRecoder, read_pem, read_text

PRIVATE, PUBLIC = new_key()
KEY = forms.load_pem_private_key(PRIVATE.encode(), None)
SETTINGS = '# Zürich\nnode = "n1"\ndata = "d"\n'


def saved(directory: Path, content: bytes) -> Path:
    file = directory / "file"
    file.write_bytes(content)
    file.chmod(0o600)
    return file


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_utf_8_and_marked_utf_16_are_read_however_lines_end(tmp_path: Path, encoding: str, newline: str) -> None:
    assert read_text(saved(tmp_path, SETTINGS.replace("\n", newline).encode(encoding))) == SETTINGS


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (SETTINGS.encode("utf-32"), "line 1 has a NUL character"),
        ('node = "n1"'.encode("utf-16-le"), "line 1 has a NUL character"),
        (f"\n{SETTINGS}".encode("cp1252"), "line 2 is not UTF-8: save it as UTF-8"),
        ("node = \u201cn1\u201d\n".encode(), "typographic quotes"),
        (b'```toml\nnode = "n1"\n```\n', "Markdown code fence"),
        ('node\u00a0= "n1"'.encode(), "U+00A0"),
        (b"#" * (2 << 20), "is it the right file?"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_settings_that_can_not_be_read_name_the_cause(tmp_path: Path, content: bytes, cause: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_node_config(saved(tmp_path, content))
    assert cause in caught.value.message


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (PUBLIC.encode(), "it holds a public key"),
        (PRIVATE.replace("\n", "\\n").encode(), "in place of line breaks"),
        (PRIVATE[:-40].encode(), "cut off"),
        (b"\n", "empty"),
        (KEY.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.OpenSSH, forms.NoEncryption()), "OpenSSH"),
        (
            KEY.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.PKCS8, forms.BestAvailableEncryption(b"x")),
            "encrypted",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_key_that_can_not_sign_names_the_cause(
    tmp_path: Path, content: bytes, cause: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert program.run(["token", str(saved(tmp_path, content)), "anna"]) == 2
    said = capsys.readouterr().err.partition("is not a valid private key: ")[2]
    assert cause in said and PRIVATE.splitlines()[2] not in said


def test_a_key_in_utf_16_is_read(tmp_path: Path) -> None:
    assert read_pem(saved(tmp_path, PRIVATE.encode("utf-16")), "PRIVATE KEY") == PRIVATE


@pytest.mark.parametrize(
    ("content", "lines"),
    [("订单\n".encode("utf-16"), "订单\n".encode()), (b"\xef\xbb\xbf\0\xe8", b"\0\xe8"), (b"\xff\0", b"\xff\0")],
)
def test_lines_that_arrive_byte_by_byte_lose_only_their_mark(content: bytes, lines: bytes) -> None:
    blocks = [*(bytes([byte]) for byte in content), b""]
    assert b"".join(map(LineRecoder().recode, blocks)) == lines


def test_a_short_first_line_does_not_wait_for_more() -> None:
    assert LineRecoder().recode(b"1\n") == b"1\n"


def test_a_private_key_does_not_pass_for_a_public_one(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="it holds a private key"):
        read_pem(saved(tmp_path, (PUBLIC + PRIVATE).encode()), "PUBLIC KEY")


def test_a_certificate_in_utf_16_is_named(tmp_path: Path) -> None:
    file = saved(tmp_path, "-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n".encode("utf-16"))
    with pytest.raises(ConfigError, match="holds no certificate in UTF-8"):
        client_context(TlsFiles(file, file, file))


@pytest.mark.parametrize("secret", ["9f" * 32, "q8/Zk+" * 7 + "A=", PRIVATE], ids=["hex", "base64", "pem"])
def test_a_secret_in_place_of_its_file_is_not_repeated(secret: str) -> None:
    with pytest.raises(ConfigError, match="give the name of a file") as caught:
        load_node_config(flags={"node": "n1", "data": "d", "secret_file": secret})
    assert secret[-60:-30] not in caught.value.message
    with pytest.raises(ConfigError, match=r"^there is no such file"):
        client_context(TlsFiles(Path(secret), Path(secret), Path(secret)))
