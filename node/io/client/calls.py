"""Converts between Python values and the bytes that a client exchanges with a `StateMachine`."""

from typing import Any

from node.encoded import MethodCall
from node.io.client.arguments import Refusal, WrongWriteArgument, shown
from node.io.client.types import BadQuery, ClientError, CommandFailed, QueryResult, Result
from node.methods import calls, values


def encode_call(name: str, /, *args: Any, **kwargs: Any) -> bytes:
    """Returns the call of a command or query of a `StateMachine` as bytes, for `submit`, `submit_many`, `begin` and `query`.
    Raises BadCommand if an argument is not plain data."""
    return encoded(calls.Call(name, args, kwargs), WrongWriteArgument)


def encoded(call: calls.Call, refusal: Refusal) -> bytes:
    """Returns a call as bytes, or raises `refusal`."""
    try:
        return MethodCall(call.encode())
    except TypeError as error:
        raise refusal(str(error)) from None


def decode_result(result: Result | QueryResult | bytes) -> Any:
    """Returns what the method of a `StateMachine` has returned. If it has raised an exception, raises CommandFailed for a
    command, and BadQuery for a query. Raises ClientError if the result comes from another kind of machine."""
    data = result.result if isinstance(result, Result | QueryResult) else result
    if not isinstance(data, bytes | bytearray):
        raise TypeError(f"decode_result takes one result of submit or query, or its bytes, not {shown(result)}")
    try:
        fields = values.decode(data, "the result")
    except ValueError as error:
        raise ClientError(f"{error}: {shown(data)}") from None
    match fields:
        case (calls.RETURNED, value):
            return value
        case (calls.COMMAND_RAISED, method, kind, text):
            raise CommandFailed(method, kind, text)
        case (calls.QUERY_RAISED, method, kind, text):
            raise BadQuery(f"{method} failed with {kind}: {text}", {})
    raise ClientError(f"the result is malformed: {shown(fields)}")
