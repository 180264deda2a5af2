"""Issues, renews and revokes the TLS certificates of a cluster, for `ridethrough cluster certificates`. The cluster is a local
one, or one on several machines (`node.admin.deployment.files`). In the second case, the operator must then copy the changed
files to these machines.

The functions raise ClusterError, except `first_end` and `end_of_client`. The cluster may be running or stopped, and
certificates may have expired: only files are read and written. Running nodes notice the changes.

Commands take turns, by a lock on the authority's folder. Otherwise one revocation could overwrite another, and a renewal could
sign a key again that has just been revoked.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TypedDict

from node.admin import client_files
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import ClusterFolder, node_names
from node.io.config.config import ConfigError
from node.io.durable_file import exclusive, new_folder
from node.io.file_lookup import exists, glob
from node.io.security import certificates, renewal
from node.io.security.certificates import AUTHORITY, BACKDATED, CERTIFICATE, KEY, LONGEST_DAYS, CertificateError
from node.io.security.credentials import WARN_DAYS
from node.io.security.names import NAME_FORM, is_name
from node.io.security.revocation import REVOKED, read_revoked, write_revoked
from node.protocol import Rights


class CertificateEntry(TypedDict):
    """A certificate of the cluster."""

    name: str
    """`role/name` or `authority`."""
    rights: str | None
    """Of a client: `monitoring`, `application` or `operator`."""
    days_left: int
    """Whole days; negative after it has expired."""
    not_before: str
    not_after: str
    revoked: bool
    path: str


class Renewal(TypedDict):
    """The result of `renew`."""

    renewed: list[CertificateEntry]
    authority: bool
    """Whether the authority's certificate was renewed."""
    elsewhere: bool
    """Whether the nodes run on other machines, to which the files must be copied."""


class Revocation(TypedDict):
    """The result of `revoke`."""

    name: str
    revoked_until: int
    """Certificates whose validity begins up to this time are revoked."""
    list: str
    """The file with the revocations."""
    elsewhere: bool


@dataclass(frozen=True, slots=True)
class Certified(ClusterFolder):
    """A cluster, as far as its certificates are concerned."""

    nodes: tuple[str, ...]
    deployed: deployment.Deployment | None = None
    """None for a local cluster."""

    @classmethod
    def of_deployed(cls, deployed: deployment.Deployment) -> Certified:
        """Return a cluster on several machines, with the nodes whose files its folder has."""
        return cls(deployed.folder.resolve(), deployed.cluster, tuple(member.id for member in deployed.own_members), deployed)

    @property
    def elsewhere(self) -> bool:
        """Whether the nodes run on other machines."""
        return self.deployed is not None

    def client_name(self, name: str) -> str:
        return name if self.deployed is None else self.deployed.client_name(name)


def _distribute(cluster: Certified) -> None:
    if cluster.elsewhere:
        deployment.distribute(cluster.folder)
        if exists(cluster.folder / kubernetes.SECRETS):
            kubernetes.write_secrets(cluster.folder, cluster.nodes)


def certificates_of(cluster: Certified) -> list[CertificateEntry]:
    """Return the certificates of the authority and of all nodes and clients."""
    try:
        revoked = _revoked(cluster)
        holders = {"authority": cluster.authority / AUTHORITY, **_holders(cluster)}
        return [_entry(name, path, revoked) for name, path in holders.items()]
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None


def first_end(cluster: Certified) -> str:
    """Return a sentence about the certificate that expires first, or the error if the certificates cannot be read."""
    try:
        first = min(certificates_of(cluster), key=lambda entry: entry["days_left"])
    except ClusterError as error:
        return str(error)
    days = first["days_left"]
    when = f"in {days} days" if days >= 0 else f"{-days} days ago"
    advice = "; run `certificates renew`" if days <= WARN_DAYS else ""
    return f"first certificate to expire: {first['name']}, {when}{advice}"


def end_of_client(certificate: Path) -> str:
    """Like `first_end`, for a client's folder, which has only this certificate and cannot renew it."""
    try:
        days = _entry("", certificate, {})["days_left"]
    except CertificateError as error:
        return str(error)
    advice = "; ask the operator for a new one" if days <= WARN_DAYS else ""
    return f"this client's certificate expires in {days} days{advice}"


def issue(cluster: Certified, name: str, rights: Rights) -> CertificateEntry:
    """Make the folder `clients/NAME` for a new client, completely or not at all."""
    if not is_name(name):
        raise ClusterError(f"{name!r} is not a client's name; it must be {NAME_FORM}")
    folder, certified_name = cluster.client_folder(name), cluster.client_name(name)
    source = cluster.client_folder(deployment.OPERATOR) if cluster.elsewhere else cluster.folder

    with exclusive(cluster.authority):
        revoked = _revoked(cluster)
        # The new certificate could begin early enough to count as revoked.
        if exists(folder) or f"client/{certified_name}" in revoked:
            raise ClusterError(f"the cluster has had a client {name!r} already, and its rights never change; choose another name")
        try:
            with new_folder(folder) as home:
                certificates.issue_client(cluster.authority, home, cluster.cluster, certified_name, rights=rights)
                client_files.copy_public(source, home)
            return _entry(f"client/{certified_name}", folder / CERTIFICATE, revoked)
        except (CertificateError, ConfigError) as error:
            raise ClusterError(str(error), FAILED) from None


