"""Tests of network and process faults in the report: each has a band in the timeline, and a row with its effects."""

import json

from sim.report.html import render


def test_every_fault_has_a_band_in_the_timeline_and_a_row_in_the_table_with_its_counts(invented_run) -> None:
    folder = invented_run(seconds=5)
    plain = render(folder).read_text()
    assert 'class="panel faults"' not in plain
    assert "The faults" not in plain
    path = folder / "verdict.json"
    verdict = json.loads(path.read_text())
    begin = verdict["begin_us"]
    fault = {
        "number": 1, "label": "fault 1", "kind": "partition", "what": "leader:out", "leader": "n2", "node": None,
        "pairs": ["n2>n1", "n2>n3"], "progress": True, "bit": True, "at_us": begin + 1_000_000,
        "until_us": begin + 3_000_000, "counts": {"dropped_bytes": 12_345, "dropped_packets": 67}, "by_direction": [],
    }  # fmt: skip
    pause = {
        **fault,
        "number": 2,
        "kind": "pause",
        "what": "leader",
        "pairs": [],
        "node": "n3",
        "counts": {"paused_us": 2_000_000},
    }
    verdict |= {"faults": [fault, pause], "workload": "kv"}
    path.write_text(json.dumps(verdict))
    page = render(folder).read_text()
    # In the main picture, and in the detail pictures of power cuts that overlap with the fault.
    assert (
        page.count("<title>fault 1, partition leader:out: 1.000 s to 3.000 s; dropped bytes 12,345, dropped packets 67</title>")
        >= 1
    )
    assert "paused us" not in page
    assert "pause leader" in page
    assert "<td>n2&gt;n1, n2&gt;n3</td><td>dropped bytes 12,345, dropped packets 67</td>" in page
    assert "<h2>Reads</h2>" in page
    assert "2 faults took effect (24,690 bytes" not in page
    assert "2 faults took effect (12,345 bytes never arrived), the power went out" in page


def test_the_report_of_another_machine_does_not_speak_of_rankings(invented_run) -> None:
    path = invented_run(seconds=5) / "verdict.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"workload": "locks:Locks", "checks": []}))

    page = render(path.parent).read_text().lower()

    assert [word for word in ("ranking", "popular items", "rank request") if word in page] == []
