"""A real control plane of Kubernetes in a network namespace, and a stand-in for the kubelet that runs real nodes.

The stand-in takes a pod's commands, environment, volumes and readiness probe from the API server. Each pod has a network and a
root folder of its own. It does not schedule, and ignores users, resources and the other probes. An image is a copy of the folder
from which it would be built, and runs with the Python of the tests."""

import base64
import contextlib
import http.client
import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from documented_commands import ROOT
from real_node import wait_until

from sim.local.network import namespaces
from sim.local.network.links import OUTSIDE, LinksError
from sim.local.network.namespaces import NamespaceLinks, address
from sim.local.process import tie_to_this_process

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl")
PATIENCE_S = 300.0
MACHINES = 4
_TOKEN = "test"
_PORT = 6443

_SHIMS = {
    "docker": """
case $1 in
  build) [ -e "$4/Dockerfile" ] && rm -rf "$WORLD/built/${3//\\//_}" && cp -r "$4" "$WORLD/built/${3//\\//_}" ;;
  push) cp -rT "$WORLD/built/${2//\\//_}" "$WORLD/registry/${2//\\//_}" ;;
  *) exit 2 ;;
esac""",
    # `exec` is the only command of kubectl that the kubelet itself serves.
    "kubectl": """
if [[ " $* " =~ \\ exec\\ -i\\ ([a-z0-9-]+)\\ -c\\ ([a-z]+)\\ --\\ (.*) ]]; then
  enter=$WORLD/pods/${BASH_REMATCH[1]}/${BASH_REMATCH[2]}.sh
  [ -e "$enter" ] || { echo "error: container not found" >&2; exit 1; }
  exec sh "$enter" ${BASH_REMATCH[3]}
fi
exec "$KUBECTL" --cache-dir="$WORLD/kubectl-cache" "$@" """,
    "ridethrough": f'exec {sys.executable} {ROOT}/scripts/"$1".py "${{@:2}}"',
    "python": f'exec {sys.executable} "$@"',
}


def what_is_missing() -> str:
    """Return why this machine cannot run a control plane, or an empty text."""
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        return f"{', '.join(missing)} not on PATH; conda-forge has them in etcd, kubernetes-server and kubernetes-client"
    try:
        namespaces.check()
    except LinksError as reason:
        return str(reason)
    return ""


@dataclass
class Pod:
    """What the kubelet knows about a pod."""

    uid: str
    process: subprocess.Popen[bytes] | None = None
    image: str = ""
    ready: bool | None = None
    probe_at: float = 0.0


