"""Transcripts: text files with commands for a few servers, and everything that the servers then send and write. A server is a
protocol core with a simulated disk.

A line that begins with `$ ` is a command, and the lines below it are its output. `#` begins a comment. `Session.run` carries out
one command. The commands:

    raft n1 n2 n3        create a cluster of these servers (`bft`: members of a committee)
    timeout n1           let time pass until n1 reacts to a timeout
    sync n1              make everything that n1 has written durable
    deliver n1 n2        deliver the messages from n1 to n2; `deliver n1`: to all servers; `deliver`: all messages
    drop n1 n2           lose these messages instead
    isolate n1           let time pass until n1's role changes, and lose everything that it sends (Raft only)
    settle               sync and deliver until nothing is left to do, without printing the messages
    elect n1 n2 n3       let n1 win an election with the votes of n2 and n3; other servers receive nothing (Raft only)
    propose n1 x=1       ask n1 to append an entry
    read n2              ask n2 for a linearizable read
    crash n1             n1 loses its memory, its messages, and what it has not synced
    restart n1           start n1 again with the contents of its disk
    wipe n1              n1 loses its disk, and starts again with an empty one (BFT only)
    snapshot n1          give n1 a durable snapshot of everything that it has committed
    equivocate n1        let n1 send a second block for its round (BFT only)
    status               print role, term and log of each server
"""

import hashlib
import random
from collections.abc import Callable
from typing import Any

from consensus.bft.block import Block, batch_digest, decode_block
from consensus.bft.certificates import decode_qc, decode_tc
from consensus.bft.chain import extend
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, BatchRequest, Certificates, Proposal, Timeout, Vote
from consensus.bft.signing import proposal_statement
from consensus.bft.storage.records import forgotten
from consensus.bft.timing import Timing as BftTiming
from consensus.core import Core, EntryKind, SnapshotMeta, entry_payload, entry_position
from consensus.raft import RaftCore, Timing
from consensus.raft.messages import RequestVote
from sim.faults.byzantine.keys import Notary
from sim.virtual.cores import CoreHost, Input

Sent = tuple[str, str, Any]
STEPS = 100
"""The most rounds that `settle` and `timeout` try."""


class Server(CoreHost[Core]):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.committed = 0
        self.said = ""
        """The role that was printed last."""


