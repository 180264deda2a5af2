"""Makes the samples of a release with that release's own code. Run it once after each release, in a clone with its commit:

    .venv/bin/python tests/compat/make_samples.py COMMIT

It writes `samples/COMMIT.tar.xz` (stored data), `samples/COMMIT.pickle` (pickled values) and `samples/COMMIT.json` (what the
release answered). Packages that only the release needs must be installed, or on PYTHONPATH. Samples are never made
again to let a test pass. They contain no certificates, which would expire, and no path of this machine.
"""

import io
import json
import lzma
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
SUPPORT = HERE.parent / "support"
sys.path.insert(0, str(SUPPORT))

from answer_shapes import answer, shape  # noqa: E402

CLUSTERS = {"raft": (3, "ranking", "raft"), "kv": (3, "kv", "raft"), "bft": (4, "ranking", "bft")}
LEFT_OUT = re.compile(r"(^|/)(ca|clients|__pycache__)(/|$)|(cert|key)\.pem$|supervisor\.|\.sock$|/log\.jsonl$|\.html$")
INFER = '{"inputs": [{"name": "user", "shape": [1], "datatype": "INT64", "data": [7]}], "parameters": {"k": 3, "strict": true}}'
FEED = "/v2/models/feed"
ROUTES = {
    "raft": [
        *(["GET", path] for path in ("/livez", "/readyz/serve", "/readyz/write", "/v2", "/v2/health/live", "/v2/health/ready")),
        *(["GET", FEED + path] for path in ("", "/ready", "/versions/v1", "/versions/v1/ready", "/versions/absent", "/infer")),
        *(["POST", FEED + path, INFER] for path in ("/infer", "/versions/live/infer")),
        ["POST", f"{FEED}/observe", '{"interactions": [{"user": 1, "item": 2, "value": 3}], "deadline_ms": 10000}'],
        ["POST", f"{FEED}/items", '{"items": [{"item": 7, "title": "Brazil", "bias": 0}], "deadline_ms": 10000}'],
        ["POST", f"{FEED}/publish", '{"version": "v2", "expected": "v1", "deadline_ms": 10000}'],
        ["POST", f"{FEED}/rollback", '{"version": "v1", "deadline_ms": 10000}'],
        *(["POST", FEED + path, '{"deadline_ms": 10000}'] for path in ("/freeze", "/unfreeze")),
        ["POST", f"{FEED}/observe", '{"unknown": 1}'],
        ["GET", "/status"],
        ["GET", "/metrics"],
    ],
    "kv": [["PUT", "/v1/kv/a?deadline_ms=10000", "b"], ["GET", "/v1/kv/last?consistency=any"], ["GET", "/v1/kv/absent"]],
    "bft": [["GET", "/status"], ["GET", "/v1/proof?index=1000000"], ["POST", f"{FEED}/infer", INFER]],
}
CLUSTER_COMMANDS = (
    "status --links", "observe 42:7", "rank --user 7 --k 3", "silence C", "unsilence C", "stop n3", "start n3", "kill n3",
    "start n3", "cut C", "restore C",
)  # fmt: skip
SCENARIO = """title = "one partition"
[cluster]
nodes = 3
domains = 3
[workload]
machine = "kv"
per_s = 20
[[faults]]
at_s = 0.5
for_s = 3.5
kind = "partition"
shape = "leader"
"""
PROGRAMS = (
    "drill.py run short.toml --world virtual --seed 5 --out run",
    "partition.py replay 3 --save raft.json",
    "partition.py replay 3 --protocol bft --save bft.json",
)
"""They write a run folder and two plans."""


