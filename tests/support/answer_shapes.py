"""The keys and types of JSON and HTTP answers, to compare today's with those that a release has given."""

import json
import re
import time
import urllib.error
import urllib.request

ANY = "any"
"""The shape of null, which says nothing about the type."""
TABLES = {"match_index", "bites", "details", "lost", "marks", "notes", "fault_details", "faults_drawn", "mark_places"}
"""Objects whose keys are data: which node leads, or what happened in a run."""


def shape(value):
    """Returns the keys and types of a JSON value. Of a list, only the first element counts."""
    if isinstance(value, dict):
        return {key: shape(one) for key, one in value.items()}
    if isinstance(value, list):
        return [shape(one) for one in value[:1]]
    return {type(None): ANY, bool: "boolean", str: "text"}.get(type(value), "number")


def lost(before, now, where=""):
    """Returns what the shape `before` has and the shape `now` lacks."""
    if isinstance(before, dict) and isinstance(now, dict):
        if where.rpartition("/")[2] in TABLES:
            return []
        return [
            problem
            for key, one in before.items()
            for problem in (lost(one, now[key], f"{where}/{key}") if key in now else [f"{where}/{key} is missing"])
        ]
    if isinstance(before, list) and isinstance(now, list):
        return [problem for one, other in zip(before, now, strict=False) for problem in lost(one, other, f"{where}/0")]
    return [] if ANY in (before, now) or before == now else [f"{where} was {before}, and is {now}"]


def answer(address, method, path, body="", tries=50):
    """Returns the status and the shape of an HTTP answer. On a busy machine, a node may first answer 503: try again."""
    request = urllib.request.Request(address + path, None if method == "GET" else body.encode(), method=method)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        data = response.read()
    if response.status == 503 and tries:
        time.sleep(0.2)
        return answer(address, method, path, body, tries - 1)
    found = {"headers": {key.lower(): "text" for key in response.headers if key.lower().startswith("x-")}}
    if path == "/metrics":
        found["metrics"] = dict.fromkeys(re.findall(r"^# TYPE (ridethrough_\S+ \S+)", data.decode(), re.M), ANY)
    elif "json" in response.headers.get("content-type", ""):
        found["body"] = shape(json.loads(data))
    return response.status, found
