"""Tensors of the Open Inference Protocol, as JSON lists or as bytes after the JSON object (its extension for binary tensors).

With the extension, the header `Inference-Header-Content-Length` gives the length of the JSON object. A tensor's parameter
`binary_data_size` gives the length of its data. The data follows the object, in the order of the tensors."""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final

from node.io.http.parameters import (
    check_boolean,
    check_id,
    check_integer,
    check_text,
    read_json_object,
    reject_unknown_keys,
    show,
)
from node.io.http.wire import BINARY, Response, bad_request, json_response
from node.ranking.ids import Id, are_small_integers

Outputs = tuple[tuple[str, ...], tuple[str, ...]]
"""(names of the output tensors to send, names of those whose data is sent as bytes after the JSON object)."""

HEADER_LENGTH: Final = "inference-header-content-length"
INTEGERS: Final = {
    "INT64": "q", "INT32": "i", "INT16": "h", "INT8": "b", "UINT64": "Q", "UINT32": "I", "UINT16": "H", "UINT8": "B"
}  # fmt: skip
"""Datatypes of integer ids -> their format for the module `struct`. Binary tensors are little-endian."""
_NONE: Final[dict[str, Any]] = {}
"""The parameters of a tensor that has none."""


def split_body(headers: Mapping[str, str], body: bytes) -> tuple[dict[str, Any], BinaryData | None]:
    """Returns (JSON object of an inference request, binary data after it). The binary data is None if the body is only JSON.
    Raises HttpError 400 if the body is malformed."""
    length = headers.get(HEADER_LENGTH)
    if length is None:
        return read_json_object(body), None
    if not (length.isascii() and length.isdigit() and len(length) < 10 and 0 < int(length) <= len(body)):
        text = f"{HEADER_LENGTH} must be the length of the JSON object, from 1 to {len(body)}, not {length!r:.40}"
        raise bad_request(text)
    size = int(length)
    return read_json_object(body[:size]), BinaryData(memoryview(body)[size:])


def read_identity(table: dict[str, Any]) -> str | None:
    """Returns the `id` of an inference request, which the response repeats, or None. Raises HttpError 400 if the id is invalid or
    the request has unknown keys."""
    reject_unknown_keys(table, ("id", "parameters", "inputs", "outputs"))
    identity = table.get("id")
    return None if identity is None else check_text(identity, "id")


class BinaryData:
    """The binary data of a request. Call `take` for each binary tensor, in the order of the request."""

    def __init__(self, data: memoryview) -> None:
        self._data = data

    def take(self, parameters: dict[str, Any], where: str) -> bytes:
        """Returns the data of the next tensor. `parameters`: those of the tensor. `where`: its name in error messages. Raises
        HttpError 400 if the parameters do not match the data."""
        size = check_integer(parameters.get("binary_data_size"), f"{where}.parameters.binary_data_size", 0, len(self._data))
        taken, self._data = bytes(self._data[:size]), self._data[size:]
        return taken

    def check_end(self) -> None:
        """Raises HttpError 400 if data is left that belongs to no tensor."""
        if self._data:
            raise bad_request(f"the body has {len(self._data)} more bytes than its tensors")


def read_data(tensor: Mapping[str, Any], where: str, most: int, binary: BinaryData | None) -> list[Any]:
    """Returns the data of an input tensor: numbers, or texts if its datatype is BYTES. The elements of a JSON list are not
    checked. Raises HttpError 400 if the tensor is invalid or has more than `most` elements. `where`: its name in error
    messages."""
    reject_unknown_keys(tensor, ("name", "shape", "datatype", "data", "parameters"), f"{where}.")
    datatype = tensor.get("datatype")
    if datatype != "BYTES" and (type(datatype) is not str or datatype not in INTEGERS):
        raise bad_request(f"{where}.datatype must be an integer type or BYTES, not {show(datatype)}")
    data, parameters = tensor.get("data"), tensor.get("parameters", _NONE)
    if type(parameters) is not dict:
        raise bad_request(f"{where}.parameters must be an object, not {show(parameters)}")
    if data is None and parameters:
        if "shared_memory_region" in parameters:
            raise bad_request(f"{where} is in shared memory, which this node cannot read; send its data in the request")
        if binary is None:
            raise bad_request(f"{where} has binary data, but the request lacks the header {HEADER_LENGTH}")
        data = _unpack(binary.take(parameters, where), datatype, most, where)
    if type(data) is not list or not 1 <= len(data) <= most:
        given = f"{len(data)} of them" if type(data) is list else show(data)
        raise bad_request(f"{where}.data must be a flat list of 1 to {most} elements, not {given}")
    shape = tensor.get("shape")
    if shape != [len(data)] or type(shape[0]) is not int:
        _check_shape(shape, len(data), where)
    return data