class Release:
    def __init__(self, commit, temp):
        self.code, self.folder = temp / "code", temp / "samples"
        self.code.mkdir()
        self.folder.mkdir()
        archive = subprocess.run(["git", "archive", commit], cwd=HERE.parents[1], capture_output=True, check=True).stdout
        subprocess.run(["tar", "-x", "-C", self.code], input=archive, check=True)
        self.env = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, [str(self.code), os.environ.get("PYTHONPATH")]))}

    def run(self, *words):
        print(*words[:6], file=sys.stderr)
        line = [sys.executable, *map(str, words)]
        done = subprocess.run(line, cwd=self.folder, env=self.env, stdout=subprocess.PIPE, text=True, timeout=300, check=True)
        return json.loads(done.stdout or "null")

    def script(self, line):
        name, *words = line.split()
        return self.run(self.code / "scripts" / name, *words, "--json")

    def command(self, line):
        tool = "model" if line.startswith(("observe", "rank")) else "cluster"
        return self.run("-m", "ridethrough", tool, *line.split(), "--json")

    def client(self, *words):
        return self.run(SUPPORT / "release_client.py", *words)

    def cluster(self, name, kept):
        """Fill a cluster, cut the power of one node and restore it, and copy the folder to `kept`. The Raft cluster is stopped
        in order, the key-value cluster loses all power, and the processes of the BFT cluster are killed."""
        on = f" --folder {name}"
        self.client("create", name, *CLUSTERS[name])
        self.script("cluster.py up --wait 90" + on)
        try:
            self.client("fill", name)
            nodes = list((self.folder / name / "nodes").iterdir())
            for _ in range(300):
                if all(list(node.glob("data/snapshot-*.snap")) for node in nodes):
                    break
                time.sleep(0.1)
            else:
                raise SystemExit(f"{name}: a node has taken no snapshot")
            self.script("cluster.py cut A" + on)
            self.script("cluster.py restore A" + on)
            found = {"reads": self.client("tail", name)}
            time.sleep(2)
            if name == "kv":
                for domain in "ABC":
                    self.script(f"cluster.py cut {domain}" + on)
            if name == "bft":
                os.kill(json.loads((self.folder / name / "supervisor.json").read_text())["pid"], signal.SIGKILL)
                time.sleep(2)  # the nodes end with their supervisor
        finally:
            if name != "bft" or sys.exc_info()[0]:
                self.script("cluster.py down" + on)
        shutil.copytree(self.folder / name, kept / name, ignore=shutil.ignore_patterns("*.sock"))
        return found | {"verify": self.script("cluster.py verify" + on)}

    def answers(self, name, kept):
        """Start a cluster again, and ask it."""
        on = f" --folder {name}"
        up = self.script("cluster.py up --wait 90" + on)
        try:
            self.client("read", name)
            if name == "raft":
                self.script("cluster.py backup backup" + on)
                shutil.move(self.folder / "backup", kept)
            if name == "bft":
                self.script("cluster.py backup bft-backup" + on)
                shutil.move(self.folder / "bft-backup", kept)
            found = {"routes": [[route, *answer(up["nodes"][0]["http"], *route)] for route in ROUTES[name]], "up": shape(up)}
            if name == "raft":
                found["commands"] = [[line, shape(self.command(line + on))] for line in CLUSTER_COMMANDS]
        finally:
            down = self.script("cluster.py down" + on)
        return found | {"down": shape(down)}


def pack(folder, target, paths):
    """`paths`: folders of this machine. They are removed from the names of files in JSON."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path in sorted(folder.rglob("*")):
            name = path.relative_to(folder).as_posix()
            if not path.is_file() or LEFT_OUT.search(name):
                continue
            data = path.read_bytes()
            for prefix in (os.fsencode(one) + b"/" for one in paths):
                data = data.replace(prefix, b"") if path.suffix in (".json", ".jsonl") else data
                assert prefix not in data, f"{name} contains {prefix}"
            info = tarfile.TarInfo(name)
            info.size, info.mode = len(data), 0o600
            archive.addfile(info, io.BytesIO(data))
    target.write_bytes(lzma.compress(packed.getvalue(), preset=9))


def main(commit):
    with tempfile.TemporaryDirectory() as name:
        temp = Path(name).resolve()
        release, kept = Release(commit, temp), temp / "kept"
        found = {"clusters": {name: release.cluster(name, kept) | release.answers(name, kept) for name in CLUSTERS}}
        (release.folder / "short.toml").write_text(SCENARIO)
        for line in PROGRAMS:
            release.script(line)
        for file in ("short.toml", "run", "raft.json", "bft.json"):
            shutil.move(release.folder / file, kept)
        shutil.copytree(release.code / "sim/scenarios", kept / "scenarios")
        release.run(SUPPORT / "release_pickles.py", HERE / "samples" / f"{commit}.pickle")
        paths = (release.folder, release.code, temp, Path(sys.executable).parent, HERE.parents[1])
        pack(kept, HERE / "samples" / f"{commit}.tar.xz", paths)
    parts = []
    for part, table in found.items():  # one line for each cluster
        rows = ",\n".join(f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in table.items())
        parts.append(f' "{part}": {{\n{rows}\n }}')
    (HERE / "samples" / f"{commit}.json").write_text("{\n" + ",\n".join(parts) + "\n}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
