"""Tensors of the Open Inference Protocol, as JSON lists or as bytes after the JSON object (its extension for binary tensors).

With the extension, the header `Inference-Header-Content-Length` gives the length of the JSON object. A tensor's parameter
`binary_data_size` gives the length of its data. The data follows the object, in the order of the tensors."""

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from node.io.http.parameters import check_boolean, check_id, check_integer, check_object, read_json_object, show
from node.io.http.wire import BINARY, Response, bad_request, json_response
from node.ranking.ids import Id, are_small_integers

Outputs = tuple[tuple[str, ...], tuple[str, ...]]
"""(names of the output tensors to send, names of those whose data is sent as bytes after the JSON object)."""

HEADER_LENGTH: Final = "inference-header-content-length"
INTEGERS: Final = {
    "INT64": "q", "INT32": "i", "INT16": "h", "INT8": "b", "UINT64": "Q", "UINT32": "I", "UINT16": "H", "UINT8": "B"
}  # fmt: skip
"""Datatypes of integer ids -> their format for the module `struct`. Binary tensors are little-endian."""
FLOATS: Final = {"FP64": 1 << 53, "FP32": 1 << 24, "FP16": 1 << 11}
"""Floating-point datatypes -> the first integer that a neighbour is rounded to. Only lower ones are certain to be the id that the
client meant."""
_FORMATS: Final = INTEGERS | {"FP64": "d", "FP32": "f", "FP16": "e"}
MAX_DIMENSIONS: Final = 4
_REQUEST_KEYS: Final = frozenset({"id", "parameters", "inputs", "outputs"})
_TENSOR_KEYS: Final = (
    ("inputs", frozenset({"name", "shape", "datatype", "data", "parameters"}), "binary_data_size"),
    ("outputs", frozenset({"name", "parameters"}), "binary_data"),
)
"""(list in a request, keys of its tensors, their one parameter that has an effect)."""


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
    """Returns the `id` of an inference request, which the response repeats, or None. Raises HttpError 400 if it is invalid."""
    identity = table.get("id")
    if identity is None or type(identity) is str:
        return identity
    raise bad_request(f"id must be a string, not {show(identity)}")


def ignored_keys(table: dict[str, Any], model: str) -> Iterator[str]:
    """Yields the keys of a valid request to `model`, and the keys and parameters of its tensors, that have no effect. The
    protocol allows any, and clients send some of their own."""
    for key, value in table.items():
        if key not in _REQUEST_KEYS and (key, value) != ("model_name", model):
            yield key
    for kind, keys, parameter in _TENSOR_KEYS:
        for place, tensor in enumerate(table.get(kind) or ()):
            if not keys.issuperset(tensor):
                yield from (f"{kind}[{place}].{key}" for key in tensor if key not in keys)
            if parameters := tensor.get("parameters"):
                yield from (f"{kind}[{place}].parameters.{key}" for key in parameters if key != parameter)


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
    """Returns the data of an input tensor as a flat list: numbers, or texts if its datatype is BYTES. The elements of a JSON list
    are not checked. Raises HttpError 400 if the tensor is invalid or has more than `most` elements. `where`: its name in error
    messages."""
    datatype = tensor.get("datatype")
    if datatype != "BYTES" and (type(datatype) is not str or datatype not in _FORMATS):
        raise bad_request(f"{where}.datatype must be BYTES or one of {', '.join(_FORMATS)}, not {show(datatype)}")
    data, parameters = tensor.get("data"), check_object(tensor.get("parameters"), f"{where}.parameters")
    if data is None or data == []:  # typed clients write a list that they do not use as an empty one
        if "shared_memory_region" in parameters:
            raise bad_request(f"{where} is in shared memory, which this node cannot read; send its data in the request")
        if "binary_data_size" in parameters:
            if binary is None:
                raise bad_request(f"{where} has binary data, but the request lacks the header {HEADER_LENGTH}")
            data = _unpack(binary.take(parameters, where), datatype, most, where)
    elif type(data) is list and type(data[0]) is list:
        data = _flatten(data, where)
    if type(data) is not list or not 1 <= len(data) <= most:
        given = f"{len(data)} of them" if type(data) is list else show(data)
        raise bad_request(f"{where}.data must be a list of 1 to {most} elements, not {given}")
    shape = tensor.get("shape")
    if shape != [len(data)] or type(shape[0]) is not int:
        _check_shape(shape, len(data), where)
    return data


