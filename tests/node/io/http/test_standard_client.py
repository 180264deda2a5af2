"""Tests with the unmodified client `tritonclient`, which speaks to a node over a real connection."""

import asyncio
import contextlib
import io
import json
import re
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import trio
import tritonclient.http as triton
import tritonclient.http.aio as triton_aio
from http_front import in_thread, serving
from http_world import FakeNode
from real_node import RealCluster, ask, wait_until
from tritonclient.utils import InferenceServerException

from node.io.server.server import Node
from sim.local.folder.ports import HOST

pytestmark = pytest.mark.medium

Client = triton.InferenceServerClient


async def using(node: FakeNode, work: Callable[[Client], Any], **options: Any) -> Any:
    """Serve `node`, and return the result of `work(client)`."""
    async with serving(node) as address:

        def run() -> Any:
            with Client(f"localhost:{address.port}", **options) as client:
                return work(client)

        return await in_thread(run)


def tensor(name: str, values: list[Any], datatype: str = "INT64", *, binary: bool = True) -> triton.InferInput:
    kind = np.object_ if datatype == "BYTES" else np.dtype(datatype.lower())
    return triton.InferInput(name, [len(values)], datatype).set_data_from_numpy(np.array(values, kind), binary_data=binary)


async def test_with_its_defaults_it_gets_all_outputs_for_several_users() -> None:
    result = await using(FakeNode(), lambda client: client.infer("feed", [tensor("user", [1, 2, 3])]))
    assert result.as_numpy("items").tolist() == [[30, 20, 10, *[-1] * 7]] * 3
    assert result.as_numpy("scores")[:, 0].tolist() == [29 << 32, 28 << 32, 27 << 32]
    assert result.as_numpy("count").tolist() == [3, 3, 3]
    assert result.as_numpy("source").tolist() == [b"model"] * 3
    assert "data" not in result.get_output("items"), "the client asks for binary tensors"


@pytest.mark.parametrize("binary", [True, False])
@pytest.mark.parametrize("datatype", ["INT64", "INT32", "UINT64", "UINT8", "BYTES"])
async def test_ids_may_have_any_integer_type_or_be_text(datatype: str, binary: bool) -> None:
    node = FakeNode()
    made = str if datatype == "BYTES" else int

    def work(client: Client) -> Any:
        inputs = [tensor("user", [made(42)], datatype, binary=binary), tensor("candidates", [made(10), made(30)], datatype)]
        outputs = [triton.InferRequestedOutput("items", binary_data=binary)]
        return client.infer("feed", inputs, outputs=outputs, parameters={"k": 2})

    result = await using(node, work)
    assert result.as_numpy("items").tolist() == [[30, 10]]
    assert result.as_numpy("scores") is None, "it was not asked for"
    wanted = node.asked[0][0]
    assert wanted is not None
    assert (wanted.user, wanted.candidates) == (42, [10, 30])


@pytest.mark.parametrize("coding", ["gzip", "deflate"])
async def test_requests_and_responses_can_be_compressed(coding: str) -> None:
    node = FakeNode()

    def work(client: Client) -> Any:
        compression = {"request_compression_algorithm": coding, "response_compression_algorithm": coding}
        users = tensor("user", list(range(60)))
        # Each row has room for 100 items, but there are only 3: a long response that compresses well.
        return client.infer("feed", [users], request_id="a", parameters={"k": 100}, **compression)

    result = await using(node, work, max_response_size=1 << 20)
    assert result.as_numpy("items").shape == (60, 100)
    assert result.get_response()["id"] == "a"


async def test_options_of_other_servers_are_accepted_and_those_without_effect_are_listed() -> None:
    node = FakeNode()

    def work(client: Client) -> Any:
        options = {"priority": 1, "timeout": 70_000, "sequence_id": 5, "sequence_start": True, "parameters": {"colour": "red"}}
        return client.infer("feed", [tensor("user", [1])], query_params={"test": 1}, **options)

    result = await using(node, work)
    ignored = result.get_response()["parameters"]["ignored"]
    assert sorted(ignored.split(", ")) == ["colour", "priority", "sequence_end", "sequence_id", "sequence_start", "test"]
    assert 0 < node.asked[0][3] <= 70_000, "the time-out in microseconds reaches the replica"


async def test_requests_run_at_the_same_time() -> None:
    node = FakeNode()

    def work(client: Client) -> Any:
        asked = [client.async_infer("feed", [tensor("user", [user])], request_id=str(user)) for user in range(1, 21)]
        return [result.get_result(timeout=10) for result in asked]

    results = await using(node, work, concurrency=4)
    assert [result.get_response()["id"] for result in results] == [str(user) for user in range(1, 21)]
    assert [int(result.as_numpy("scores")[0, 0]) for result in results] == [(30 - user) << 32 for user in range(1, 21)]


