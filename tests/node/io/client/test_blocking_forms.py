"""The blocking clients repeat the signatures and docstrings of the asynchronous ones, for editors. The copies must agree."""

import inspect

import pytest

from node.io.client import Client, Feed, SyncClient, SyncFeed

OF_FEEDS = [name for name, _ in inspect.getmembers(Feed, inspect.iscoroutinefunction) if not name.startswith("_")]
OF_CLIENTS = ["submit", "submit_many", "call", "query", "ask", "status", "wait_connected"]
PAIRS = [*((Feed, SyncFeed, name) for name in OF_FEEDS), *((Client, SyncClient, name) for name in OF_CLIENTS)]


@pytest.mark.parametrize(("asynchronous", "blocking", "name"), PAIRS)
def test_a_blocking_method_has_the_signature_and_the_explanation_of_its_original(asynchronous, blocking, name):
    original, copy = getattr(asynchronous, name), getattr(blocking, name)

    assert inspect.signature(copy) == inspect.signature(original)
    assert inspect.getdoc(copy) == inspect.getdoc(original)


@pytest.mark.parametrize("name", OF_FEEDS)
def test_a_blocking_feed_passes_every_argument_on(name, monkeypatch):
    signature = inspect.signature(getattr(Feed, name))
    given = {one.name: object() for one in list(signature.parameters.values())[1:] if one.kind is not one.VAR_KEYWORD}

    async def arguments_of(feed, *args, **kwargs):
        return signature.bind(feed, *args, **kwargs).arguments

    monkeypatch.setattr(Feed, name, arguments_of)
    received = getattr(SyncFeed.over(None), name)(**given)

    del received["self"]
    assert received == given