class Command:
    """A line that the operator has typed."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process, self._output = process, output

    @property
    def said(self) -> str:
        return self._output.read_text(encoding="utf-8")

    def interrupt(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


class Kubernetes:
    """The control plane, the machines of the pods, and the operator's shell. The kubelet works only during `wait`."""

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        self.folder, self.operator, self._cleanup = folder, folder / "operator", cleanup
        self.namespace = "default"
        self.pods: dict[str, Pod] = {}
        self.dark: set[str] = set()
        """The pods whose machines have no power."""
        self.after_stop: Callable[[str], object] = lambda pod: None
        """Called when a pod's node has ended because of a deletion, before a new pod can take its place."""
        self._commands: list[Command] = []
        for name in ("operator", "shims", "built", "registry", "pods", "volumes"):
            (folder / name).mkdir()
        for name, text in _SHIMS.items():
            (folder / "shims" / name).write_text(f"#!/bin/bash\n{text}\n", encoding="utf-8")
            (folder / "shims" / name).chmod(0o755)
        hosts = [f"{address(number + 1)} ridethrough-{number}.ridethrough" for number in range(MACHINES)]
        (folder / "hosts").write_text("\n".join(["127.0.0.1 localhost", *hosts, ""]), encoding="utf-8")
        self.links = NamespaceLinks({f"n{number}": f"D{number}" for number in range(1, MACHINES + 1)}, suffix="k8s")
        self.links.build()
        cleanup.callback(self.links.remove)
        self._start_control_plane()

    # The control plane

    def _start_control_plane(self) -> None:
        key = rsa.generate_private_key(65537, 2048).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        (self.folder / "accounts.pem").write_bytes(key)
        (self.folder / "tokens").write_text(f"{_TOKEN},admin,1,system:masters\n", encoding="utf-8")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "users": [{"name": "test", "user": {"token": _TOKEN}}],
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{_PORT}", "insecure-skip-tls-verify": True}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config), encoding="utf-8")
        self.spawn(OUTSIDE, "etcd", ["etcd", "--data-dir=etcd"])
        server = (
            "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates --bind-address=127.0.0.1"
            f" --secure-port={_PORT} --advertise-address={address(MACHINES + 1)} --endpoint-reconciler-type=none"
            " --service-account-key-file=accounts.pem --service-account-signing-key-file=accounts.pem"
            " --service-account-issuer=test --token-auth-file=tokens --service-cluster-ip-range=10.78.0.0/24"
            " --disable-admission-plugins=ServiceAccount"
        )
        self.spawn(OUTSIDE, "api-server", server.split())

        def answers() -> bool:
            with contextlib.suppress(OSError, AssertionError):
                return self.api("GET", "/api/v1/namespaces/default") is not None
            time.sleep(0.5)
            return False

        wait_until(answers, f"the API server answers; see {self.folder}/api-server.log", PATIENCE_S)
        controllers = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --controllers=statefulset,disruption"
        self.spawn(OUTSIDE, "controllers", ["kube-controller-manager", *controllers.split()])

    def spawn(self, where: str, log: str, words: list[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a process in a network namespace. It is killed at the end of the test."""
        with (self.folder / f"{log}.log").open("ab") as output:
            process = subprocess.Popen(
                [*self.links.prefix(where), *words],
                stdin=subprocess.DEVNULL, stdout=output, stderr=output, preexec_fn=tie_to_this_process(),
                **{"cwd": self.folder, **options},
            )  # fmt: skip
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        return process

    def api(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request to the API server; a relative path is within the namespace. Returns None if there is no such object."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {_TOKEN}", "Content-Type": kind}
        path = path if path.startswith("/") else f"/api/v1/namespaces/{self.namespace}/{path}"
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", _PORT, context=tls, timeout=60)) as connection:
            with namespaces.entered(self.links.path(OUTSIDE)):
                connection.connect()
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            text = answer.read()
        if answer.status in (404, 409):  # the pod was deleted or replaced meanwhile
            return None
        assert answer.status < 300, text
        return json.loads(text)

    def use_namespace(self, name: str) -> None:
        """Create a namespace that admits only pods of the strictest security standard, and run the pods of that one."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        self.namespace = name

    # The operator

    def begin(self, line: str, folder: Path | None = None) -> Command:
        """Start a line in the operator's shell."""
        log = f"command-{len(self._commands)}"
        environment = {
            "PATH": f"{self.folder / 'shims'}:{os.environ['PATH']}",
            "HOME": str(self.operator),
            "PYTHONPATH": str(ROOT),
            "WORLD": str(self.folder),
            "KUBECTL": shutil.which("kubectl"),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
        }
        words = ["bash", "-ec", line]
        process = self.spawn(OUTSIDE, log, words, cwd=folder or self.operator, env=environment, start_new_session=True)
        self._commands.append(Command(process, self.folder / f"{log}.log"))
        self._cleanup.callback(self._commands[-1].interrupt)
        return self._commands[-1]

    def finish(self, command: Command, code: int = 0) -> str:
        """Wait for the end of a command, and return its output."""
        self.wait(lambda: command.process.poll() is not None, "the command ends")
        assert command.process.returncode == code, f"{command.process.args}\n{command.said}"
        return command.said

    def run(self, line: str, folder: Path | None = None) -> str:
        return self.finish(self.begin(line, folder))

    def wait(self, true: Callable[[], object], what: str) -> None:
        """Play the kubelet until something is true."""
        end = time.monotonic() + PATIENCE_S
        while not true():
            assert time.monotonic() < end, f"waited in vain until {what}; the last command said:\n{self._commands[-1].said}"
            for pod in self.api("GET", "pods")["items"]:
                self._sync(pod)
            time.sleep(0.3)

    # The machines

    def cut_power(self, name: str) -> None:
        """Kill a pod's node, and report the pod as not ready, as Kubernetes does when a machine is silent."""
        self.dark.add(name)
        self._end(name, signal.SIGKILL)
        self._report(name, ready=False)

    def ready(self) -> set[str]:
        return {name for name, pod in self.pods.items() if pod.ready}

    def file_in(self, pod: str, volume: str, name: str) -> Path:
        """Return a file that the pod has in one of its volumes other than the persistent one."""
        return self.folder / "pods" / pod / "volumes" / volume / name

    # The kubelet

    def _sync(self, found: dict[str, Any]) -> None:
        name, uid, spec = found["metadata"]["name"], found["metadata"]["uid"], found["spec"]
        if not spec.get("nodeName"):
            self.api("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": f"machine-of-{name}"}})
            return
        if name in self.dark:
            return
        if "deletionTimestamp" in found["metadata"]:
            if self._end(name, signal.SIGTERM):
                self.after_stop(name)
            self.pods.pop(name, None)
            self.api("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            return
        if name not in self.pods or self.pods[name].uid != uid:
            self._end(name, signal.SIGKILL)
            self.pods[name] = Pod(uid)
        pod, [container] = self.pods[name], spec["containers"]
        if pod.process is None:
            self._start(name, spec)
        elif time.monotonic() >= pod.probe_at:
            assert pod.process.poll() is None, (self.folder / f"{name}.log").read_text(encoding="utf-8")
            probe = container["readinessProbe"]
            enter = self.folder / "pods" / name / f"{container['name']}.sh"
            ready = subprocess.run(["sh", enter, *probe["exec"]["command"]], capture_output=True).returncode == 0
            pod.probe_at = time.monotonic() + (probe["periodSeconds"] if ready else 0.5)
            self._report(name, ready)

    def _report(self, name: str, ready: bool) -> None:
        pod = self.pods[name]
        if pod.ready != ready:
            condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
            status = {"phase": "Running", "conditions": [condition]}
            self.api("PATCH", f"pods/{name}/status", {"status": status})
            pod.ready = ready

    def _end(self, name: str, how: signal.Signals) -> bool:
        """End the node of a pod. Returns whether one was running."""
        pod = self.pods.get(name)
        if pod is None or pod.process is None:
            return False
        for script in (self.folder / "pods" / name).glob("*.sh"):
            script.unlink()
        pod.process.send_signal(how)
        pod.process.wait(PATIENCE_S)
        pod.process = None
        return True

    def _start(self, name: str, spec: dict[str, Any]) -> None:
        [init], [container] = spec["initContainers"], spec["containers"]
        if not all(self._image(one).exists() for one in (init, container)):
            return  # the pod stays pending
        home = self.folder / "pods" / name
        shutil.rmtree(home, ignore_errors=True)
        volumes = {volume["name"]: self._volume(volume, home / "volumes" / volume["name"]) for volume in spec["volumes"]}
        done = subprocess.run(self._command(name, init, volumes), capture_output=True, text=True, timeout=PATIENCE_S)
        assert done.returncode == 0, done.stderr
        self.pods[name].process = self.spawn(OUTSIDE, name, self._command(name, container, volumes))
        self.pods[name].image = container["image"]

    def _image(self, container: dict[str, Any]) -> Path:
        return self.folder / "registry" / container["image"].replace("/", "_")

    def _volume(self, volume: dict[str, Any], folder: Path) -> Path:
        files: dict[str, str] = {}
        if "persistentVolumeClaim" in volume:
            folder = self.folder / "volumes" / volume["persistentVolumeClaim"]["claimName"]
        elif "secret" in volume:
            values = self.api("GET", f"secrets/{volume['secret']['secretName']}")["data"]
            files = {item["path"]: values[item["key"]] for item in volume["secret"]["items"]}
        elif "configMap" in volume:
            found = self.api("GET", f"configmaps/{volume['configMap']['name']}")
            assert found or volume["configMap"]["optional"]
            files = found["binaryData"] if found else {}
        folder.mkdir(parents=True, exist_ok=True)
        for path, value in files.items():
            (folder / path).parent.mkdir(exist_ok=True)
            (folder / path).write_bytes(base64.b64decode(value))
        return folder

    def _command(self, name: str, container: dict[str, Any], volumes: dict[str, Path]) -> list[str]:
        """Write the script that runs a command inside a container. Returns the words that run the container's own command."""
        image = self._image(container)
        [workdir] = re.findall(r"^WORKDIR (.*)", (image / "Dockerfile").read_text(encoding="utf-8"), re.M)
        mounts = {workdir: image, "/etc/hosts": self.folder / "hosts"}
        for mount in container["volumeMounts"]:
            mounts[mount["mountPath"]] = volumes[mount["name"]] / mount.get("subPathExpr", "").replace("$(POD_NAME)", name)
        variables = {one["name"]: one.get("value", name) for one in container["env"]}  # only the pod's name has no value
        variables["PATH"] = f"{Path(sys.executable).parent}:/usr/bin:/bin"
        home = self.folder / "pods" / name
        root = home / f"root-of-{container['name']}"
        inside = ["env", "-i", "-C", workdir, *(f"{key}={value}" for key, value in variables.items())]
        lines = [*_root_folder(root, mounts), f'exec {shlex.join([shutil.which("chroot") or "chroot", str(root), *inside])} "$@"']
        machine = f"n{int(name.rpartition('-')[2]) + 1}"
        words = [*self.links.prefix(machine), "unshare", "--mount", "sh", "-ec", "\n".join(lines), "sh"]
        script = home / f"{container['name']}.sh"
        script.write_text(f'exec {shlex.join(words)} "$@"\n', encoding="utf-8")
        return ["sh", str(script), *container["command"], *container.get("args", ())]

    def as_client(self, words: list[str]) -> None:
        """Run a program that finds the pods by their names. It must succeed."""
        line = f'mount --bind {shlex.quote(str(self.folder / "hosts"))} /etc/hosts && exec "$@"'
        command = [*self.links.prefix(OUTSIDE), "unshare", "--mount", "sh", "-c", line, "sh", *words]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=PATIENCE_S)
        assert done.returncode == 0, done.stderr


def _root_folder(root: Path, mounts: dict[str, Path]) -> Iterator[str]:
    """Create the root folder of a container, and yield the commands that fill it with this machine's programs and `mounts`."""
    shared = ["/usr", "/bin", "/lib", "/lib64", "/etc", "/dev", "/proc", "/sys", sys.base_prefix, sys.prefix]
    sources = {path: Path(path) for path in shared if Path(path).exists()} | mounts
    (root / "tmp").mkdir(parents=True)
    for target, source in sources.items():
        place = root / target.lstrip("/")
        if source.is_dir():
            place.mkdir(parents=True, exist_ok=True)
        yield shlex.join(["mount", "--rbind", str(source), str(place)])
