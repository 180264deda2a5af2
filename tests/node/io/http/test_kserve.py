"""Tests with the unmodified client of KServe. It gets an environment of its own, because it needs an older Python."""

import json
import re
from pathlib import Path

import pytest
from installing import ROOT, find_python, install, run

from sim.script import LocalCluster

pytestmark = pytest.mark.slow

OTHER_CALLS = """
import json
from kserve.protocol.infer_type import RequestedOutput

def tensor(name, values, datatype, kind, binary):
    made = InferInput(name, list(np.shape(values)), datatype)
    made.set_data_from_numpy(np.array(values, kind), binary_data=binary)
    return made

async def others():
    async with InferenceRESTClient(RESTConfig(protocol="v2")) as client:
        async def items(*inputs, model="feed", **options):
            response = await client.infer(url, InferRequest("feed", list(inputs), "r1", **options), model_name=model)
            assert response.id == "r1" and "ignored" not in response.parameters
            return response.get_output_by_name("items").as_numpy().astype(int).tolist()

        health = [await client.is_server_live(url), await client.is_server_ready(url)]
        health += [await client.is_model_ready(url, model) for model in ("feed", "feed/versions/live", "other")]
        k, found = {"k": 2}, []
        for binary in (False, True):
            for datatype, kind in (("INT64", "int64"), ("UINT8", "uint8"), ("FP32", "float32"), ("BYTES", object)):
                found.append(await items(tensor("user", [[42]], datatype, kind, binary), parameters=k))
        user = InferInput("user", [1, 1], "INT32", data=[[42]])
        found.append(await items(user, tensor("candidates", [7, 8, 9], "FP16", "float16", True), parameters=k))
        found.append(await items(user, parameters={**k, "binary_data_output": True, "ids": "text"}, model="feed/versions/live"))
        found.append(await items(user, parameters=k, request_outputs=[RequestedOutput("items", {"binary_data": True})]))
        long = await items(user, parameters={"k": 1000})  # is compressed
        try:
            await items(user, parameters={"k": 0})
        except Exception as error:
            print(json.dumps({"health": health, "found": found, "long": long, "error": str(error)}))

asyncio.run(others())
"""


def test_the_program_in_the_documentation_and_all_other_calls_of_the_client_work(tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/use-http.md").read_text(encoding="utf-8")
    program, output = re.findall(r"^```\w*\n(.*?)^```$", page.partition("## KServe")[2], re.M | re.S)[:2]
    programs = install(find_python("3.13"), tmp_path, "kserve==0.21.0")
    with LocalCluster(nodes=1) as cluster, cluster.feed() as feed:
        for user, item in re.findall(r"(\d+):(\d+)", re.findall(r"model observe (.*)", page)[0]):
            feed.observe(int(user), int(item))
        best = feed.rank(42, k=3).items
        program = re.sub(r"http://127\.0\.0\.1:\d+", cluster.http_url("n1"), program)
        *printed, last = run(tmp_path, programs / "python", "-c", program + OTHER_CALLS).splitlines()
    assert printed == output.splitlines()
    others = json.loads(last)
    assert others["health"] == [True, True, True, True, False]
    assert others["found"] == [[best[:2]]] * 11
    assert others["long"] == [best + [-1] * 997]
    assert "parameters.k must be an integer from 1" in others["error"]
