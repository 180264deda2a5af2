"""What to do instead of a command that needs the processes or the files of a local cluster, if the cluster is deployed."""

from typing import Final, NamedTuple

from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes
from node.io.file_lookup import exists
from sim.local.folder.layout import NotLocal


class Advice(NamedTuple):
    """The end of an error message, for each platform."""

    systemd: str
    kubernetes: str


def _everywhere(text: str) -> Advice:
    return Advice(text, text)


_START: Final = _everywhere(f"Start the nodes as {deployment.README} in the operator's folder says")
_FAULTS: Final = _everywhere("To try faults, start a local cluster in another folder")

INSTEAD: Final = {
    "init": _everywhere("Give another folder for a new cluster"),
    "up": _START,
    "down": Advice(
        "Run `systemctl stop ridethrough` on each host", f"Run `kubectl scale statefulset/{kubernetes.NAME} --replicas=0`"
    ),
    "start": Advice("Run `systemctl start ridethrough` on the node's host", "Kubernetes starts a pod again by itself"),
    "stop": Advice(
        "Run `systemctl stop ridethrough` on the node's host",
        f"To restart the pods without losing the quorum, run {kubernetes.RESTART}",
    ),
    "logs": Advice("Run `journalctl -u ridethrough` on the node's host", "Run `kubectl logs POD`"),
    "battery": Advice(
        "Create the file on-battery beside config.toml on the node's host, and remove it when the power is back",
        "Pods cannot be told about batteries",
    ),
    "verify": _everywhere("The nodes compare their states all the time, and `status` shows an alarm if one differs"),
    "switch-leaders": _everywhere("Change the configuration of each member, as docs/how-to/upgrade-a-cluster.md describes"),
    "dashboard": _everywhere("Use `top`, or Prometheus and Grafana as docs/how-to/monitor-a-cluster.md describes"),
    **dict.fromkeys(("cut", "restore", "kill", "partition", "heal", "silence", "unsilence"), _FAULTS),
}
"""Command -> advice. The other commands work on a deployed cluster, though some need more than a client's folder has."""


def refusal(command: str, found: NotLocal) -> str:
    """Return the error message of a command that cannot use a folder."""
    advice = INSTEAD.get(command)
    if advice is None:
        return (
            f"{found.folder}: this folder has only a client's files, and the command needs those of the nodes or of the"
            " authority. Give --folder the operator's folder, which has ca/ and nodes/"
        )
    if advice.systemd == advice.kubernetes:
        return f"{found}. {advice.systemd}"
    if found.client == found.folder:  # a client's folder does not say what runs the nodes
        return f"{found}. With systemd: {advice.systemd}. With Kubernetes: {advice.kubernetes}"
    return f"{found}. {advice.kubernetes if exists(found.folder / kubernetes.SECRETS) else advice.systemd}"