def read_ids(tensor: Mapping[str, Any], where: str, most: int, binary: BinaryData | None) -> list[Id]:
    """Returns the ids in an input tensor. The arguments are those of `read_data`. Raises HttpError 400 as `read_data` does, or if
    an id is invalid."""
    data = read_data(tensor, where, most, binary)
    if are_small_integers(data) and tensor["datatype"] != "BYTES":
        return data
    wanted, kind = (str, "a text") if tensor["datatype"] == "BYTES" else (int, "an integer")
    for place, value in enumerate(data):
        if type(value) is not wanted:
            raise bad_request(f"{where}.data[{place}] must be {kind}, not {show(value)}")
    return [check_id(value, f"{where}.data[{place}]") for place, value in enumerate(data)]


def _check_shape(shape: Any, size: int, where: str) -> None:
    """Raises HttpError 400 unless the shape is `[size]`. Further dimensions of length 1 are accepted, because many models have a
    first dimension for batches."""
    if type(shape) is not list or not all(type(length) is int for length in shape) or len(shape) > 4:
        fits = False
    else:
        fits = [length for length in shape if length != 1] == ([size] if size != 1 else []) and bool(shape)
    if not fits:
        raise bad_request(f"{where}.shape must be [{size}], the length of the data, not {show(shape)}")


def _unpack(data: bytes, datatype: str, most: int, where: str) -> list[Any]:
    """Returns the elements of a binary tensor. Raises HttpError 400 if it is malformed or has more than `most` elements."""
    too_many = f"{where} has more than {most} elements"
    if datatype != "BYTES":
        size = struct.calcsize(f"<{INTEGERS[datatype]}")
        if len(data) % size:
            raise bad_request(f"{where} has {len(data)} bytes of data, but each {datatype} needs {size}")
        if len(data) > size * most:
            raise bad_request(too_many)
        return list(struct.unpack(f"<{len(data) // size}{INTEGERS[datatype]}", data))
    texts: list[str] = []
    place = 0
    while place < len(data):
        if len(texts) == most:
            raise bad_request(too_many)
        start = place + 4
        place = start + int.from_bytes(data[place:start], "little")
        if place > len(data) or start > len(data):
            raise bad_request(
                f"{where}.data[{len(texts)}] is longer than the data; each text needs its length in 4 bytes before it"
            )
        try:
            texts.append(data[start:place].decode())
        except UnicodeDecodeError:
            raise bad_request(f"{where}.data[{len(texts)}] is not UTF-8") from None
    return texts


# ------------------------------------------------------------------------------------------------------- responses


def read_outputs(outputs: Any, names: tuple[str, ...], as_bytes: bool) -> Outputs:
    """Returns the outputs that a request wants, by default all. `names`: all outputs of the model. `as_bytes`: whether an output
    without the parameter `binary_data` is sent as bytes. Raises HttpError 400 if `outputs` is invalid."""
    if not outputs and (outputs is None or type(outputs) is list):
        return names, names if as_bytes else ()
    if type(outputs) is not list:
        raise bad_request(f'outputs must be a list of objects {{"name": NAME}}, not {show(outputs)}; without it, all are sent')
    wanted: dict[str, bool] = {}
    for place, output in enumerate(outputs):
        name = output.get("name") if type(output) is dict else output
        if type(output) is not dict or type(name) is not str or name not in names:
            raise bad_request(f"outputs[{place}] names {show(name)}; the outputs are {', '.join(names)}")
        where = f"outputs[{place}]."
        reject_unknown_keys(output, ("name", "parameters"), where)
        parameters = output.get("parameters", {})
        if type(parameters) is not dict:
            raise bad_request(f"{where}parameters must be an object, not {show(parameters)}")
        # Reject `classification` and `shared_memory_region`: if the node ignored them, the client would misread the response.
        for unsupported in ("classification", "shared_memory_region"):
            if unsupported in parameters:
                raise bad_request(f"{where}parameters.{unsupported} is not supported; the data is sent in the response")
        wanted[name] = check_boolean(parameters.get("binary_data", as_bytes), f"{where}parameters.binary_data")
    return tuple(wanted), tuple(name for name in wanted if wanted[name])


def inference_response(body: dict[str, Any], tensors: Mapping[str, Mapping[str, Any]], outputs: Outputs) -> Response:
    """Returns the response to an inference request. `body`: its JSON object without the outputs. `tensors`: the outputs by name,
    with the keys `shape`, `datatype`, `data` and perhaps `parameters`."""
    wanted, binary = outputs
    body["outputs"] = sent = [{"name": name, **tensors[name]} for name in wanted]
    if not binary:
        return json_response(body)
    after: list[bytes] = []
    for tensor in sent:
        if tensor["name"] in binary:
            after.append(_pack(tensor["datatype"], tensor.pop("data")))
            tensor["parameters"] = {**tensor.get("parameters", {}), "binary_data_size": len(after[-1])}
    response = json_response(body)
    headers = {HEADER_LENGTH: str(len(response.body))}
    return Response(response.body + b"".join(after), response.status, headers, BINARY)


def _pack(datatype: str, data: Sequence[Any]) -> bytes:
    """Returns the data of a tensor as bytes."""
    if datatype != "BYTES":
        return struct.pack(f"<{len(data)}{INTEGERS[datatype]}", *data)
    encoded = [text.encode() for text in data]
    return b"".join(len(text).to_bytes(4, "little") + text for text in encoded)