def renew(cluster: Certified, names: Sequence[str] = (), namespace: str | None = None, domain: str | None = None) -> Renewal:
    """Renew the certificates of nodes and clients (default: all). Also renews the authority's if it could expire before them.
    Pods in Kubernetes get the names that they lack; for `namespace` and `domain`, see `kubernetes.dns_names`."""
    if not exists(cluster.folder / kubernetes.SECRETS) and (namespace is not None or domain is not None):
        raise ClusterError(
            f"--namespace and --cluster-domain are for Kubernetes, but {cluster.folder} has no {kubernetes.SECRETS}"
        )
    with exclusive(cluster.authority):
        return _renew(cluster, names, namespace, domain)


def _renew(cluster: Certified, names: Sequence[str], namespace: str | None, domain: str | None) -> Renewal:
    holders = _holders(cluster)
    wanted = [_find(name, holders) for name in names] or list(holders)
    places = list(holders)
    authority = cluster.authority
    pods = kubernetes.pods_of(cluster.folder, cluster.nodes) if exists(cluster.folder / kubernetes.SECRETS) else {}
    try:
        hosts = {
            name: kubernetes.dns_names(pod, namespace, domain, certificates.inspect(holders[name]).hosts)
            for node, pod in pods.items()
            if (name := f"node/{node}") in wanted
        }
        revoked = _revoked(cluster)
        needed = certificates.clock() + timedelta(days=LONGEST_DAYS)
        authority_renewed = renewal.renew_authority(authority, cluster.cluster, needed)
        for name in dict.fromkeys(wanted):
            path = holders[name]
            days = certificates.days_of(places.index(name), len(places))
            renewal.renew(
                authority, path, path.with_name(KEY), days=days, revoked_until=revoked.get(name), more_hosts=hosts.get(name, ())
            )
        renewed = [_entry(name, holders[name], revoked) for name in dict.fromkeys(wanted)]
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None
    _distribute(cluster)
    return {"renewed": renewed, "authority": authority_renewed, "elsewhere": cluster.elsewhere}


def revoke(cluster: Certified, name: str) -> Revocation:
    """Revoke all certificates that a node or client has had so far."""
    if cluster.elsewhere:  # a former member may still run there
        cluster = replace(cluster, nodes=tuple(node_names(cluster.folder)))
    with exclusive(cluster.authority):
        return _revoke(cluster, name)


def _revoke(cluster: Certified, name: str) -> Revocation:
    holders = _holders(cluster)
    holder = _find(name, holders)
    path = _revocation_list(cluster)
    try:
        revoked = _revoked(cluster)
        # The certificate of a node may be lost together with its key.
        begins = certificates.life_of(holders[holder])[0] if exists(holders[holder]) else 0
        # Certificates are backdated by `BACKDATED`. So all that were issued until now normally begin at `latest` or earlier. If
        # this machine's clock was ahead when it issued the current one or a former one, these may begin later.
        latest = (certificates.clock() - BACKDATED).timestamp()
        former = renewal.issued_ahead(cluster.authority).get(holder, 0)
        revoked[holder] = max(int(latest), int(begins), former, revoked.get(holder, 0))
        write_revoked(path, revoked)
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None
    _distribute(cluster)
    return {"name": holder, "revoked_until": revoked[holder], "list": str(path), "elsewhere": cluster.elsewhere}


def _revoked(cluster: Certified) -> dict[str, int]:
    revoked, problems = read_revoked(_revocation_list(cluster))
    if problems:
        raise ClusterError("; ".join(problems))
    return revoked


def _revocation_list(cluster: Certified) -> Path:
    return cluster.authority / REVOKED


def _holders(cluster: Certified) -> dict[str, Path]:
    """Return the path of each certificate, by `role/name`."""
    found = {f"node/{node}": cluster.node_folder(node) / CERTIFICATE for node in cluster.nodes}
    for path in glob(cluster.folder / "clients", f"[!.]*/{CERTIFICATE}"):
        found[f"client/{cluster.client_name(path.parent.name)}"] = path
    return found


def _find(name: str, holders: dict[str, Path]) -> str:
    matches = [holder for holder in holders if name in (holder, holder.partition("/")[2])]
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise ClusterError(f"{name!r} is ambiguous; write {' or '.join(matches)}")
    raise ClusterError(f"there is no node or client {name!r}; there are: {', '.join(holders)}")


def _entry(name: str, path: Path, revoked: dict[str, int]) -> CertificateEntry:
    begins, ends = certificates.life_of(path)
    left = (ends - datetime.now(UTC).timestamp()) / 86_400
    return {
        "name": name,
        "rights": certificates.inspect(path).rights.name.lower() if name.startswith("client/") else None,
        "days_left": math.floor(left),
        "not_before": datetime.fromtimestamp(begins, UTC).isoformat(),
        "not_after": datetime.fromtimestamp(ends, UTC).isoformat(),
        "revoked": begins <= revoked.get(name, -math.inf),
        "path": str(path),
    }
