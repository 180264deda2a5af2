"""Tests of tensors in requests and responses: binary data, text ids, shapes."""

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


@pytest.mark.parametrize("shape", [[2], [2, 1], [1, 2], [-1], [-1, 1]])
async def test_a_dimension_of_length_one_changes_nothing(shape: list[int]) -> None:
    reply = await infer(TextNode(7), {**tensor("user", [1, 2], "INT32"), "shape": shape}, k=1)
    assert reply.json["outputs"][0]["shape"] == [2, 1]


@pytest.mark.parametrize(
    ("given", "binary"),
    [
        (tensor("user", [[42]], "INT64", shape=[1, 1]), None),
        (tensor("user", [[[["42"]]]], shape=[1, 1, 1, 1]), None),
        (tensor("user", [42], "UINT8", shape=[], parameters=None), None),
        (tensor("user", [42.0], "FP32"), None),
        (tensor("user", [], "FP16", parameters={"binary_data_size": 2}), struct.pack("<e", 42)),
        ({**tensor("user", None, "FP64", parameters={"binary_data_size": 8}), "data": None}, struct.pack("<d", 42)),
    ],
)
async def test_all_forms_of_a_tensor_mean_the_same(given: Any, binary: bytes | None) -> None:
    node = TextNode(7)
    assert (await infer(node, given, binary=binary)).status == 200
    assert repr(node.queries[0][1]) == "42"


async def test_nested_data_keeps_its_order() -> None:
    node = TextNode(7)
    await infer(node, tensor("user", ["a"]), tensor("candidates", [[3], [1], [2]], "INT64", shape=[3, 1]))
    assert node.queries[0][3] == [3, 1, 2]


_USER = tensor("user", [1], "INT64")


@pytest.mark.parametrize(
    ("more", "ignored"),
    [
        ({"id": "r1", "model_name": "feed"}, None),  # what KServe's client adds
        ({"id": "", "parameters": None, "outputs": None}, None),
        ({"id": None, "parameters": {"k": None, "timeout": (1 << 64) - 1}, "outputs": []}, None),
        ({"outputs": [{"name": "items", "parameters": None}, {"name": "count", "parameters": {"binary_data": None}}]}, None),
        ({"model_name": "other", "model_version": "v9", "parameters": {"a": 0.5}}, "a, model_name, model_version"),
        (
            {"inputs": [{**_USER, "unit": 1, "parameters": {"content_type": "np"}}], "outputs": [{"name": "items", "shape": []}]},
            "inputs[0].unit, inputs[0].parameters.content_type, outputs[0].shape",
        ),
    ],
)
async def test_optional_fields_may_be_null_and_unknown_ones_are_named(more: dict[str, Any], ignored: str | None) -> None:
    reply = await request(App(TextNode(7)), "POST", INFER, {"inputs": [_USER], **more})
    assert reply.status == 200
    assert (reply.json.get("id"), reply.json["parameters"].get("ignored")) == (more.get("id"), ignored)
    assert reply.json["outputs"][0]["shape"] == [1, 10]


async def test_a_body_may_begin_with_a_byte_order_mark() -> None:
    assert (await request(App(TextNode(7)), "POST", INFER, json.dumps({"inputs": [_USER]}).encode("utf-8-sig"))).status == 200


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
        (tensor("user", [1, 2], "INT64", shape=[]), None, "", "shape must be [2]"),
        (tensor("user", [[1, 2], [3, 4]], "INT64", shape=[2, 2]), None, "", "shape must be [4]"),
        (tensor("user", [[1, 2], [3]], "INT64", shape=[3]), None, "", "nested lists of equal length"),
        (tensor("user", [[[[[1]]]]], "INT64"), None, "", "more than 4 dimensions"),
        (tensor("user", [[]], "INT64"), None, "", "not 0 of them"),
        (tensor("user", None, "INT64", parameters={"content_type": "np"}), None, "", "data must be a list"),
        (tensor("user", [1.5], "FP32"), None, "", "must be an integer, not 1.5"),
        (tensor("user", [1 << 24], "FP32"), None, "", "FP32 rounds ids from 16777216 on"),
        (tensor("user", [float(1 << 53)], "INT64"), None, "", "must be an integer, not 9007199254740992.0"),
        (tensor("user", None, "FP64", parameters=_ONE), b"\xff" * 8, "", "must be an integer, not nan"),
    ],
)
async def test_the_error_for_a_malformed_tensor_says_what_is_wrong(
    given: Any, binary: bytes | None, length: str, says: str
) -> None:
    reply = await infer(TextNode(7), given, binary=binary, length=length)
    assert (reply.status, reply.json["code"]) == (400, "bad_request")
    assert says in reply.json["error"]