@pytest.mark.parametrize(
    ("model", "inputs", "options", "status", "says"),
    [
        ("feeds", [("user", [1])], {}, "404", "Request for unknown model"),
        ("feed", [("users", [1])], {}, "400", "the inputs are user, candidates"),
        ("feed", [("user", [-1])], {}, "400", "inputs[0].data[0] must be an integer from 0"),
        ("feed", [("user", [1])], {"parameters": {"k": 0}}, "400", "parameters.k must be an integer from 1"),
        ("feed", [("user", [1])], {"outputs": [triton.InferRequestedOutput("items", class_count=3)]}, "400", "classification"),
    ],
)
async def test_its_exceptions_say_what_is_wrong(model: str, inputs: Any, options: Any, status: str, says: str) -> None:
    def work(client: Client) -> Any:
        with pytest.raises(InferenceServerException) as caught:
            client.infer(model, [tensor(*given) for given in inputs], response_compression_algorithm="gzip", **options)
        return caught.value

    error = await using(FakeNode(), work)
    assert error.status() == status
    assert says in error.message()


async def test_its_questions_about_server_and_models_are_answered() -> None:
    def work(client: Client) -> None:
        assert client.is_server_live()
        assert client.is_server_ready()
        assert client.is_model_ready("feed")
        assert client.is_model_ready("feed", "live")
        assert not client.is_model_ready("other")
        assert client.get_server_metadata()["name"] == "ridethrough"
        assert client.get_model_metadata("feed")["versions"] == ["live", "v1"]
        assert [output["name"] for output in client.get_model_config("feed")["output"]][:2] == ["items", "scores"]
        assert {entry["name"] for entry in client.get_model_repository_index()} == {"feed", "simple"}
        client.infer("feed", [tensor("user", [1, 2])])
        (stats,) = client.get_inference_statistics("feed")["model_stats"]
        assert (stats["inference_count"], stats["execution_count"]) == (2, 1)
        assert stats["inference_stats"]["success"]["ns"] > 0
        assert len(client.get_inference_statistics()["model_stats"]) == 2
        assert client.get_inference_statistics("feed", "live")["model_stats"] == [stats]
        with pytest.raises(InferenceServerException, match="no version 'v9'"):
            client.get_inference_statistics("feed", "v9")

    await using(FakeNode(), work)


async def test_its_version_for_asyncio_works_too() -> None:
    """This client always says that it accepts compressed responses, but unpacks only those of `infer`. The node must not compress
    others."""

    async def work(port: int) -> Any:
        async with triton_aio.InferenceServerClient(f"127.0.0.1:{port}") as client:
            assert (await client.get_model_config("feed"))["name"] == "feed"
            assert (await client.get_model_metadata("feed"))["name"] == "feed"
            return await client.infer("feed", [tensor("user", [1])], parameters={"k": 1000})

    async with serving(FakeNode()) as address:
        result = await in_thread(lambda: asyncio.run(work(address.port)))
    assert result.as_numpy("items").shape == (1, 1000)


async def test_the_model_of_its_own_examples_adds_and_subtracts() -> None:
    def work(client: Client) -> Any:
        first = np.arange(16, dtype=np.int32)[np.newaxis]
        inputs = [
            triton.InferInput("INPUT0", [1, 16], "INT32").set_data_from_numpy(first, binary_data=False),
            triton.InferInput("INPUT1", [1, 16], "INT32").set_data_from_numpy(np.full_like(first, -1)),
        ]
        outputs = [triton.InferRequestedOutput("OUTPUT0"), triton.InferRequestedOutput("OUTPUT1", binary_data=False)]
        return [client.infer("simple", inputs, outputs=wanted) for wanted in (outputs, None)]

    for result in await using(FakeNode(), work):
        assert result.as_numpy("OUTPUT0").tolist() == [list(range(-1, 15))]
        assert result.as_numpy("OUTPUT1").tolist() == [list(range(1, 17))]


@pytest.mark.process
async def test_the_program_in_the_documentation_prints_what_the_documentation_says(tmp_path: Path) -> None:
    page = (Path(__file__).parents[4] / "docs/how-to/use-http.md").read_text(encoding="utf-8")
    blocks = dict(reversed(re.findall(r"^```(\w*)\n(.*?)^```$", page, re.M | re.S)))  # the first block of each kind
    program, output = blocks["python"], blocks[""]
    assert len(program.splitlines()) <= 15
    pairs = re.findall(r"(\d+):(\d+)", re.findall(r"model observe (.*)", page)[0])
    interactions = [{"user": int(user), "item": int(item)} for user, item in pairs]
    settings = {"model": 3, "rules": 3}  # those of `cluster up`
    node = Node(RealCluster(tmp_path, 1, machine="ranking", ranking=settings).load("n1"))

    def run() -> str:
        assert node.config.http is not None
        address = f"{HOST}:{node.config.http.port}"
        wait_until(lambda: ask(node.config.http.port, "/readyz/write")[0] == 200, "the node accepts writes")
        body = json.dumps({"interactions": interactions}).encode()
        with urllib.request.urlopen(f"http://{address}/v2/models/feed/observe", body, timeout=10) as response:
            assert response.status == 200
        printed = io.StringIO()
        with contextlib.redirect_stdout(printed):
            exec(re.sub(r"127\.0\.0\.1:\d+", address, program), {})
        return printed.getvalue()

    async with trio.open_nursery() as nursery:
        await nursery.start(node.run)
        printed = await in_thread(run)
        node.leave()
    assert printed == output
