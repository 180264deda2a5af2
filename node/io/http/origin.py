"""Rejects requests that another site's web page may have sent through a user's browser, and requests for another host.

Any web page can make its visitor's browser send requests to 127.0.0.1 or to a private network. Two checks reject them:

- `Origin` and `Sec-Fetch-Site` must not name another site. A page cannot forge these headers, and browsers send `Origin`
  with every write.
- `Host` must be a name of this node or any IP address. Otherwise an attacker could change the DNS entry of a site to this node's
  address after the page has loaded (DNS rebinding). The browser would then treat the page and the node as the same site.

There is one exception: programs and load generators often send an arbitrary `Host`, such as `x`. So an unknown name without a dot
is accepted if the request has none of the headers that browsers send, such as `User-Agent`.
"""

import ipaddress
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from cryptography import x509

from node.io.http.wire import HttpError

MAX_CACHED: Final = 64
"""Maximum number of values of `Host` for which the result of the check is cached."""
_SAME_SITE: Final = frozenset({"same-origin", "none"})
"""Values of `Sec-Fetch-Site` for this node's own pages and for URLs that the user has typed."""
_BROWSER_HEADERS: Final = ("accept-encoding", "user-agent", "accept", "accept-language", "origin", "referer", "cookie")


class Foreign(HttpError):
    """The request is for another host, or was sent by another site's web page."""


class Origins:
    """Checks requests against the host names of this node."""

    def __init__(self, names: Iterable[str]) -> None:
        """`names`: host names without port; `*.example.org` matches `a.example.org`, but not `a.b.example.org`. `localhost` and
        all IP addresses are always accepted."""
        self._names = {name.lower() for name in names} | {"localhost"}
        self._cache: dict[str, bool] = {}  # `Host` header -> whether it names this node

    def check(self, headers: Mapping[str, str]) -> None:
        """Raises Foreign if the request must be rejected."""
        host = headers.get("host", "")  # optional in HTTP/1.0, but every browser sends it
        if host and not self._names_this_node(host):
            _check_unknown_host(_without_port(host), headers)
        site = headers.get("sec-fetch-site")
        if site is not None and site not in _SAME_SITE:
            text = f"a page of another site sent this request (sec-fetch-site: {site:.40}); this node does not serve other sites"
            raise Foreign(403, text, "cross_site")
        origin = headers.get("origin")
        if origin is not None and origin.partition("://")[2].lower() != host.lower():
            text = f"a page of {origin:.80} sent this request to {host:.80}; this node does not serve other sites"
            raise Foreign(403, text, "cross_site")

    def _names_this_node(self, host: str) -> bool:
        own = self._cache.get(host)
        if own is None:
            own = self._is_own_name(_without_port(host).lower())
            if len(self._cache) < MAX_CACHED:
                self._cache[host] = own
        return own

    def _is_own_name(self, name: str) -> bool:
        if name in self._names or name.endswith(".localhost") or f"*.{name.partition('.')[2]}" in self._names:
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True  # DNS rebinding is impossible with an IP address


def host_names(certificate: Path) -> list[str]:
    """Returns the host names in a server's certificate. Over HTTPS, browsers accept the server only under these names. Returns an
    empty list if the file is not a certificate."""
    try:
        loaded = x509.load_pem_x509_certificate(certificate.read_bytes())
        names = loaded.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, ValueError, x509.ExtensionNotFound:
        return []
    return names.get_values_for_type(x509.DNSName)


def _check_unknown_host(name: str, headers: Mapping[str, str]) -> None:
    """Raises Foreign, unless the name has no dot and the request does not come from a browser. The module docstring says why."""
    from_browser = any(key in _BROWSER_HEADERS or key.startswith("sec-") for key in headers)
    if "." in name or ":" in name or from_browser:
        raise Foreign(
            421,
            f"{name!r:.80} is not a name of this node; use its IP address, or add the name to http_names in its configuration",
            "wrong_host",
        )


def _without_port(host: str) -> str:
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0]
