"""Four operators of a BFT cluster, each with a folder of their own."""

from pathlib import Path

from script_inside import run_inside

NAMES = ("alice", "bob", "carol", "dave")


def run(*words: object, code: int = 0) -> str:
    """Run `ridethrough cluster`. Returns its output or, if it is to fail, its error as one line."""
    done = run_inside("cluster.py", *map(str, words))
    assert done.returncode == code, done.stdout + done.stderr
    return " ".join(done.stderr.split()) if code else done.stdout


def make_committee(folder: Path, port: int = 7101, first_host: int = 1) -> Path:
    """Make NAME/keys for each operator, and return the committee's file. The first member is at 127.0.0.`first_host`."""
    for number, name in enumerate(NAMES, first_host):
        run("keys", folder / name / "keys", "--name", name, "--host", f"127.0.0.{number}=D{number}", "--port", port)
    run("committee", folder / "committee.toml", *public_files(folder), "--machine", "kv")
    return folder / "committee.toml"


def public_files(folder: Path) -> list[Path]:
    return [folder / name / "keys" / "member.toml" for name in NAMES]


def deploy(folder: Path, name: str, *options: object, code: int = 0) -> str:
    """Make NAME/cluster from the committee's file and the keys of this operator."""
    given = ("--committee", folder / "committee.toml", "--keys", folder / name / "keys")
    return run("deploy", folder / name / "cluster", *given, *(options or ("--to", "systemd")), code=code)
