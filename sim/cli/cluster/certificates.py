"""The command `certificates`, with `renew` and `revoke`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from node.admin.errors import ClusterError
from sim.cli.cluster import tables
from sim.cli.cluster.options import common, say, show
from sim.local.folder import renewing


@click.group("certificates", invoke_without_command=True)
@common
def certificates(folder: Path) -> dict[str, Any] | None:
    """List the cluster's certificates and the days until they expire; renew or revoke them.

    Works with the cluster up or down, and after certificates have expired. Running nodes adopt changes within
    seconds."""
    context = click.get_current_context()
    if context.invoked_subcommand is not None:
        if ParameterSource.COMMANDLINE in map(context.get_parameter_source, ("folder", "as_json")):
            raise ClusterError(f"write --folder and --json after `certificates {context.invoked_subcommand}`")
        return None
    found = renewing.certificates_of(folder)
    show(tables.certificate_table(found))
    return {"certificates": found}


@certificates.command()
@click.argument("names", nargs=-1, metavar="[NODE|CLIENT]...")
@click.option("--namespace", help="Kubernetes: add the names that the pods have in this namespace.")
@click.option("--cluster-domain", help="Kubernetes: add the names that the pods have in this DNS domain.")
@common
def renew(names: tuple[str, ...], namespace: str | None, cluster_domain: str | None, folder: Path) -> dict[str, Any]:
    """Renew certificates, by default all. Names and keys stay, so the sessions of clients continue; a revoked node or client gets
    a new key.

    The certificate of the cluster's authority is also renewed, with the same key, if it would expire before the others."""
    result = renewing.renew(folder, names, namespace, cluster_domain)
    show(tables.certificate_table(result["renewed"]))
    if result["authority"]:
        say("The authority's certificate was renewed too. If other machines use this cluster, copy ca.pem to them.")
    _remind(result)
    return result


@certificates.command()
@click.argument("name", metavar="NODE|CLIENT")
@common
def revoke(name: str, folder: Path) -> dict[str, Any]:
    """Revoke all certificates of a node or client, and close its connections."""
    result = renewing.revoke(folder, name)
    say(f"{result['name']} is revoked; `certificates renew {result['name']}` gives it a new key and certificate")
    _remind(result)
    return result


def _remind(result: dict[str, Any]) -> None:
    if result["elsewhere"]:
        say("The nodes of this cluster run on other machines. Copy the changed files to them, as README.txt in the folder says.")
