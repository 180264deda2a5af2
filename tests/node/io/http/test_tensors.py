"""Tests of tensors in requests and responses: binary data, text ids, shapes."""

from __future__ import annotations

import json
import struct
from typing import Any

import msgpack
import pytest
from http_world import FakeNode, Reply, request

from node.io.http.api import App
from node.protocol import Answer, Consistency, QueryRefused

INFER = "/v2/models/feed/infer"
LENGTH = "inference-header-content-length"


class TextNode(FakeNode):
    """A node whose users and items may have text ids."""

    def __init__(self, *items: int | str) -> None:
        super().__init__()
        self.items = items
        self.queries: list[Any] = []

    async def query(
        self, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        self.queries.append(msgpack.unpackb(query))
        result = msgpack.packb(("model", "v1", self.items, [5] * len(self.items)))
        return Answer(1, 8, bytes(32), 1, "fresh", result)


def tensor(name: str, data: list[Any] | None, datatype: str = "BYTES", **others: Any) -> dict[str, Any]:
    return {"name": name, "datatype": datatype, "shape": [len(data or [1])], **({} if data is None else {"data": data}), **others}


async def infer(node: FakeNode, *inputs: Any, binary: bytes | None = None, length: str = "", **parameters: Any) -> Reply:
    """Send an inference request. `binary`: the data after the JSON object. `length`: a wrong value for the header."""
    body = json.dumps({"inputs": inputs, "parameters": parameters}).encode()
    headers = {} if binary is None else {LENGTH: length or str(len(body))}
    return await request(App(node), "POST", INFER, body + (binary or b""), headers)


async def test_a_text_that_is_the_decimal_form_of_an_integer_means_this_integer() -> None:
    node = TextNode(7)
    texts = ["42", "042", "0", "-1", "anna", str((1 << 53) - 1), str(1 << 53), "٣", "4.0", ""]
    reply = await infer(node, tensor("user", ["anna"]), tensor("candidates", texts[:-1]))
    assert reply.status == 200
    _, user, _, candidates, *_ = node.queries[0]
    assert (user, candidates) == ("anna", [42, "042", 0, "-1", "anna", (1 << 53) - 1, str(1 << 53), "٣", "4.0"])
    twice = await infer(node, tensor("user", [1], "INT64"), tensor("candidates", ["42", "42"]))
    assert "item 42 twice" in twice.json["error"]
    for invalid in ("", "\ud800", 5, None):
        refused = await infer(node, tensor("user", [invalid]))
        assert (refused.status, "must be a" in refused.json["error"]) == (400, True)


@pytest.mark.parametrize(
    ("items", "ids", "datatype", "shown"),
    [
        ((30, 20), "auto", "INT64", [30, 20, -1]),
        ((30, "b"), "auto", "BYTES", ["30", "b", ""]),
        ((30, 20), "text", "BYTES", ["30", "20", ""]),
    ],
)
async def test_items_are_texts_if_one_has_a_text_id_or_the_client_wants_it(
    items: tuple[Any, ...], ids: str, datatype: str, shown: list[Any]
) -> None:
    reply = await infer(TextNode(*items), tensor("user", ["7"]), k=3, ids=ids)
    output = reply.json["outputs"][0]
    assert (output["name"], output["datatype"], output["data"]) == ("items", datatype, shown)


async def test_binary_outputs_follow_the_json_object_in_the_order_that_it_lists() -> None:
    reply = await infer(TextNode("ü", 1), tensor("user", [1], "INT64"), k=2, binary_data_output=True)
    assert reply.headers["content-type"] == "application/octet-stream"
    size = int(reply.headers[LENGTH])
    outputs = {output["name"]: output for output in json.loads(reply.body[:size])["outputs"]}
    assert [output["parameters"]["binary_data_size"] for output in outputs.values()] == [11, 16, 8, 9, 8]
    assert outputs["scores"]["parameters"]["model_scale"] == 1 << 32
    expected = b"\x02\0\0\0\xc3\xbc\x01\0\0\x001" + struct.pack("<qqq", 5, 5, 2) + b"\x05\0\0\0model" + struct.pack("<q", 8)
    assert reply.body[size:] == expected


@pytest.mark.parametrize("shape", [[2], [2, 1], [1, 2]])
async def test_a_dimension_of_length_one_changes_nothing(shape: list[int]) -> None:
    reply = await infer(TextNode(7), {**tensor("user", [1, 2], "INT32"), "shape": shape}, k=1)
    assert reply.json["outputs"][0]["shape"] == [2, 1]


_ONE = {"binary_data_size": 8}


@pytest.mark.parametrize(
    ("given", "binary", "length", "says"),
    [
        (
            tensor("user", None, "INT64", parameters=_ONE),
            None,
            "",
            "the request lacks the header inference-header-content-length",
        ),
        (tensor("user", None, "INT64", parameters=_ONE), bytes(7), "", "binary_data_size must be an integer from 0 to 7, not 8"),
        (tensor("user", None, "INT64", parameters=_ONE), bytes(9), "", "the body has 1 more bytes than its tensors"),
        (tensor("user", None, "INT64", parameters={"binary_data_size": 7}), bytes(7), "", "each INT64 needs 8"),
        (tensor("user", None, "INT64", parameters=_ONE), b"\xff" * 8, "", "must be an integer from 0"),
        (tensor("user", None, "BYTES", parameters=_ONE), b"\x05\0\0\0abcd", "", "is longer than the data"),
        (tensor("user", None, "BYTES", parameters=_ONE), b"\x04\0\0\0\xff\xff\xff\xff", "", "is not UTF-8"),
        (tensor("user", None, "BYTES", parameters={"binary_data_size": 2}), b"\0\0", "", "is longer than the data"),
        (tensor("user", None, "INT8", parameters={"binary_data_size": 10_001}), bytes(10_001), "", "more than 10000 elements"),
        (tensor("user", None, "BYTES", parameters={"binary_data_size": 40_004}), bytes(40_004), "", "more than 10000 elements"),
        (tensor("user", None, "INT64", parameters={"shared_memory_region": "a"}), None, "", "shared memory"),
        (tensor("user", None, "INT64", parameters=_ONE), bytes(8), "0", "must be the length of the JSON object"),
        (tensor("user", None, "INT64", parameters=_ONE), bytes(8), "1e1", "must be the length of the JSON object"),
        (tensor("user", None, "INT64", parameters=_ONE), bytes(8), "9999", "must be the length of the JSON object"),
        (tensor("user", [1, 2], "INT64", shape=[1, 1]), None, "", "shape must be [2]"),
        (tensor("user", [1], "INT64", shape=[]), None, "", "shape must be [1]"),
    ],
)
async def test_the_error_for_a_malformed_tensor_says_what_is_wrong(
    given: Any, binary: bytes | None, length: str, says: str
) -> None:
    reply = await infer(TextNode(7), given, binary=binary, length=length)
    assert (reply.status, reply.json["code"]) == (400, "bad_request")
    assert says in reply.json["error"]
