"""Tests that a BFT member with a revoked certificate is not ready, and that neither a liar nor an outage has that effect."""

import contextlib
from types import SimpleNamespace

import pytest
import trio
from real_node import RealCluster

from node.io.security.credentials import revoked_text
from node.io.server import watches
from node.io.server.watches import NOT_A_MEMBER, RevocationWatch
from node.protocol import Goodbye, Status

REVOKED = Goodbye(revoked_text("node/n1"))
WELCOME = Status(1, {})


class Member:
    """The member n1 of four, of which one may lie. `answers`: what the others answer; the missing ones are down."""

    def __init__(self, monkeypatch, nursery):
        self.answers, self.is_fresh, self.certificate, self._status = {}, False, 1, {}
        config = SimpleNamespace(node="n1", cluster="c", members=[SimpleNamespace(id=f"n{number}") for number in range(1, 5)])
        monkeypatch.setattr(watches, "_status_of", self._answer)
        nursery.start_soon(RevocationWatch(config, 1, self._status, None, lambda: self.is_fresh, lambda: self.certificate).run)

    async def _answer(self, member, *_):
        return self.answers.get(member.id)

    async def is_ready_after(self, answers):
        self.answers = answers
        await trio.sleep(10)
        return not self._status[NOT_A_MEMBER]


@pytest.fixture
async def member(monkeypatch, nursery):
    """Each test must name `autojump_clock` itself, because pytest-trio ignores a clock that only a fixture asks for."""
    return Member(monkeypatch, nursery)


async def test_a_member_that_two_others_refuse_is_not_ready(member, autojump_clock):
    assert not await member.is_ready_after({"n2": REVOKED, "n3": REVOKED})


@pytest.mark.parametrize("answers", [{}, {"n2": REVOKED}, {"n2": REVOKED, "n3": Goodbye("too many connections")}])
async def test_a_member_without_a_quorum_stays_ready_whatever_one_liar_says(member, answers, autojump_clock):
    assert await member.is_ready_after(answers)


async def test_a_member_is_ready_again_when_its_new_certificate_is_accepted(member, autojump_clock):
    await member.is_ready_after({"n2": REVOKED, "n3": REVOKED})

    assert await member.is_ready_after({"n2": REVOKED, "n3": WELCOME})


async def test_a_member_is_ready_again_when_it_is_in_touch_with_a_quorum(member, autojump_clock):
    await member.is_ready_after({"n2": REVOKED, "n3": REVOKED})

    member.is_fresh = True

    assert await member.is_ready_after({})


async def test_refusals_of_a_former_certificate_do_not_count(member, autojump_clock):
    await member.is_ready_after({"n2": REVOKED, "n3": REVOKED})

    member.certificate = 2

    assert await member.is_ready_after({})


@pytest.mark.process
async def test_a_real_member_answers_the_question_of_another_and_logs_no_warning(tmp_path):
    with contextlib.closing(RealCluster(tmp_path, 4, protocol="bft")) as cluster:
        node = cluster.start("n1")
        await trio.to_thread.run_sync(node.wait_for, "serving")

        async def dial_as_n2(member):
            return await cluster.connect(member.id, cluster.home("n2"))

        answer = None
        with trio.fail_after(60):
            while answer is None:  # on a busy machine, a question can time out
                answer = await watches._status_of(cluster.members[0], dial_as_n2, cluster.cluster, limit_s=30)

        assert isinstance(answer, Status), answer
        assert node.events("connection_closed") == []