def read_ids(tensor: Mapping[str, Any], where: str, most: int, binary: BinaryData | None) -> list[Id]:
    """Returns the ids in an input tensor. The arguments are those of `read_data`. Raises HttpError 400 as `read_data` does, or if
    an id is invalid."""
    data = read_data(tensor, where, most, binary)
    datatype = tensor["datatype"]
    if datatype in INTEGERS and are_small_integers(data):
        return data
    wanted, kind = (str, "a text") if datatype == "BYTES" else (int, "an integer")
    inexact = FLOATS.get(datatype)
    for place, value in enumerate(data):
        if inexact is not None and type(value) in (int, float) and value >= inexact:
            text = f"{where}.data[{place}] is {show(value)}, but {datatype} rounds ids from {inexact} on; send them as INT64"
            raise bad_request(text)
        if type(value) is not wanted:
            raise bad_request(f"{where}.data[{place}] must be {kind}, not {show(value)}")
    return [check_id(value, f"{where}.data[{place}]") for place, value in enumerate(data)]


def _flatten(data: list[Any], where: str) -> list[Any]:
    """Returns the elements of nested lists. Raises HttpError 400 if they are not a tensor."""
    for _ in range(MAX_DIMENSIONS - 1):
        if not all(type(row) is list and len(row) == len(data[0]) for row in data):
            raise bad_request(f"{where}.data must be a flat list, or nested lists of equal length")
        data = [*row for row in data]
        if not data or type(data[0]) is not list:
            return data
    raise bad_request(f"{where}.data has more than {MAX_DIMENSIONS} dimensions")


def _check_shape(shape: Any, size: int, where: str) -> None:
    """Raises HttpError 400 unless the shape is `[size]`, or `[-1]` as in the model's metadata. Further dimensions of length 1 are
    accepted, because many models have a first dimension for batches. A single element may have the shape `[]`."""
    is_shape = type(shape) is list and len(shape) <= MAX_DIMENSIONS and all(type(length) is int for length in shape)
    if not is_shape or ([length for length in shape if length != 1] or [1]) not in ([size], [-1]):
        raise bad_request(f"{where}.shape must be [{size}], the length of the data, not {show(shape)}")


def _unpack(data: bytes, datatype: str, most: int, where: str) -> list[Any]:
    """Returns the elements of a binary tensor; whole numbers as integers, as in JSON. Raises HttpError 400 if it is malformed or
    has more than `most` elements."""
    too_many = f"{where} has more than {most} elements"
    if datatype != "BYTES":
        size = struct.calcsize(f"<{_FORMATS[datatype]}")
        if len(data) % size:
            raise bad_request(f"{where} has {len(data)} bytes of data, but each {datatype} needs {size}")
        if len(data) > size * most:
            raise bad_request(too_many)
        numbers = struct.unpack(f"<{len(data) // size}{_FORMATS[datatype]}", data)
        if datatype in INTEGERS:
            return list(numbers)
        return [int(number) if number.is_integer() else number for number in numbers]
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
        parameters = check_object(output.get("parameters"), f"{where}parameters")
        # Reject `classification` and `shared_memory_region`: if the node ignored them, the client would misread the response.
        for unsupported in ("classification", "shared_memory_region"):
            if parameters.get(unsupported):
                raise bad_request(f"{where}parameters.{unsupported} is not supported; the data is sent in the response")
        binary = parameters.get("binary_data")
        wanted[name] = as_bytes if binary is None else check_boolean(binary, f"{where}parameters.binary_data")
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
