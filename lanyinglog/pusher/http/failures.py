"""Why a request got no response. The messages name the cause, and never a URL's path, which may be secret."""

from __future__ import annotations


class HttpFailure(Exception):
    """A request got no response. The server may have processed it."""


class HttpTimeout(HttpFailure):
    """The response did not come in time."""


class AddressRefused(HttpFailure):
    """The URL is malformed, or the address policy forbids it. Nothing was sent."""