class Session:
    """The servers of a transcript, and the messages between them."""

    def __init__(self) -> None:
        self.servers: dict[str, Server] = {}
        self.clock = 1_000_000
        self.flying: list[Sent] = []
        self.reads = 0
        self.nonces = 0
        self.blocks: dict[bytes, str] = {}
        """Digest -> short name of a block. Also contains the evidence that was printed, so that it is printed once."""
        self.committee: Committee | None = None
        self.lines: list[str] = []
        self.quiet = False
        """If true, messages are not printed."""

    def run(self, command: str) -> list[str]:
        """Carry out a command. Returns the lines that it prints."""
        self.lines = []
        name, *arguments = command.split()
        getattr(self, f"do_{name}")(*arguments)
        return self.lines

    # ------------------------------------------------------------------------------------------------ commands

    def do_raft(self, *names: str) -> None:
        timing = Timing(retain_bytes=0)
        for number, name in enumerate(names):
            self._start(Server(name), RaftCore(name, names, random.Random(number), timing))

    def do_bft(self, *names: str) -> None:
        self.committee = Committee.usual("transcript", 1, names)
        self.notary = Notary(names)
        self.timing = BftTiming(mark_heights=1 << 40, turns=1 << 40, probe=0)
        for number, name in enumerate(names):
            self._start(Server(name), self._bft_core(name, random.Random(number)))

    def _bft_core(self, name: str, rng: random.Random) -> BftCore:
        assert self.committee is not None
        return BftCore(name, self.committee, self.notary.keyring(name), rng, self.timing, nonces=self._draw_nonce)

    def _draw_nonce(self) -> tuple[int, bytes]:
        self.nonces += 1
        return int(EntryKind.BLOCK), f"nonce {self.nonces}".encode()

    def _start(self, server: Server, core: Core) -> None:
        self.servers[server.name] = server
        core.recover(server.disk, server.snapshot)
        server.boot(core)
        server.committed, server.said = core.observe().commit_index, ""
        self._give(server, "start")

    def do_timeout(self, name: str) -> None:
        server = self.servers[name]
        before = len(self.lines), len(server.writes)
        for _ in range(STEPS):
            self.clock = max(self.clock, server.up.deadline)
            self._give(server, "timeout")
            if (len(self.lines), len(server.writes)) != before:
                return

    def do_sync(self, name: str) -> None:
        server = self.servers[name]
        if server.writes:
            self._send(name, server.sync(server.writes[-1]))
        self._give(server, "persisted", server.out.ticket)

    def do_deliver(self, sender: str = "", receiver: str = "") -> None:
        for one, other, message in self._pick(sender, receiver):
            if self.servers[other].core is not None:
                self._give(self.servers[other], "receive", one, message)

    def do_drop(self, sender: str = "", receiver: str = "") -> None:
        self._pick(sender, receiver)

    def do_isolate(self, name: str) -> None:
        server = self.servers[name]
        before = server.said
        self.quiet = True
        while server.said == before:
            self.do_timeout(name)
            self._pick(name, "")
        self.quiet = False

    def do_settle(self) -> None:
        self.quiet = True
        for _ in range(STEPS):
            for server in self.servers.values():
                if server.writes:
                    self.do_sync(server.name)
            if not self.flying:
                break
            self.do_deliver()
        self.quiet = False

    def do_elect(self, name: str, *voters: str) -> None:
        self.quiet = True
        core = self.servers[name].up
        while core.observe().role != "leader":
            if not self.flying:
                self.do_timeout(name)
            for voter in voters:
                self.do_deliver(name, voter)
                self.do_sync(voter)
                self.do_deliver(voter, name)
            if core.observe().role != "leader":
                self._pick("", "", lambda sent: not {sent[0], sent[1]} <= {name, *voters})
                self.do_sync(name)
        self.quiet = False
        self._pick("", "", lambda sent: type(sent[2]) is RequestVote)
        self._messages(name, [(other, message) for _, other, message in self.flying])

    def do_propose(self, name: str, *words: str) -> None:
        server = self.servers[name]
        payload = " ".join(words).encode()
        refusal = server.up.propose([(EntryKind.BLOCK, payload)], self.clock, server.out)
        if refusal is not None:
            self._say(f"{name} refuses: {refusal.reason}")
        self._take(server)

    def do_read(self, name: str) -> None:
        self.reads += 1
        self._give(self.servers[name], "read", self.reads)

    def do_crash(self, name: str) -> None:
        server = self.servers[name]
        lost = sum(len(write.records) for write in server.writes)
        server.crash()
        self.flying = [sent for sent in self.flying if name not in sent[:2]]
        self._say(f"{name} is down" + (f"; {lost} records were not synced and are lost" if lost else ""))

    def do_restart(self, name: str) -> None:
        core: Core
        if self.committee is None:
            core = RaftCore(name, tuple(self.servers), random.Random(name), Timing(retain_bytes=0))
        else:
            core = self._bft_core(name, random.Random(name))
        self._start(self.servers[name], core)

    def do_wipe(self, name: str) -> None:
        self.do_crash(name)
        self.servers[name].disk = [forgotten()]
        self.servers[name].snapshot = None
        self.do_restart(name)

    def do_snapshot(self, name: str) -> None:
        server = self.servers[name]
        view = server.up.observe()
        index = server.committed
        meta = SnapshotMeta(index, view.term, bytes(32), tuple(self.servers), bytes(32), 100)
        server.up.snapshot_taken(meta, self.clock, server.out)
        server.snapshot = meta
        server.disk = list(server.up.state_records())
        self._say(f"{name} has a snapshot up to entry {index}; its log begins at {server.up.observe().first_index}")
        self._take(server)

    def do_equivocate(self, name: str) -> None:
        """After each proposal of this node that is in flight, add a second proposal with a forged block for the same round."""
        assert self.committee is not None
        twice: list[Sent] = []
        for one, other, message in self.flying:
            twice.append((one, other, message))
            if one == name and type(message) is Proposal:
                block = decode_block(message.block)
                parent = self._parent(block)
                batches = [(batch_digest(int(EntryKind.BLOCK), b"forged"), 6)]
                forged = extend(parent, block.justify, block.round, name, batches, self.committee, self.timing)
                statement = proposal_statement(self.committee, forged.round, forged.digest)
                signature = self.notary.keyring(name).sign(statement)
                twice.append((one, other, Proposal(forged.encoded, message.tc, signature)))
                self._say(f"{one} -> {other}  {self._show(twice[-1][2])}")
        self.flying = twice

    def do_status(self) -> None:
        for server in self.servers.values():
            if server.core is None:
                self._say(f"{server.name}: down")
                continue
            view = server.up.observe()
            self._say(f"{server.name}: {_role(view)}, log up to {view.last_index}, committed up to {view.commit_index}")

    # ---------------------------------------------------------------------------------------------- network and output

    def _pick(self, sender: str, receiver: str, wanted: Callable[[Sent], bool] = lambda sent: True) -> list[Sent]:
        """Remove the matching messages from those in flight, and return them."""
        chosen, rest = [], []
        for sent in self.flying:
            fits = sender in ("", sent[0]) and receiver in ("", sent[1]) and wanted(sent)
            (chosen if fits else rest).append(sent)
        self.flying = rest
        return chosen

    def _give(self, server: Server, method: Input, *arguments: Any) -> None:
        getattr(server.up, method)(*arguments, self.clock, server.out)
        self._take(server)

    def _take(self, server: Server) -> None:
        """Print and carry out what a core requests."""
        out = server.out
        view = server.up.observe()
        said = _role(view)
        if said != server.said:
            server.said = said
            self._say(f"{server.name}: {said}", always=True)
        if out.records:
            server.write(out.records)
        self._send(server.name, out.now)
        if server.hold():
            self._messages(server.name, out.wait, "  (after its sync)")
        else:
            self._send(server.name, out.wait)
        for data in out.committed:
            server.committed = entry_position(data)[0]
            word = "term" if self.committee is None else "round"
            self._say(f"{server.name} commits entry {_entry(data, word)}", always=True)
        for token, index in out.reads:
            self._say(f"{server.name} may answer read {token} from its state at entry {index}", always=True)
        for token, refusal in out.refused_reads:
            self._say(f"{server.name} refuses read {token}: {refusal.reason}", always=True)
        if out.install is not None:
            peer, meta = out.install
            self._say(f"{server.name} needs the snapshot up to entry {meta.index} from {peer}", always=True)
        for proof in view.facts.get("evidence", ()):
            text = f"{server.name} has evidence against {proof['node']}: {proof['kind']} in round {proof['round']}"
            if text not in self.blocks.values():
                self.blocks[text.encode()] = text
                self._say(text, always=True)
        out.clear()

    def _send(self, name: str, messages: list[tuple[str, Any]]) -> None:
        self._messages(name, messages)
        self.flying += [(name, dest, message) for dest, message in messages]

    def _messages(self, name: str, messages: list[tuple[str, Any]], note: str = "") -> None:
        """Print messages. A message to several receivers takes one line."""
        by_text: dict[str, list[str]] = {}
        for dest, message in messages:
            by_text.setdefault(self._show(message), []).append(dest)
        for text, dests in by_text.items():
            self._say(f"{name} -> {', '.join(dict.fromkeys(dests))}  {text}{note}")

    def _say(self, line: str, always: bool = False) -> None:
        if always or not self.quiet:
            self.lines.append(line)

    # -------------------------------------------------------------------------------------------------- messages

    def _parent(self, block: Block) -> Block:
        core: Any = next(iter(self.servers.values())).core
        placed = core.tree.get(block.parent.block)
        parent: Block = placed.block
        return parent

    def _name(self, digest: bytes) -> str:
        """Returns a short name for a block."""
        if digest not in self.blocks:
            self.blocks[digest] = f"block {sum(name.startswith('block') for name in self.blocks.values())}"
        return self.blocks[digest]

    def _show(self, message: Any) -> str:
        kind = type(message).__name__
        special: dict[type, Callable[[Any], str]] = {
            Proposal: self._proposal,
            Vote: lambda m: f"round={m.round} {self._name(m.block)}",
            Timeout: lambda m: f"round={m.round} highest certificate: round {decode_qc(m.high_qc).round}",
            Batch: lambda m: m.payload.decode("ascii", "replace"),
            BatchRequest: lambda m: f"count={len(m.digests)}",
            Certificates: lambda m: (
                f"highest certificate: round {decode_qc(m.high_qc).round}"
                + (f", highest timeout certificate: round {decode_tc(m.high_tc).round}" if m.high_tc else "")
            ),
        }
        if type(message) in special:
            return f"{kind} {special[type(message)](message)}"
        shown = []
        for name in type(message).__slots__:
            value = getattr(message, name)
            if name == "entries":
                value = "[" + ", ".join(_entry(data) for data in value) + "]"
            elif isinstance(value, bytes):
                value = hashlib.sha256(value).hexdigest()[:6] if value else "-"
            if value is not False and name not in ("members", "root", "chain", "size", "stamps", "nonce"):
                shown.append(f"{name}={value}")
        return f"{kind} {' '.join(shown)}"

    def _proposal(self, message: Proposal) -> str:
        block = decode_block(message.block)
        return f"round={block.round} {self._name(block.digest)}" + (" with a timeout certificate" if message.tc else "")


def _role(view: Any) -> str:
    if "round" in view.facts:
        rejoining = ", rejoining" if view.facts["rejoining"] else ""
        return f"round {view.facts['round']}, led by {view.facts['leader']}{rejoining}"
    leader = f", follows {view.leader}" if view.leader and view.role == "follower" else ""
    return f"{view.role} in term {view.term}{leader}"


def _entry(data: bytes, word: str = "term") -> str:
    index, term, kind = entry_position(data)
    text = entry_payload(data).decode("ascii", "replace") if kind == EntryKind.BLOCK else "no command"
    return f"{index} ({word} {term}): {text}"
